// One attempt to hand a room to its next owner, the *successor*. `drain.cjs` repeats it until the deadline of the
// shutdown, and `arrival.cjs` is the successor's side.
//
// 1. The owner waits for joins, leaves and async calls, and until each client would reconnect if it were disconnected.
// 2. The successor runs `onCreate`, while the room still plays. After a failure up to here, the room simply plays on.
// 3. The owner pauses the room, sends its last patch and saves it. The successor restores that save. After a failure,
//    the room resumes here.
// 4. The owner releases the claim with that save. The successor takes the claim, compares the save in it with the one
//    that it has restored, and opens the room. After a failure, the owner takes the claim again, and resumes the room
//    if the save is unchanged.
// 5. The owner closes the sockets with a code that makes clients reconnect, and passes on the messages that came since
//    the save. If that fails, the successor's copy resumes without those messages.
//
// Meanwhile, `router.cjs` holds new connections to the room, and the files in `colyseus/matchmaker` hold searches and
// calls. If no successor is in reach, `release` stores the buffered messages in the save and releases the claim. A
// later process then finds the room vacant.
//
// Invariant: no player is disconnected before the successor has the whole room. After any earlier failure, the room
// goes on here.
"use strict";

const { Arrival, Busy } = require("./arrival.cjs");
const { isMatching } = require("./built-in-rooms.cjs");
const { CLOSED, MAY_RECONNECT } = require("../../internals/colyseus/player-socket.cjs");
const { PREFIX, pack, unpack } = require("../save/format.cjs");
const { YOUNG_MS } = require("../players/reconnect-timeout.cjs");
const { Obstacle, SHORT_MS, SPLIT, capture, workOf } = require("../save/snapshot.cjs");
const { releaseClaim } = require("../save/release-claim.cjs");
const { signal, until } = require("../wait.cjs");

/** How long a hand-over waits for joins, leaves and async calls to end. */
const SETTLE_MS = 3_000;
const HURRIED_MS = 500;
/** How long a paused room waits for its held output to be sent. The rest moves with it. */
const FLUSH_MS = 2_000;
/** How much longer a paused room waits for a call that awaits `save(room)`. That call gives up before. */
const UPLOAD_MS = 5_000;
/**
 * How long to wait for players' sockets to close, to collect their last messages. The new owner waits twice as long for
 * those messages.
 */
const CLOSE_MS = 1_500;

/** @typedef {import("../room/match.cjs").Match} Match */

class Departure {
  #thaw = signal();
  #hasPaused = false;
  /** Which patches the clients have confirmed. @type {import("../tasks/inbox.cjs").Tail["receipts"]} */
  #receipts;

  /**
   * @param {Match} match
   * @param {boolean} [isHurried] whether to skip the wait for recently joined players, and shorten that for async calls
   */
  constructor(match, isHurried = false) {
    this.isHurried = isHurried;
    this.match = match;
    this.fleet = match.fleet;
  }

  /** @param {() => Promise<void>} move */
  async #attempt(move) {
    const { match, fleet } = this;
    if (match.status.isAboutToMove) throw new Busy();
    // A trial save throws if the room cannot move, before joins are delayed or another process does any work.
    if (!match.hasCacheHooks || match.saver.error) capture(match);
    match.status.isAboutToMove = true;
    try {
      await this.#settle();
      await fleet.lifecycle.inTurn(match.room.clients.length, move);
    } finally {
      this.#unfreeze();
      if (this.#hasPaused && (!match.status.isEnding || match.internals.isDisposing(match.room)))
        match.activity.resume();
    }
  }

