// The receiving side of a room move: builds a copy of the room in four steps. `departure.cjs` drives them in a planned
// move, and `vacant-rooms.cjs` for a room that has lost its owner.
//
// 1. `create` runs the room's constructor and `onCreate`, which does not see the old copy's listing. The copy is then
//    paused, before Colyseus lists it.
// 2. `restore` writes the saved objects over those that `onCreate` has made (`graph/serialize/reader.cjs`). It pairs
//    the tasks of `onCreate` with the saved ones, so that no timer restarts or fires twice (`initial-tasks.cjs`).
// 3. `open` needs the room's claim. It replaces the room's listing, and admits players and calls.
// 4. `finish` resumes the room when its players are back, or after 1 s. The room first handles the messages that the
//    old owner has received after the save.
//
// The receiving process decides whether a save fits its release of the game, by four checks:
//
// - The release line of Colyseus, the room's name and its `version` must be the same (`room-types.cjs`). Otherwise this
//   process does not take the room.
// - It must be possible to pair the classes and fields of the two schemas (`evolution.cjs`). Otherwise the room needs
//   `migrate`, or stays where it is.
// - Each saved class, function and constant must have exactly one counterpart (`graph/analyze/identity.cjs`). Otherwise
//   the room needs `migrate`, or stays where it is.
// - The new code must use this room's data as the old code did (`graph/compatibility/fit.cjs`). Otherwise the room
//   needs `migrate`.
//
// Invariant: before `open`, no player or call can reach the copy, and `close` discards it without running the game's
// hooks.
"use strict";

const { randomUUID } = require("node:crypto");
const { catchUp } = require("./built-in-rooms.cjs");
const { QuorateError } = require("../../error.cjs");
const { withClocks } = require("../tasks/clocks.cjs");
const { PREFIX, unpack } = require("../save/format.cjs");
const { SPLIT, restore, workOf } = require("../save/snapshot.cjs");
const { releaseClaim } = require("../save/release-claim.cjs");
const { signal, until, within } = require("../wait.cjs");
const { messageOf } = require("../../warnings.cjs");

/** How long a restored room stays paused for players that are not back yet. */
const RETURN_MS = 1_000;
/** How long a restore waits for async calls that `onCreate` has started without awaiting them. */
const LOADING_MS = 3_000;
/**
 * If an async call from `onCreate` awaits a timer longer than this, the restore stops waiting and cancels the timer.
 */
const NAP_MS = 200;
const STEP_MAX_MS = 60_000;
/**
 * The name of the creation option that marks a room as being restored. Random, because clients can pass options too and
 * must not forge it.
 */
const RESTORE_OPTION = randomUUID();

/** The error for a temporary refusal. It does not mean that the room is unable to move. */
class Busy extends Error {
  constructor() {
    super("the next process cannot take it now");
  }
}

/** @typedef {import("../room/match.cjs").Match} Match */

class Arrival {
  /** @type {Match} */
  match = /** @type {any} */ (undefined);
  roomId = "";
  isOpen = false;
  /** Whether the room may have played on after the save from which it is restored. */
  isSetBack = false;
  #created = signal();
  #admitted = signal();
  /** @type {Promise<unknown> | undefined} */
  #creation;
  /** @type {import("../save/format.cjs").Saved} */
  #saved = /** @type {any} */ (undefined);
  /** @type {Buffer | undefined} */
  #bytes;
  #isFinished = false;

