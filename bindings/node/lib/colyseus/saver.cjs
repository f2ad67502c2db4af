// Saves one room to the cluster, periodically and on demand, so that it can be restored after a crash.
//
// Invariant: the cluster holds either a complete save, or a note: a placeholder that says why the room cannot be
// restored.
"use strict";

const { QuorateError } = require("../error.cjs");
const { outside } = require("./ambient.cjs");
const { digestWithoutClock, pack } = require("./saves.cjs");
const { GAP, Obstacle, capture } = require("./snapshot.cjs");
const { sleep, timeSlice } = require("./wait.cjs");
const { messageOf, warn } = require("./warn.cjs");

/** Once a restored room has run for this long, it is assumed not to crash its process, and `failures` is reset. */
const PROVEN_MS = 2_000;
const RETRY_MS = 1_000;
/**
 * How long the last good save is kept while the room cannot be saved. A note replaces it after this time, or as soon as
 * the players change.
 */
const STALE_MS = 10_000;
/** An unchanged room is still saved this often, which limits how far a crash sets its clock back. */
const UNCHANGED_MAX_MS = 30_000;

class Saver {
  /** The savers without `saveEveryMs`, which share one timer. @type {Set<Saver>} */
  static #unscheduled = new Set();
  static #isPolling = false;
  /** How many consecutive owners of this room have crashed or failed to restore it. */
  failures = 0;
  /**
   * The accumulated time by which consecutive slow saves have exceeded one 60 Hz frame.
   *
   * @type {number | undefined}
   */
  overrunMs;
  /** Whether the room has ever been captured without an error. `write` captures it before its first `await`. */
  hasCaptured = false;
  /** Whether the cluster is known to have only a note, so that no other process can restore the room. */
  isUnrestorable = false;
  /** Why the last save failed. @type {unknown} */
  error;
  /** @type {Promise<boolean> | undefined} */
  #saving;
  /** @type {Promise<boolean> | undefined} */
  #next;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #savedAt = 0;
  #savedId = 0;
  /**
   * The comma-separated session ids in the stored save, or null if only a note is stored.
   *
   * @type {string | null | undefined}
   */
  #players;
  /** @type {number | undefined} */
  #blockedAt;
  /** The save that the cluster is known to have. @type {{ version: string, elapsed: number, at: number } | undefined} */
  #stored;
  #begunAt = performance.now();

  /** @param {import("./match.cjs").Match} match */
  constructor(match) {
    this.match = match;
  }

