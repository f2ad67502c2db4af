// Restores rooms that have a save but no owner, after a crash or after the last process shut down.
//
// Every process is notified of such a room. To avoid a stampede, each waits according to its position in a per-room
// order, the line (see `takeover-order.cjs`). All wait for an owner that is only stalled, because its copy is newer than the save.
//
// The cluster releases the claims of a process when its session ends. The process whose turn has come claims the room,
// and runs the steps of `arrival.cjs`. Inputs and messages that were under way are lost, unless
// `delivery/delivery.cjs` keeps them. `docs/rooms/special-cases.md` says when a room is given up instead, and what
// happens in a split cluster.
//
// Invariants: a room is restored completely, or it is set aside or given up with a warning. A process far back in the
// line does not query the room before its turn.
"use strict";

const { Arrival } = require("../move/arrival.cjs");
const { KEEP_HOURS, keepUnrestored, setAside } = require("../faults/set-aside.cjs");
const { Suspect } = require("../faults/suspect.cjs");
const { tellOfSetAside } = require("../players/last-messages.cjs");
const { Ring, drawPlace } = require("../move/takeover-order.cjs");
const { PREFIX, markOf, pack, unpack } = require("../save/format.cjs");
const { idleMsAfter } = require("../save/schedule.cjs");
const { releaseClaim } = require("../save/release-claim.cjs");
const { backOff, sleep, timeSlice, until } = require("../wait.cjs");
const { messageOf, warn, warnOnce } = require("../../warnings.cjs");

/** The delay per position in line before a process tries to take a room. */
const TURN_MS = 250;
/** How long other processes wait for the target of a planned move (`saved.heir`) to claim the room. */
const HEIR_MS = 6_000;
const RETRY_MS = 500;
const RETRY_MAX_MS = 2_000;
/** A room is given up after this many consecutive owners have failed to restore it. */
const FAILURES_MAX = 5;
/**
 * How long an incompatible save waits for a process that can restore it, before it is deleted. Its players are still
 * retrying then, so they learn that the room is gone.
 */
const EXPIRY_MS = 20_000;
/**
 * With more processes than this, each picks a random position in line. An exact order would make all of them read the
 * whole process table.
 */
const LINE_MAX = 32;

/** @typedef {import("../save/format.cjs").Saved} Saved */
/**
 * One attempt to take a room. It becomes stale, and restarts, if the room loses an owner again.
 *
 * @typedef {{ isStale: boolean, wake?: () => void }} Attempt
 */

/**
 * Sleeps for `ms`, or until the attempt becomes stale.
 *
 * @param {Attempt} attempt
 * @param {number} ms
 * @returns {Promise<void>}
 */
function rest(attempt, ms) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, attempt.isStale ? 0 : Math.max(0, ms)).unref();
    attempt.wake = () => resolve(clearTimeout(timer));
  });
}