  /** Releases the calls and connections that were waiting for the move to succeed or fail. */
  #unfreeze() {
    [this.match.status.isAboutToMove, this.match.status.frozen] = [false, undefined];
    this.#thaw.resolve();
  }

  get #isBusy() {
    const { room, internals, seats, leaves, heldSeats } = this.match;
    return internals.isJoining(room) || seats.isChanging || leaves.isBusy || heldSeats.yielding > 0;
  }

  /**
   * Waits for pending joins, leaves and long async calls, and until the newest player has been connected for
   * `YOUNG_MS`. A client that is disconnected earlier does not reconnect. Throws if the room cannot move now.
   */
  async #settle() {
    const { match, fleet } = this;
    const isOver = () => fleet.lifecycle.hasCrashed || !match.status.isOpen || match.status.isEnding;
    const wait = (/** @type {() => boolean} */ isReady, /** @type {number} */ ms) =>
      until(() => isOver() || isReady(), Math.min(ms, fleet.lifecycle.deadline - performance.now() - SHORT_MS), 25);
    await wait(
      () =>
        !this.#isBusy &&
        !match.activity.isPaused &&
        (workOf(match)?.ms ?? 0) < SHORT_MS &&
        !isMatching(match.internals.core, match.room),
      this.isHurried ? HURRIED_MS : SETTLE_MS,
    );
    await wait(() => this.isHurried || performance.now() - match.joinedAt >= YOUNG_MS, 2 * YOUNG_MS);
    if (!match.status.isOpen || match.status.isEnding || match.activity.isPaused) throw new Busy();
    if ((workOf(match)?.ownMs ?? 0) >= SHORT_MS)
      throw new Obstacle(`${workOf(match)?.title} is still running. ${SPLIT}`);
  }

  /** Pauses the room, and returns its last save. */
  async #freeze() {
    const { match } = this;
    const { room, activity } = match;
    activity.pause();
    match.remoteCalls.notePause();
    this.#hasPaused = true;
    const end = activity.callClock.now + SHORT_MS;
    const spareMs = Math.max(0, Math.min(UPLOAD_MS, this.fleet.lifecycle.deadline - performance.now() - 2 * SHORT_MS));
    await until(() => (!this.#isBusy && !workOf(match)) || activity.callClock.now >= end, SHORT_MS + spareMs, 5);
    const { output } = match.delivery;
    const patch = () => {
      if (workOf(match)) throw new Obstacle(`${workOf(match)?.title} is still running. ${SPLIT}`);
      if (!match.status.isOpen || match.status.isEnding) throw new Busy();
      room.broadcastPatch();
    };
    patch();
    if (output?.isWaiting) {
      await output.flushed(FLUSH_MS);
      patch();
    }
    const saved = capture(match);
    const { bytes, receipts } = match.seats.absentPlayers.copies.save();
    this.#receipts = receipts;
    [match.status.frozen, match.status.isDisturbed] = [this.#thaw.promise, false];
    return { ...saved, copies: bytes, unsent: output?.unsent() };
  }

  #checkUndisturbed() {
    if (this.match.status.isEnding) throw new Busy();
    if (this.match.status.isDisturbed)
      throw new Error("code outside the room calls it while it is paused. Call it with matchMaker.remoteRoomCall");
  }

  /**
   * Closes the players' sockets with a code that makes them reconnect. Returns the messages buffered since the pause.
   */
  async #disconnect(waitMs = CLOSE_MS) {
    const { room, seats, activity, leaves } = this.match;
    const sockets = [...room.clients]
      .filter((client) => !seats.absentPlayers.waitingFor(client.reconnectionToken))
      .map((client) => client.ref);
    leaves.closeLeaving();
    for (const socket of sockets) socket.close(MAY_RECONNECT);
    await until(() => sockets.every((socket) => socket.readyState === CLOSED), waitMs, 5);
    return { ...activity.inbox.tail(), leaves: leaves.untold(), receipts: this.#receipts };
  }

  get #about() {
    const { room, options, family, shape, activity } = this.match;
    return { name: room.roomName, options, family, shape: shape.description, clocks: activity.clocks.read() };
  }

  /**
   * Moves the room to the process behind `heir`. Throws if the room stays here.
   *
   * @param {import("./rpc.cjs").RemoteArrival} heir
   */
  to(heir) {
    const { match } = this;
    const move = async () => {
      await heir.ask("create", match.room.roomId, this.#about);
      const bytes = pack({ ...(await this.#freeze()), heir: heir.processId });
      await heir.ask("restore", bytes, true);
      this.#checkUndisturbed();
      try {
        await match.status.claim?.release(bytes);
        await heir.ask("claim");
      } catch (error) {
        if (await this.#reclaim(bytes)) throw error;
      }
      match.status.isHandedOver = true;
      const tail = await this.#disconnect();
      const finished = heir
        .ask("finish", tail)
        .catch(() => this.fleet.listings.remove(match.room.roomId).catch(() => {}));
      match.stop({ isListed: true });
      this.#unfreeze();
      await this.fleet.lifecycle.track(finished);
    };
    return this.#attempt(move).finally(() => heir.close());
  }

  /**
   * Tries to take the room's claim back after a failed transfer, and returns whether this process owns it. A changed
   * save means that another process has had the room, so this copy is outdated.
   *
   * @param {Buffer} bytes the save with which it was released
   */
  async #reclaim(bytes) {
    const { match, fleet } = this;
    if (await match.isOwner().catch(() => false)) return true;
    const claim = await fleet.node.claim(PREFIX + match.room.roomId).catch(() => null);
    if (claim?.saved?.equals(bytes)) {
      match.adoptClaim(claim);
      await fleet.listings.replace(match.internals.listing(match.room)).catch(() => {});
      return true;
    }
    if (claim) await releaseClaim(claim, undefined, fleet.lifecycle);
    return false;
  }

  /**
   * Moves the room into a new object in this process, and returns the new `Match`.
   *
   * @param {{ checkSave?: (bytes: Buffer) => Promise<void>, checkCopy?: (copy: Match) => void }} [checks] each throws
   *   to keep the room
   */
  async inPlace({ checkSave, checkCopy } = {}) {
    const { match, fleet } = this;
    const { roomId } = match.room;
    const heir = new Arrival(fleet);
    // Both copies share the module-level maps, and the restore overwrites this room's entries. Put them back if the
    // move fails.
    let register = () => {};
    await this.#attempt(async () => {
      const bytes = pack(await this.#freeze());
      await checkSave?.(bytes);
      register = match.contents.keepEntries();
      await heir.create(roomId, this.#about);
      await heir.restore(bytes, true);
      checkCopy?.(heir.match);
      this.#checkUndisturbed();
      match.status.isHandedOver = true;
      const claim = /** @type {import("../../../index.js").Claim} */ (match.status.claim);
      const tail = await this.#disconnect();
      const opened = match.stop({ isListed: true, hasLocalTwin: true }).then(() => heir.open(claim));
      await fleet.listings
        .holdCalls(roomId, opened)
        .catch((error) => releaseClaim(claim, bytes, fleet.lifecycle).then(() => Promise.reject(error)));
      heir.finish(tail);
    }).finally(() => {
      if (!match.status.isHandedOver) register();
      return heir.close();
    });
    return heir.match;
  }

  /** Saves the room and releases its claim without choosing a successor. A process that starts later restores it. */
  release() {
    const { match, fleet } = this;
    return this.#attempt(async () => {
      // Check that the cluster accepts a save while the room can still stay. The final save is written only after the
      // room has stopped.
      if (!(await match.saver.save())) throw match.saver.error ?? new Busy();
      const saved = await this.#freeze();
      // Serialize the room before the wait, in which code outside it could still change it.
      const frozen = /** @type {import("../save/format.cjs").Saved} */ (unpack(pack(saved)));
      match.status.isHandedOver = true;
      const tail = await this.#disconnect(Math.min(CLOSE_MS, fleet.lifecycle.deadline - performance.now()));
      const bytes = pack({ ...frozen, tail, isPlanned: !fleet.lifecycle.hasCrashed });
      await match.stopAndRelease(bytes);
    });
  }
}

exports.Departure = Departure;