  start() {
    const { saveEveryMs } = this.match;
    if (saveEveryMs > 0) {
      this.#timer = outside(() => setInterval(() => this.#look(), Math.min(saveEveryMs, RETRY_MS)).unref());
    } else {
      Saver.#unscheduled.add(this);
      if (!Saver.#isPolling) outside(Saver.#poll);
    }
  }

  static async #poll() {
    Saver.#isPolling = true;
    while (Saver.#unscheduled.size > 0) {
      await sleep(RETRY_MS, undefined, { ref: false });
      for (const saver of Saver.#unscheduled) {
        saver.#look();
        if (saver.#saving) await timeSlice();
      }
    }
    Saver.#isPolling = false;
  }

  stop() {
    clearInterval(this.#timer);
    Saver.#unscheduled.delete(this);
  }

  /** @param {Buffer} bytes @param {number} elapsed the room's clock @param {boolean} maySkip whether to skip an unchanged room */
  async #store(bytes, elapsed, maySkip) {
    const { claim, fleet, saveEveryMs, contents, internals, room } = this.match;
    // Save even an unchanged room after a new claim or a failover. The cluster counts a takeover as successful only
    // once the new owner saves, and a recovered cluster may have lost the last save.
    const version = saveEveryMs > 0 ? `${claim?.epoch} ${fleet.failovers} ${digestWithoutClock(bytes)}` : "";
    const stored = this.#stored;
    const at = performance.now();
    if (maySkip && stored?.version === version && at - stored.at < UNCHANGED_MAX_MS) {
      const usesClock = contents.classes.program.readsClock || internals.sendsTime(room);
      if (!usesClock || stored.elapsed === elapsed) return;
    }
    this.#stored = undefined;
    this.isUnrestorable = false;
    await claim?.save(bytes);
    this.#stored = { version, elapsed, at };
  }

  /** Writes a save, or a note if the room holds something that cannot move. */
  async write(maySkip = false) {
    const { match } = this;
    const players = [...match.seats.all.keys()].join();
    const wasUnrestorable = this.isUnrestorable;
    this.#savedAt = performance.now();
    try {
      const saved = capture(match);
      const bytes = pack(match.markFor(saved), { owner: match.tenure.owner, ...saved });
      [this.#savedId, this.#blockedAt] = [saved.nextId, undefined];
      this.hasCaptured = true;
      await this.#store(bytes, saved.elapsed, maySkip && !this.error);
      [this.#players, this.error] = [players, undefined];
      if (!match.fleet.isLeaving) match.report(undefined);
    } catch (error) {
      // Rethrow cluster errors, and errors in rooms with `onCacheRoom` or `onRestoreRoom`. On the first save, this
      // fails the room's creation.
      if (
        !(error instanceof Obstacle) &&
        (match.hasHooks || (error instanceof QuorateError && error.code !== "ERR" && error.code !== "TOOLARGE"))
      )
        throw error;
      this.error = error;
      match.report(messageOf(error));
      this.#blockedAt ??= performance.now();
      // The cluster has refused the save, so it still has the note.
      if (this.#players === null && wasUnrestorable) this.isUnrestorable = true;
      if (this.#players === null || (this.#players === players && performance.now() - this.#blockedAt < STALE_MS))
        return;
      await match.claim?.save(match.note(messageOf(error), match.tenure.owner));
      this.#players = null;
      this.isUnrestorable = true;
    }
  }

  /**
   * Saves the room, and returns whether that succeeded. Calls made during a save share one further save, so the saved
   * state is never older than the call. A failure causes a warning and is retried later.
   *
   * @returns {Promise<boolean>}
   */
  save(maySkip = false) {
    if (!this.#saving)
      return (this.#saving = outside(() => this.#saveNow(maySkip)).finally(() => (this.#saving = undefined)));
    return (this.#next ??= this.#saving.then(() => {
      this.#next = undefined;
      return this.save();
    }));
  }

  /** @param {boolean} maySkip */
  async #saveNow(maySkip) {
    const { match } = this;
    // Wait for a move in progress. Even without one, the `await` lets the caller's synchronous code finish before the
    // room is captured.
    await match.frozen;
    if (match.claim?.lost.aborted) await match.owns();
    if (match.stage !== "playing") return match.isHandedOver;
    try {
      await this.write(maySkip);
    } catch (error) {
      if (match.stage === "playing" && !this.error && !match.claim?.lost.aborted)
        warn(`the room ${match.room.roomId} is not saved: ${messageOf(error)}`);
      this.error = error;
    }
    return !this.error;
  }

  /** Saves the room under a new claim. Even a note is written again, because another process may have deleted it. */
  renew() {
    if (this.#players === null) this.#players = undefined;
    this.save();
  }

  /** Like `save`, but rejects on failure. */
  async saveOrFail() {
    const { match } = this;
    if (match.stage === "playing" && (await this.save())) return;
    if (match.stage === "playing") throw this.error;
    throw new QuorateError("LOST", `the room ${match.room.roomId} is ${match.stage}, so this process does not save it`);
  }

  #look() {
    const { match } = this;
    match.checkLoss();
    const { saveEveryMs } = match;
    const now = performance.now();
    const isProven = this.failures > 0 && now - this.#begunAt > PROVEN_MS;
    if (isProven) this.failures = 0;
    const isDue = saveEveryMs > 0 && now - this.#savedAt >= saveEveryMs - Math.min(saveEveryMs, RETRY_MS) / 2;
    const hasManyIds = match.hasSchema && match.internals.trees.nextId(match.room.state) - this.#savedId > GAP / 2;
    if (isProven || (!this.#saving && (isDue || hasManyIds || this.error))) this.save(isDue);
  }
}

module.exports = { Saver };
