// Makes matchmaker searches and room calls wait during a gap: the time from when a room loses its owner until it is
// restored. Otherwise they would fail, or create a new room. `listings.cjs` intercepts them.
//
// Invariants: the cluster is queried about a room only if something looks for it. One loop polls the listings for all
// rooms and waiters.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { throwWithStatus } = require("../../internals/colyseus/matchmaker.cjs");
const { isFiltered } = require("../../matchmaking/unresponsive.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { PREFIX, hasSeats, unpack } = require("../save/format.cjs");
const { sleep, timeSlice, until, within } = require("../wait.cjs");

const WAIT_MAX_MS = 5_000;
/** How long a search for one room or party waits for a stalled owner. */
const STALL_WAIT_MS = 8_000;
/** For how long after its owner has stalled a room holds up searches that any other room would satisfy. */
const STALL_NEW_MS = 2_000;
/**
 * For how long after a stalled process has lost its session a search for one room or party waits for that process' rooms
 * that are not movable. Nothing tells which those are, so this also delays searches that have no room to find.
 */
const UNLISTED_WAIT_MS = 4_000;
const POLL_MS = 25;
const POLL_MAX_MS = 500;
/**
 * The poll interval per process in the fleet. All processes may poll at once, so the interval grows with their number.
 */
const POLL_PER_PROCESS_MS = 0.25;

/**
 * A room that is between owners. The promises are created lazily, and shared by all waiters.
 *
 * @typedef {object} Gap
 * @property {string} roomId
 * @property {number} end the deadline for waiting, by `performance.now()`
 * @property {Promise<{ name: string, hasSeats: boolean } | undefined>} [about] undefined for a room that will not be
 *   restored
 * @property {Promise<boolean>} [listed]
 * @property {Promise<unknown>} [back] resolves when the room takes calls
 */

/**
 * A room whose owner is stalled. That can last much longer than a gap.
 *
 * @typedef {{ since: number, hasSeats: boolean, listing: Record<string, any> }} Stall
 */

/** Returns whether a search for a seat would find a room. @param {Stall} stall @param {object} conditions */
function isFound({ hasSeats, listing }, conditions) {
  const valueOf = (/** @type {string} */ name) => (name in listing ? listing[name] : listing.metadata?.[name]);
  return hasSeats && Object.entries(conditions).every(([name, value]) => name === "locked" || valueOf(name) === value);
}

/** @typedef {Pick<import("../machinery.cjs").Machinery, "types" | "vacantRooms">} Restorers */
/**
 * @typedef {object} GapsOptions
 * @property {import("../../../index.js").Node} node
 * @property {any} driver
 * @property {import("../save/lookup.cjs").Survey} survey
 * @property {import("../move/process-table.cjs").ProcessTable} processes
 * @property {import("../recovery/stalled-peers.cjs").Peers} peers
 * @property {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @property {() => Restorers | undefined} machinery returns undefined until the game has a movable room
 * @property {() => Restorers} installMachinery
 */

class Gaps {
  /** @type {Map<string, Stall>} */
  #stalls = new Map();
  /** @type {Map<string, Gap>} */
  #gaps = new Map();
  /** The promise that searches await, by room type. @type {Map<unknown, Promise<unknown>>} */
  #searches = new Map();
  /** @type {Map<Gap, (isListed: boolean) => void>} */
  #polled = new Map();
  #isPolling = false;

  /** @param {GapsOptions} options */
  constructor({ node, driver, survey, processes, peers, lifecycle, machinery, installMachinery }) {
    this.node = node;
    this.driver = driver;
    this.survey = survey;
    this.processes = processes;
    this.peers = peers;
    this.lifecycle = lifecycle;
    this.machinery = machinery;
    this.installMachinery = installMachinery;
  }

  /** Whether `awaitMissed` could wait now. */
  get mayWait() {
    const { lifecycle, peers } = this;
    return (
      this.#gaps.size > 0 || this.#stalls.size > 0 || Boolean(lifecycle.starting) || peers.hasMissing(UNLISTED_WAIT_MS)
    );
  }

  /** @param {string} roomId */
  open(roomId) {
    const gap = { roomId, end: performance.now() + WAIT_MAX_MS };
    this.#gaps.set(roomId, gap);
    this.#searches.clear();
    setTimeout(() => this.#gaps.get(roomId) === gap && this.#gaps.delete(roomId), WAIT_MAX_MS).unref();
  }

  /** Replaces the gap of a room, because nobody restores it for now. @param {string} roomId @param {import("../save/format.cjs").Saved} saved */
  noteStall(roomId, saved) {
    const listing = { private: false, ...saved.listing };
    this.#stalls.set(roomId, { since: performance.now(), hasSeats: hasSeats(saved), listing });
    const gap = this.#gaps.get(roomId);
    this.#gaps.delete(roomId);
    this.#searches.clear();
    if (!gap) return;
    gap.listed ??= Promise.resolve(false);
    this.#settle(gap, false);
  }

  /** @param {string} roomId */
  endStall(roomId) {
    this.#stalls.delete(roomId);
  }

  /** @param {string} roomId */
  isStalled(roomId) {
    return this.#stalls.has(roomId);
  }

  /** Opens a gap that lasts until a promise settles, for a room that stays listed. @param {string} roomId @param {Promise<unknown>} opened */
  hold(roomId, opened) {
    const back = opened.catch(() => {}).then(() => this.#gaps.delete(roomId));
    this.#gaps.set(roomId, { roomId, end: Infinity, about: Promise.resolve(undefined), back });
  }

  /**
   * Returns a promise that calls to the room must await, or undefined if the room is not in a gap.
   *
   * @param {string} roomId
   */
  awaitRoom(roomId) {
    if (!this.#gaps.has(roomId) && !this.#stalls.has(roomId)) return undefined;
    return (async () => {
      await this.#awaitGap(roomId);
      if (!this.#stalls.has(roomId)) return;
      await until(() => !this.#stalls.has(roomId), STALL_WAIT_MS, POLL_MS);
      await this.#awaitGap(roomId);
    })();
  }

  /** @param {string} roomId */
  #awaitGap(roomId) {
    const gap = this.#gaps.get(roomId);
    if (!gap) return undefined;
    // Colyseus 0.18 lists a room before it listens for calls.
    const listens = async () => (await this.node.channels(`$${roomId}`)).length > 0;
    const wait = async () =>
      (await this.#about(gap)) &&
      (await this.#listed(gap)) &&
      until(listens, gap.end - performance.now(), POLL_MS, POLL_MAX_MS);
    return (gap.back ??= within(wait(), WAIT_MAX_MS).catch(() => {}));
  }

  /**
   * Waits until the ownerless rooms that could match a search are listed again. Returns whether the search should be
   * repeated. Throws if the search names a room that exists, but whose owner stays stalled.
   *
   * @param {{ roomId?: string, name?: string }} conditions
   */
  async awaitMissed(conditions) {
    const { roomId, name } = conditions;
    const { starting } = this.lifecycle;
    // After a restart, players can ask for their room before this process has looked for saves.
    if (starting) await within(starting, WAIT_MAX_MS);
    const isUnknown =
      roomId === undefined
        ? isFiltered(conditions) && !this.machinery()?.types.isMovable(name)
        : !this.#gaps.has(roomId) && !this.#stalls.has(roomId);
    const mayReturn = () => this.peers.hasMissing(UNLISTED_WAIT_MS);
    const waits = isUnknown && mayReturn();
    if (waits) await until(() => !mayReturn(), UNLISTED_WAIT_MS, POLL_MS);
    return (await this.#awaitMovable(conditions)) || waits || starting !== undefined;
  }

  /** @param {{ roomId?: string, name?: string }} conditions */
  async #awaitMovable(conditions) {
    const { roomId, name } = conditions;
    if (roomId !== undefined) {
      const back = this.awaitRoom(roomId);
      await back;
      if (this.#stalls.has(roomId))
        throwWithStatus(new QuorateError("TRYAGAIN", `the process of the room ${roomId} does not answer`));
      return back !== undefined;
    }
    const hasWaited = await this.#awaitGaps(name);
    const isWanted = (/** @type {Stall} */ stall) =>
      isFound(stall, conditions) && (isFiltered(conditions) || performance.now() - stall.since < STALL_NEW_MS);
    const wanted = [...this.#stalls].filter(([, stall]) => isWanted(stall));
    if (wanted.length === 0) return hasWaited;
    const isOver = () => wanted.some(([id, stall]) => this.#stalls.get(id) !== stall || !isWanted(stall));
    await until(isOver, STALL_WAIT_MS, POLL_MS);
    await this.#awaitGaps(name);
    return true;
  }

  /** Waits for the gaps of all rooms of a type that have free seats. Returns false if there is no gap. @param {string | undefined} name */
  async #awaitGaps(name) {
    if (this.#gaps.size === 0) return false;
    const wait = (/** @type {Gap} */ gap) =>
      this.#about(gap).then((about) => about?.hasSeats && about.name === name && this.#listed(gap));
    if (!this.#searches.has(name))
      this.#searches.set(name, within(Promise.all([...this.#gaps.values()].map(wait)), WAIT_MAX_MS));
    await this.#searches.get(name);
    return true;
  }

  /** @param {Gap} gap */
  #about(gap) {
    const read = async () => {
      const { isSaved, summary } = await this.survey.of(PREFIX + gap.roomId);
      if (!isSaved || !(summary || this.machinery())) return undefined;
      await timeSlice();
      const name = summary && this.installMachinery().types.nameFor(summary);
      if (name) return { name, hasSeats: summary.hasSeats };
      const bytes = await this.node.saved(PREFIX + gap.roomId);
      await timeSlice();
      const saved = unpack(bytes);
      if (!saved || !(await this.installMachinery().vacantRooms.mayBeRestored(saved))) return undefined;
      return { name: saved.name, hasSeats: hasSeats(saved) };
    };
    return (gap.about ??= outside(() => read().catch(() => undefined)));
  }

  /** Returns whether the room is listed before the gap ends. @param {Gap} gap */
  #listed(gap) {
    return (gap.listed ??= new Promise((resolve) => {
      this.#polled.set(gap, resolve);
      if (!this.#isPolling) outside(() => this.#poll());
    }));
  }

  async #poll() {
    const { driver, processes, survey } = this;
    let pauseMs = POLL_MS;
    for (this.#isPolling = true; this.#polled.size > 0; await sleep(pauseMs)) {
      const gaps = [...this.#polled.keys()];
      try {
        const rows = await driver.locateByIds(gaps.map(({ roomId }) => roomId));
        for (const gap of gaps)
          if (rows.has(gap.roomId) || performance.now() >= gap.end) this.#settle(gap, rows.has(gap.roomId));
        await Promise.all(
          [...this.#polled.keys()].map(async (gap) => {
            // If the save is gone, the room will never be restored.
            if (!(await survey.of(PREFIX + gap.roomId)).isSaved) this.#settle(gap, false);
          }),
        );
        if (this.#polled.size > 0) pauseMs = Math.max(POLL_MS, (await processes.count()) * POLL_PER_PROCESS_MS);
      } catch {
        // Just release the waiters. If the error persists, their own search or call reports it.
        for (const gap of gaps) this.#settle(gap, false);
      }
    }
    this.#isPolling = false;
  }

  /** @param {Gap} gap @param {boolean} isListed */
  #settle(gap, isListed) {
    this.#polled.get(gap)?.(isListed);
    this.#polled.delete(gap);
  }
}

exports.Gaps = Gaps;