  /**
   * Removes `RESTORE_OPTION` from a room's creation options. Returns the `Arrival` that is restoring the room, or
   * undefined for a new room.
   *
   * @param {any} options
   * @param {Map<string, Arrival>} arrivals
   */
  static takeFrom(options, arrivals) {
    const roomId = options?.[RESTORE_OPTION];
    if (roomId !== undefined) delete options[RESTORE_OPTION];
    return arrivals.get(roomId);
  }

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  /** Runs the room's constructor and `onCreate`. @param {string} roomId @param {Partial<import("../save/format.cjs").Saved>} about */
  async create(roomId, about) {
    const { fleet } = this;
    if (fleet.lifecycle.isLeaving || fleet.arrivals.has(roomId)) throw new Busy();
    fleet.types.check(about);
    fleet.arrivals.set((this.roomId = roomId), this);
    this.isSetBack = about.isPlanned === false;
    const name = String(about.name);
    this.#creation = withClocks(about.clocks, fleet.types.classesOf(name).program, () =>
      fleet.internals.createHere(name, { ...about.options, [RESTORE_OPTION]: roomId }),
    );
    await within(Promise.race([this.#created.promise, this.#creation]), STEP_MAX_MS);
    if (!this.match) throw new Error("onCreate does not end");
    const { activity, shape, hasCacheHooks } = this.match;
    fleet.types.checkSchema(name, about.shape, shape);
    if (hasCacheHooks || about.hasOnlyState) return;
    // Wait for async calls that `onCreate` started without awaiting. They could otherwise overwrite restored data.
    const isLoaded = () => !workOf(this.match) || activity.sleeps().some((ms) => ms > NAP_MS);
    if (!(await until(isLoaded, LOADING_MS)))
      throw new Error(`onCreate has started ${workOf(this.match)?.title}, which does not end. ${SPLIT}`);
    activity.abandonSleeps();
  }

  /**
   * Runs the game's `onCreate`. Its error gets a context, because another process may report it.
   *
   * @param {Match["activity"]} activity
   * @param {() => unknown} onCreate
   */
  async runOnCreate(activity, onCreate) {
    try {
      await this.fleet.listings.withoutListing(activity, this.roomId, onCreate);
    } catch (cause) {
      if (cause instanceof QuorateError || Object(cause).cause instanceof QuorateError) throw cause;
      throw new Error(
        `${messageOf(cause)} (thrown by onCreate in a restore). If that code is only for a new match, skip it when 'restored' is true`,
        { cause },
      );
    }
  }

  /**
   * Pauses the new room after the game's `onCreate`. The returned promise resolves in `open`, which keeps Colyseus from
   * listing the room until then.
   *
   * @param {Match} match
   */
  host(match) {
    this.match = match;
    match.room.roomId = this.roomId;
    match.activity.pause();
    match.activity.onError = (error) => this.#admitted.reject(error);
    this.#created.resolve();
    return this.#admitted.promise;
  }

  /**
   * Loads a save into the room.
   *
   * @param {Buffer} bytes
   * @param {boolean} [isPlanned] whether the room was paused for this save, so that no client has seen newer state
   * @param {number} [idleMs] for how long the room went on unchanged after the save
   */
  async restore(bytes, isPlanned, idleMs = 0) {
    const saved = unpack((this.#bytes = bytes));
    if (!saved) throw new Error("its save cannot be read");
    this.#saved = { ...saved, isPlanned: isPlanned ?? saved.isPlanned };
    if (isPlanned) this.match.activity.inbox.clear();
    const restored = Promise.race([restore(this.match, this.#saved, idleMs), this.#creation]).then(() => true);
    if (!(await within(restored, STEP_MAX_MS))) throw new Error("onRestoreRoom does not end");
    if (this.#saved.isPlanned && saved.copies) this.match.seats.absentPlayers.copies.restore(saved.copies);
  }

  /** Claims the room from an owner that has just released it, and opens it. */
  async claim() {
    const claim = await this.fleet.node.claim(PREFIX + this.roomId);
    if (!claim) throw new Busy();
    try {
      if (!this.#bytes || !claim.saved?.equals(this.#bytes)) throw new Busy();
      await this.open(claim);
    } catch (error) {
      await releaseClaim(claim, undefined, this.fleet.lifecycle);
      throw error;
    }
  }

  /**
   * Lists the room in the matchmaker, and admits players and calls.
   *
   * @param {import("../../../index.js").Claim} claim
   * @param {boolean} [wasVacant] whether the room had no owner
   */
  async open(claim, wasVacant) {
    const { match, fleet } = this;
    if (match.status.stage !== "restoring") throw new Error("it has ended while it was restored");
    match.adoptClaim(claim);
    // Save the advanced counter of schema object ids before clients see new ids. After another crash, the next owner
    // would otherwise reuse them. The save also shows a former owner that the match has gone on (see `ownership.cjs`).
    if (wasVacant) await match.saver.write();
    match.remoteCalls.expectRepeats();
    match.containErrors();
    this.#admitted.resolve();
    await this.#creation;
    if (!match.status.isOpen) throw new Error("another process has listed it");
    this.isOpen = true;
    fleet.arrivals.delete(this.roomId);
    fleet.internals.countPlayers(this.#saved.seats.players.length);
    try {
      catchUp(fleet.internals.core, match.room, this.#saved.isPlanned);
    } catch (error) {
      match.activity.raise(error);
    }
  }

  /**
   * Resumes the room once its players have reconnected, or after `RETURN_MS`. `tail` has the messages that the previous
   * owner received after its last save.
   *
   * @param {import("../tasks/inbox.cjs").Tail} [tail]
   */
  finish(tail = this.#saved.tail) {
    const { match } = this;
    this.#saved.tail = undefined;
    if (tail) {
      match.seats.absentPlayers.copies.confirm(tail.receipts);
      match.leaves.inherit(tail.leaves);
      match.activity.inbox.prepend(tail);
    }
    if (this.#isFinished) return;
    this.#isFinished = true;
    // A recent SDK does not reconnect once the game has called `leave()`.
    const leavers = match.activity.inbox.leavers();
    until(() => !match.seats.absentPlayers.isAwaitingBeside(leavers), RETURN_MS).then(() =>
      match.delivery.replay.begin(() => match.status.isEnding || match.activity.resume()),
    );
  }

  /** Discards the copy of the room. If it is already open, lets it resume instead. */
  async close() {
    if (this.isOpen) return this.finish();
    const { fleet, match, roomId } = this;
    this.#admitted.reject(Object.assign(new Error(`the room ${roomId} does not move here`), { stack: "" }));
    // Without `match`, there is nothing to wait for: an `onCreate` that is still running fails once it returns.
    if (match) await this.#creation?.catch(() => {});
    if (match) await until(() => match.status.stage !== "playing", RETURN_MS);
    if (fleet.arrivals.get(roomId) === this) fleet.arrivals.delete(roomId);
  }
}

exports.Arrival = Arrival;
exports.Busy = Busy;
exports.RETURN_MS = RETURN_MS;
