// Saves one room to the cluster, so that it can be restored after a crash. A room is saved when it is created, when its
// players change, when the game calls `save`, and every `saveEveryMs` if it has changed. `schedule.cjs` decides when a
// periodic save is due, `snapshot.cjs` captures the room, and `format.cjs` defines the bytes.
//
// Invariant: the cluster holds either a complete save, or a note: a placeholder that says why the room cannot be
// restored.
"use strict";

const { randomInt } = require("node:crypto");
const { isOutage } = require("../../client/bookkeeping.cjs");
const { QuorateError } = require("../../error.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { Changes } = require("./changes.cjs");
const { stepsAhead } = require("./read-ahead.cjs");
const { GAP, Obstacle, SHORT_MS, captureInPlay } = require("./snapshot.cjs");
const { sleep, timeSlice } = require("../wait.cjs");
const { messageOf, warn } = require("../../warnings.cjs");

const RETRY_MS = 1_000;
/** How often a save looks whether the async calls for which it waits have ended. */
const CALLS_MS = 2;
/**
 * How long the last good save is kept while the room cannot be saved. A note replaces it after this time, or as soon as
 * the players or module-level data change, or held output has to leave.
 */
const STALE_MS = 10_000;
/** Once the cluster has only a note, a failed save is repeated after this many times its duration at the earliest. */
const REST_FACTOR = 30;
/** How long the inputs of reliable clients stay unsaved, whatever `saveEveryMs` says. */
const INPUTS_MS = 5_000;
/**
 * Preparing the search for changes costs half a save. A room that changes all the time does that ever more rarely, but at
 * least once in this many rounds.
 */
const BUSY_ROUNDS_MAX = 16;
/** How long a room with `deepSleep` goes without a search for changes, at most. */
const DEEP_SLEEP_MS = 30_000;

/**
 * Changes when even an unchanged room must be saved again. The cluster counts a takeover as successful only once the
 * new owner saves, and after a failover it may have lost the last save.
 *
 * @typedef {{ epoch?: number, failovers: number, heartbeat?: string }} Version
 */

class Saver {
  /** The savers of all running rooms, which share one timer. @type {Set<Saver>} */
  static #all = new Set();
  static #isPolling = false;
  /** Whether the room has ever been captured without an error. `write` captures it before its first `await`. */
  hasCaptured = false;
  /** Whether the cluster is known to have only a note, so that no other process can restore the room. */
  isUnrestorable = false;
  /** Why the last save failed. @type {unknown} */
  error;
  /** When the room was last captured for a save. */
  savedAt = 0;
  /** The latest time at which the room is known to have matched the save that the cluster has. */
  verifiedAt = 0;
  /** Until when only a join, a leave, a move or a call of `save` tries to save the room. */
  restsUntil = 0;
  /** @type {Promise<boolean> | undefined} */
  #saving;
  /** @type {Promise<boolean> | undefined} */
  #next;
  /** @type {import("./schedule.cjs").Schedule | undefined} */
  #schedule;
  #savedId = 0;
  /** The start of the latest sleep in which the ids were counted. */
  #countedInSleep = NaN;
  /**
   * The comma-separated session ids in the stored save, or null if only a note is stored.
   *
   * @type {string | null | undefined}
   */
  #players;
  /** The count of failovers when the stored note was written. */
  #notedAt = NaN;
  /** @type {number | undefined} */
  #blockedAt;
  /** The save that the cluster is known to have. @type {{ version: Version, changes: Changes } | undefined} */
  #stored;
  /** How many consecutive rounds of the schedule have saved the room. */
  #busyRounds = 0;
  /** When the room was last compared with its save. */
  #scannedAt = 0;
  /** Differs between rooms, so that those of one restore are not all scanned in the same round. */
  #deepSleepMs = DEEP_SLEEP_MS - randomInt(DEEP_SLEEP_MS / 3);

  /** @param {import("../room/match.cjs").Match} match */
  constructor(match) {
    this.match = match;
    if (match.saveEveryMs > 0) this.#schedule = match.fleet.scheduleFor(match.saveEveryMs);
  }

  start() {
    this.#schedule?.add(this);
    Saver.#all.add(this);
    if (!Saver.#isPolling) outside(Saver.#poll);
  }

  static async #poll() {
    Saver.#isPolling = true;
    while (Saver.#all.size > 0) {
      await sleep(RETRY_MS, undefined, { ref: false });
      for (const saver of Saver.#all) if (saver.#look()) await timeSlice();
    }
    Saver.#isPolling = false;
  }

  stop() {
    this.#schedule?.delete(this);
    Saver.#all.delete(this);
    this.#stored = undefined;
  }

  get roomId() {
    return this.match.room.roomId;
  }

  /** Whether the room has stopped here without a final save. */
  get isDiscarded() {
    const { stage, isHandedOver } = this.match.status;
    return stage === "moved" && !isHandedOver;
  }

  /** Whether the cluster has only a note, which no failover can have undone. */
  get hasNote() {
    const { fleet, status } = this.match;
    return this.isUnrestorable && this.#notedAt === fleet.outage.failovers && !status.claim?.lost.aborted;
  }

  get isSaving() {
    return this.#saving !== undefined;
  }

  /** Whether the room had a timer or could read its clock, as of its stored save. */
  get dependsOnTime() {
    return this.#stored?.changes.dependsOnTime ?? true;
  }

  /** @returns {Version} */
  get #version() {
    const { status, fleet } = this.match;
    return { epoch: status.claim?.epoch, failovers: fleet.outage.failovers, heartbeat: this.#schedule?.heartbeat };
  }

  /** Whether the stored save is enough for a room that has not changed since. */
  get #isStoredValid() {
    if (!this.#stored || this.match.status.claim?.lost.aborted) return false;
    const { epoch, failovers, heartbeat } = this.#stored.version;
    const now = this.#version;
    return epoch === now.epoch && failovers === now.failovers && heartbeat === now.heartbeat;
  }

  /** Like `verify`, if `deepSleep` lets the room count as unchanged without a scan. @param {number} now */
  verifyByDeepSleep(now) {
    const { sleepsDeeply, activity, delivery, seats, room } = this.match;
    if (!sleepsDeeply || !activity.sleeper || delivery.hasChanged || this.#saving) return false;
    const readAt = Math.max(this.#scannedAt, this.savedAt);
    if (activity.sleeper.since >= readAt || now - readAt >= this.#deepSleepMs || !this.#isStoredValid) return false;
    // The seat of an absent player counts down without waking the room.
    if (seats.absentPlayers.absent.size > 0 || seats.all.size !== room.clients.length) return false;
    this.verifiedAt = now;
    this.#busyRounds = 0;
    return true;
  }

  /** Returns whether the cluster is known to have the room as it is now. */
  verify() {
    const now = performance.now();
    const isCurrent = this.#isStoredValid && !this.#stored?.changes.exist();
    if (isCurrent) this.verifiedAt = this.#scannedAt = now;
    this.#busyRounds = isCurrent ? 0 : this.#busyRounds + 1;
    return isCurrent;
  }

  /** Returns the room's save, and what `verify` needs once the cluster has it. */
  #capture() {
    const { match } = this;
    match.activity.sleeper?.look();
    const owner = { ...match.ownership.owner, heartbeat: this.#schedule?.heartbeat, at: this.savedAt };
    const captured = captureInPlay(match, owner);
    const { saved, bytes } = captured;
    const rounds = this.#busyRounds;
    const isBusy = rounds > 0 && !Number.isInteger(Math.log2(rounds)) && rounds % BUSY_ROUNDS_MAX !== 0;
    // The join that follows a reservation saves the room again, usually before the next round.
    const awaitsJoin = rounds === 0 && saved.seats.reservations.length > 0;
    const mayStay = this.#schedule && !isBusy && !awaitsJoin && !match.activity.isPaused && !saved.underWay;
    const stored = mayStay ? { version: this.#version, changes: new Changes(match, captured) } : undefined;
    return { bytes, nextId: saved.nextId, stored };
  }

  /** Writes a save, or a note if the room holds something that cannot move. */
  async write() {
    const { match } = this;
    const players = [...match.seats.all.keys()].join();
    const wasUnrestorable = this.isUnrestorable;
    const at = (this.savedAt = performance.now());
    this.#stored = undefined;
    try {
      const { bytes, nextId, stored } = this.#capture();
      [this.#savedId, this.#blockedAt] = [nextId, undefined];
      this.hasCaptured = true;
      this.restsUntil = 0;
      this.isUnrestorable = false;
      // Even a write that fails may replace the note.
      this.#players ??= undefined;
      const noteCommit = match.delivery.noteCapture();
      await match.status.claim?.save(bytes);
      [this.#stored, this.verifiedAt] = [stored, at];
      [this.#players, this.error] = [players, undefined];
      noteCommit?.();
      if (!match.fleet.lifecycle.isLeaving) match.reportObstacle(undefined);
    } catch (error) {
      if (isOutage(error) || (error instanceof QuorateError && ["LOST", "STOPPED"].includes(error.code))) throw error;
      // The caller reports a refusal by the cluster, and an error in a room with `onCacheRoom` or `onRestoreRoom`. On the
      // first save, this fails the room's creation.
      const isReported =
        error instanceof Obstacle ||
        !(match.hasCacheHooks || (error instanceof QuorateError && error.code !== "ERR" && error.code !== "TOOLARGE"));
      if (!isReported && match.status.stage !== "playing") throw error;
      // A save that was refused or never made has not replaced the note.
      if (wasUnrestorable) [this.#players, this.isUnrestorable] = [null, true];
      this.#blockedAt ??= performance.now();
      // A move waits for a short query, so that is no reason to say that the room cannot move.
      const mayPass = error instanceof Obstacle && error.isPending && performance.now() - this.#blockedAt < SHORT_MS;
      if (isReported) this.error = error;
      // `size-guard.cjs` spaces out the attempts of a room that is too large.
      if (error instanceof Obstacle && this.#players === null && !match.size.isInDoubt)
        this.restsUntil = performance.now() + REST_FACTOR * match.size.spentMs;
      if (isReported && !mayPass) match.reportObstacle(messageOf(error));
      const keepsLastSave =
        this.#players === players &&
        performance.now() - this.#blockedAt < STALE_MS &&
        !match.contents.hasChangedModules &&
        (mayPass || !match.delivery.output?.isWaiting);
      if (!this.hasNote && !keepsLastSave) await this.#writeNote(messageOf(error));
      if (!isReported) throw error;
    }
  }

  /** Replaces the stored save, so that no crash takes the room back to it. @param {string} lacks */
  async #writeNote(lacks) {
    const { match } = this;
    const { failovers } = match.fleet.outage;
    await match.status.claim?.save(match.packNote(lacks, match.ownership.owner));
    [this.#players, this.isUnrestorable, this.#notedAt] = [null, true, failovers];
    match.delivery.output?.noteSave(match.delivery.output.count);
  }

  /**
   * Saves the room, and returns whether that succeeded. Calls made during a save share one further save, so the saved
   * state is never older than the call. A failure causes a warning and is retried later.
   *
   * @returns {Promise<boolean>}
   */
  save() {
    if (!this.#saving) return (this.#saving = outside(() => this.#saveNow()).finally(() => (this.#saving = undefined)));
    return (this.#next ??= this.#saving.then(() => {
      this.#next = undefined;
      return this.save();
    }));
  }

  /** Starts a periodic save as a part of `batch`. @param {import("./batch.cjs").Batch} batch */
  saveWith(batch) {
    batch.add(this.match.status.claim, Boolean(this.match.delivery.output?.isOn));
    this.save();
  }

  /** Returns the steps that prepare a periodic save (see `read-ahead.cjs`). */
  stepsAhead() {
    const { activity, contents, hasCacheHooks } = this.match;
    return hasCacheHooks ? [] : stepsAhead(activity, contents.classes);
  }

  /** Resolves when the save in progress has ended. */
  async settled() {
    await this.#saving;
  }

  async #saveNow() {
    const { match } = this;
    // Wait for a move in progress. Even without one, the `await` lets the caller's synchronous code finish before the
    // room is captured.
    await match.status.frozen;
    if (match.status.claim?.lost.aborted) await match.confirmOwnership();
    while (match.delivery.delaysSave()) await sleep(CALLS_MS).then(() => match.status.frozen);
    if (match.status.stage !== "playing") return match.status.isHandedOver;
    try {
      await this.write();
    } catch (error) {
      if (match.status.stage === "playing" && !this.error && !match.status.claim?.lost.aborted)
        warn("QUORATE_SAVE_FAILED", `the room ${match.room.roomId} is not saved: ${messageOf(error)}`);
      this.error = error;
    }
    return !this.error;
  }

  /** Saves the room under a new claim. Even a note is written again, because another process may have deleted it. */
  renew() {
    this.#notedAt = NaN;
    this.save();
  }

  /** Like `save`, but rejects on failure. */
  async saveOrFail() {
    const { room, status, size } = this.match;
    size.reset();
    if (status.stage === "playing" && (await this.save())) return;
    if (status.stage === "playing") throw this.error;
    throw new QuorateError("LOST", `the room ${room.roomId} is ${status.stage}, so this process does not save it`);
  }

  /** Starts a save that is needed apart from the schedule, and returns whether it has. */
  #look() {
    const { match } = this;
    match.look();
    const mustRetry = this.error && !(this.#schedule && this.#schedule.everyMs <= RETRY_MS);
    // Reliable clients keep their inputs until a save, and have room only for so many.
    const hasInputs = match.delivery.hasChanged && performance.now() - this.savedAt > INPUTS_MS;
    if (this.#saving || performance.now() < this.restsUntil) return false;
    if (!(mustRetry || hasInputs || this.#hasManyIds())) return false;
    this.save();
    return true;
  }

  /** Returns whether the state has used up half of the ids that a restore would skip. */
  #hasManyIds() {
    const { match } = this;
    // A new object in the state wakes the room.
    const since = match.activity.sleeper?.since ?? Infinity;
    if (since === this.#countedInSleep) return false;
    const hasMany = match.hasSchema && match.internals.trees.nextId(match.room.state) - this.#savedId > GAP / 2;
    if (!hasMany && since < Infinity) this.#countedInSleep = since;
    return hasMany;
  }
}

exports.Saver = Saver;