class VacantRooms {
  /**
   * The current attempt for each ownerless room, by claim name.
   *
   * @type {Map<string, Attempt>}
   */
  #vacant = new Map();
  #stopWatching = () => {};
  /** For each room on trial, the promise that it may play. @type {Map<string, Promise<void>>} */
  #starts = new Map();

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  get #mayTake() {
    return !this.fleet.lifecycle.isLeaving && !this.fleet.aside.isAside;
  }

  /**
   * Looks after the rooms that have no owner now, and those that lose theirs later. It replaces an earlier call. Returns
   * the function that stops this.
   */
  async watch() {
    const stop = await this.fleet.node.vacant(PREFIX, (name) => this.#note(name), { delay: false });
    this.#stopWatching();
    this.#stopWatching = stop;
    return stop;
  }

  /** If a restored room must wait before it plays, returns a promise of its start. @param {string} roomId */
  startOf(roomId) {
    return this.#starts.get(roomId);
  }

  /** Returns whether a process that runs now can restore a save. @param {Saved | undefined} saved */
  async canBeRestored(saved) {
    if (!saved || saved.lacks) return false;
    return this.fleet.types.accepts(saved) || Ring.of(await this.fleet.processes.others(), saved.kind).ids.length > 0;
  }

  /**
   * Like `canBeRestored`, but also true if only other processes have the room's type. Whether its data fits is then
   * unknown here.
   *
   * @param {Saved} saved
   */
  async mayBeRestored(saved) {
    if (await this.canBeRestored(saved)) return true;
    if (saved.lacks || this.fleet.types.isDefined(saved.name)) return false;
    return Ring.of(await this.fleet.processes.others(), saved.family).ids.length > 0;
  }

  /**
   * Handles the notification that a room's claim has lost its owner.
   *
   * @param {string} name
   */
  #note(name) {
    this.fleet.listings.expect(name.slice(PREFIX.length));
    const attempt = this.#vacant.get(name);
    if (!attempt) return void this.restoreInTurn(name);
    attempt.isStale = true;
    attempt.wake?.();
  }

  /**
   * Waits for this process' turn, and restores the room if it still has no owner. Retries after cluster errors.
   *
   * @param {string} name
   */
  async restoreInTurn(name) {
    if (this.#vacant.has(name) || !this.fleet.takesRooms) return;
    for (let pause = RETRY_MS; this.#mayTake;) {
      const attempt = { isStale: false };
      this.#vacant.set(name, attempt);
      try {
        await this.#takeInTurn(attempt, name, name.slice(PREFIX.length));
        if (!attempt.isStale) break;
      } catch (error) {
        if (/** @type {any} */ (error).code === "STOPPED") break;
        await rest(attempt, pause);
        pause = backOff(pause, RETRY_MAX_MS);
        this.fleet.listings.expect(name.slice(PREFIX.length));
      }
    }
    this.#vacant.delete(name);
  }

  /** @param {Attempt} attempt @param {string} name @param {string} roomId */
  async #takeInTurn(attempt, name, roomId) {
    const { fleet } = this;
    const { processId } = fleet.matchMaker;
    const isSettledAfter = async (/** @type {number} */ ms) => {
      if (ms <= 0) return false;
      await rest(attempt, ms).then(timeSlice);
      return attempt.isStale || (await fleet.survey.of(name)).isOwned;
    };
    const count = await fleet.processes.count();
    const table = count <= LINE_MAX ? await fleet.processes.table() : undefined;
    await timeSlice();
    // The position depends on the room's type, which is unknown until the save is read. Start with the earliest
    // position over all types.
    const places = table
      ? (table.get(processId)?.kinds.map((kind) => Ring.of(table, kind).earliestPlace(processId, roomId)) ?? [])
      : [drawPlace(count)];
    const waitedMs = places.length > 0 ? Math.min(...places) * TURN_MS : 0;
    if (waitedMs > 0) await rest(attempt, waitedMs).then(timeSlice);
    // If the room waits for a stalled owner, all processes would otherwise come to fetch its save. A few still
    // go on in each turn, because the stalled process may be another one.
    while (!table && waitedMs > 0 && fleet.peers.hasStalled && drawPlace(count) > 0)
      if (await isSettledAfter(TURN_MS)) return;
    if (attempt.isStale) return;
    const { isOwned, summary } = await fleet.survey.of(name);
    if (isOwned) return;
    // This process cannot restore the room, and at most deletes its save. So it fetches the save only once that has
    // expired.
    const isForeign = summary && !fleet.types.marks().includes(summary.family);
    if (isForeign && (await isSettledAfter(EXPIRY_MS))) return;
    const bytes = await fleet.node.saved(name);
    await timeSlice();
    const saved = unpack(bytes);
    if (!bytes) return;
    const isOurs = saved ? fleet.types.isDefined(saved.name) : fleet.types.marks().includes(markOf(bytes));
    // The save of another namespace waits for the processes of its own game.
    if (!isOurs || (saved && !saved.lacks && (saved.namespace ?? "") !== fleet.namespace.tag)) return;
    if (saved && (await fleet.peers.isReturning(saved.owner?.sign))) {
      const endWait = fleet.listings.expectOwner(roomId, saved);
      try {
        do if (await isSettledAfter(TURN_MS)) return;
        while (!fleet.lifecycle.isLeaving && (await fleet.peers.isReturning(saved.owner?.sign)));
      } finally {
        endWait();
      }
      // The owner will not come back, so the processes line up again.
      return void (attempt.isStale = true);
    }
    let heirMs = 0;
    for (; waitedMs + heirMs < HEIR_MS && saved?.heir && (await fleet.processes.row(saved.heir)); heirMs += TURN_MS)
      if (await isSettledAfter(TURN_MS)) return;
    const remainingMs = () => {
      if (!saved || !(saved.lacks || fleet.types.accepts(saved))) return isForeign ? 0 : EXPIRY_MS;
      if (table) return Ring.of(table, saved.family).place(processId, roomId, saved.failedIn) * TURN_MS - waitedMs;
      if (saved.failedIn?.includes(processId)) return (drawPlace(count, 1) + 1) * TURN_MS;
      // All processes stop waiting for the move's target at about the same time, so stagger them again.
      return heirMs > 0 ? waitedMs : 0;
    };
    if (await isSettledAfter(remainingMs())) return;
    // This process may be the previous owner without having noticed the loss. Wait until its copy is gone, or the room
    // has a new owner.
    await until(
      async () => !(fleet.matches.has(roomId) || fleet.arrivals.has(roomId)) || fleet.node.owner(name),
      Infinity,
      100,
      RETRY_MS,
    );
    const { node, nodeId, lifecycle, durability } = fleet;
    const idleMs = await idleMsAfter(node, roomId, saved);
    const suspect = new Suspect({ node, nodeId, lifecycle, durability, roomId, starts: this.#starts });
    if (saved) await suspect.examine(bytes, saved);
    if (this.#mayTake && !attempt.isStale) await lifecycle.track(this.#take(name, suspect, bytes, idleMs));
  }

  /**
   * Ends a room that its last process has set aside, or that the evidence convicts.
   *
   * @param {import("../../../index.js").Claim} claim
   * @param {Suspect} suspect
   * @param {Saved} saved
   */
  async #setAside(claim, suspect, saved) {
    const { fleet } = this;
    const { roomId, fault } = suspect;
    try {
      if (fault && !saved.setAsideFor) await setAside(fleet.node, roomId, /** @type {Buffer} */ (claim.saved), fault);
      await tellOfSetAside(fleet.node, roomId);
      await claim.finish();
    } catch (error) {
      warnOnce("QUORATE_FAULT_NOT_RECORDED", `the room ${roomId} cannot be set aside yet: ${messageOf(error)}`);
      if (!fleet.lifecycle.isLeaving) await sleep(RETRY_MAX_MS);
      return releaseClaim(claim, undefined, fleet.lifecycle);
    }
    warn(
      "QUORATE_ROOM_SET_ASIDE",
      `the room ${roomId} ('${saved.name}') is set aside, because ${saved.setAsideFor ?? fault?.cause}. Its save is kept for ${KEEP_HOURS} hours: replay it with \`npx quorate rehearse --room=${roomId} MAIN_FILE\``,
    );
    await suspect.dismiss();
    await fleet.singletons.replace(saved);
  }

  /**
   * Claims a room and restores it. A room that has caused the crash is set aside instead (see `faults/verdict.cjs`). One
   * that cannot be restored is *given up*: a warning gives the reason, and its save is kept in the same way. The save
   * counts the restores that have failed with an error.
   *
   * @param {string} name
   * @param {Suspect} suspect
   * @param {Buffer} expected the save that `suspect` has examined
   * @param {number} idleMs
   */
  async #take(name, suspect, expected, idleMs) {
    const { fleet } = this;
    const { roomId } = suspect;
    const claim = await fleet.node.claim(name);
    if (!claim) return;
    if (claim.givenUp && !claim.saved)
      warn("QUORATE_ROOM_GIVEN_UP", `the room ${roomId} is given up: each process that took it ended soon after`);
    if (!claim.saved?.equals(expected)) return releaseClaim(claim, undefined, fleet.lifecycle);
    await timeSlice();
    const saved = unpack(expected);
    const giveUp = async (/** @type {string} */ why) => {
      warn("QUORATE_ROOM_GIVEN_UP", `the room ${roomId} is given up: ${why}`);
      await keepUnrestored(fleet.node, roomId, expected, why);
      await claim.finish().catch(() => releaseClaim(claim, undefined, fleet.lifecycle));
      if (saved) await fleet.singletons.replace(saved);
    };
    if (saved && (saved.setAsideFor || suspect.fault)) return this.#setAside(claim, suspect, saved);
    if (saved?.lacks) return giveUp(`it has no whole save, because ${saved.lacks}`);
    if (!saved || !fleet.types.accepts(saved))
      return giveUp("no process can read its save, which is of another schema, 'version' or line of Colyseus");
    const failures = saved.isPlanned ? 0 : saved.failures + 1;
    if (failures > FAILURES_MAX) return giveUp(saved.failure ?? `${FAILURES_MAX} processes in a row failed with it`);
    /** @type {string | undefined} */
    let failure;
    const arrival = new Arrival(fleet);
    try {
      // A cluster below feature level 6 drops a save whose owners keep ending before they write one, whichever room
      // has ended them.
      if (suspect.isRetaken) await claim.save(expected);
      fleet.monitor.noteClaim(roomId, claim);
      await suspect.restore(async () => {
        await timeSlice();
        await arrival.create(roomId, saved);
        // This does not queue behind the other rooms again, because Colyseus disposes of a room that stays empty.
        await arrival.restore(expected, undefined, idleMs);
      });
      await arrival.open(claim, true);
      if (saved.underWay)
        warn(
          "QUORATE_CALL_CUT_OFF",
          `the room ${roomId} goes on from a save that was made during ${saved.underWay}. The rest of that call is lost`,
        );
    } catch (error) {
      failure = messageOf(error);
      warnOnce("QUORATE_RESTORE_FAILED", `the room ${roomId} is not restored here: ${failure}`);
    }
    if (arrival.isOpen) return void suspect.play(arrival.match, () => arrival.finish());
    await arrival.close();
    fleet.monitor.noteClaim(roomId, undefined);
    await suspect.dismiss();
    // Back off before releasing the claim, so that a temporary failure does not use up all attempts at once.
    if (!fleet.lifecycle.isLeaving) await sleep(failures * RETRY_MS);
    const failedIn = [...(saved.failedIn ?? []), fleet.matchMaker.processId];
    const bytes = pack({ ...saved, isPlanned: false, heir: undefined, failures, failedIn, failure });
    await releaseClaim(claim, bytes, fleet.lifecycle);
  }
}

exports.VacantRooms = VacantRooms;
