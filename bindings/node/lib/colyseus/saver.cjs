// Keeps the save of one room current, for the case of a crash.
// Invariant: the cluster has a whole save of the room, or a note that says why there is none.
"use strict";

const { QuorateError } = require("../error.cjs");
const { outside } = require("./ambient.cjs");
const { digestWithoutClock, pack } = require("./saves.cjs");
const { GAP, Obstacle, capture } = require("./snapshot.cjs");
const { sleep, timeSlice } = require("./wait.cjs");
const { messageOf, warn } = require("./warn.cjs");

/** A restored room that has run so long is no longer suspected of ending its processes. */
const PROVEN_MS = 2_000;
const RETRY_MS = 1_000;
/** While a room cannot be saved, its last save stays so long, if the same players are in it. */
const STALE_MS = 10_000;
/** An unchanged room is still saved this often, which limits how far a crash sets its clock back. */
const UNCHANGED_MAX_MS = 30_000;

class Saver {
  /** The savers without `saveEveryMs`, which share one timer. @type {Set<Saver>} */
  static #unscheduled = new Set();
  static #isPolling = false;
  /** How many processes in a row have failed with this room. */
  failures = 0;
  /** By how much the last saves in a row have exceeded a frame. @type {number | undefined} */
  overrunMs;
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
  /** The players in the cluster's save; null if it has only a note. @type {string | null | undefined} */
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
    const { saveEveryMs } = this.match.plan;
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
    const { claim, fleet, plan, contents, internals, room } = this.match;
    // Only a save ends the probation of a new claim, and a cluster that has recovered may have lost the last save.
    const version = plan.saveEveryMs > 0 ? `${claim?.epoch} ${fleet.failovers} ${digestWithoutClock(bytes)}` : "";
    const [stored, at] = [this.#stored, performance.now()];
    if (maySkip && stored?.version === version && at - stored.at < UNCHANGED_MAX_MS) {
      const usesClock = contents.classes.program.readsClock || internals.sendsTime(room);
      if (!usesClock || stored.elapsed === elapsed) return;
    }
    this.#stored = undefined;
    await claim?.save(bytes);
    this.#stored = { version, elapsed, at };
  }

  /** Writes a save, or a note if the room holds something that cannot move. */
  async write(maySkip = false) {
    const { match } = this;
    const players = [...match.seats.all.keys()].join();
    this.#savedAt = performance.now();
    try {
      const saved = capture(match);
      const bytes = pack(match.markFor(saved), saved);
      [this.#savedId, this.#blockedAt] = [saved.nextId, undefined];
      await this.#store(bytes, saved.elapsed, maySkip && !this.error);
      [this.#players, this.error] = [players, undefined];
      if (!match.fleet.isLeaving) match.report(undefined);
    } catch (error) {
      // The first save of a room with hooks fails its creation.
      if (
        !(error instanceof Obstacle) &&
        (match.hasHooks || (error instanceof QuorateError && error.code !== "ERR" && error.code !== "TOOLARGE"))
      )
        throw error;
      this.error = error;
      match.report(messageOf(error));
      this.#blockedAt ??= performance.now();
      if (this.#players === null || (this.#players === players && performance.now() - this.#blockedAt < STALE_MS))
        return;
      await match.claim?.save(match.note(messageOf(error)));
      this.#players = null;
    }
  }

  /** Saves the room as it is now or later, and returns whether that worked. A failure warns, and is tried again. @returns {Promise<boolean>} */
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
    // This also lets the code that has asked for the save return first.
    await match.frozen;
    if (match.stage !== "playing") return match.isHandedOver;
    try {
      await this.write(maySkip);
    } catch (error) {
      if (match.stage === "playing" && !this.error)
        warn(`the room ${match.room.roomId} is not saved: ${messageOf(error)}`);
      this.error = error;
    }
    return !this.error;
  }

  /** Saves the room as it is now or later, and rejects if that fails. */
  async saveOrFail() {
    const { match } = this;
    if (match.stage === "playing" && (await this.save())) return;
    if (match.stage === "playing") throw this.error;
    throw new QuorateError("LOST", `the room ${match.room.roomId} is ${match.stage}, so this process does not save it`);
  }

  #look() {
    const { match } = this;
    match.checkLoss();
    const { saveEveryMs } = match.plan;
    const now = performance.now();
    const isProven = this.failures > 0 && now - this.#begunAt > PROVEN_MS;
    if (isProven) this.failures = 0;
    const isDue = saveEveryMs > 0 && now - this.#savedAt >= saveEveryMs - Math.min(saveEveryMs, RETRY_MS) / 2;
    const hasManyIds = match.hasSchema && match.internals.trees.nextId(match.room.state) - this.#savedId > GAP / 2;
    if (isProven || (!this.#saving && (isDue || hasManyIds || this.error))) this.save(isDue);
  }
}

module.exports = { Saver };
