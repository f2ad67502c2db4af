// Runs the periodic saves of the rooms that have the same `saveEveryMs`, in rounds. The saves of a round share log
// entries, and a room that has not changed is not saved.
//
// Time still passes in such a room, and a crash must not set its timers back. So a round also writes one *heartbeat* for
// all its rooms: the time up to which their saves are known to be current. A restore adds the time between the save and
// the heartbeat to the room's clock and timers. The heartbeat is a claim's state, so it outlasts its process.
//
// The wall clock cannot replace the heartbeat, because it would also count the outage, and a turn could end while its
// player is locked out. The price is one small write every `saveEveryMs`, and a claim that stays for an hour after its
// process has ended.
//
// Invariant: a heartbeat never gives a room a later time than the last at which it was found to match its save.
"use strict";

const { randomBytes } = require("node:crypto");
const { setImmediate: nextTurn } = require("node:timers/promises");
const { outside } = require("../tasks/scopes.cjs");
const { Batch } = require("./batch.cjs");

const PREFIX = "colyseus:heartbeat:";
const ID_BYTES = 9;
/** How long a round works before it lets the game run. */
const SLICE_MS = 1;
/** In a busy process, a slice is as long as the wait before it, up to this. The round would otherwise take too long. */
const SLICE_MAX_MS = 8;
/** How far a crash may set back the clock of a room that has no timer and does not read it. */
const CLOCK_LAG_MAX_MS = 30_000;
/** How long the cluster keeps a heartbeat without an owner. A room that is restored later continues from the time of its save. */
const KEPT_MS = 3_600_000;
/** How long the rooms that are being restored share one read of a heartbeat. */
const SHARED_READ_MS = 1_000;

/** @typedef {import("./saver.cjs").Saver} Saver */
/**
 * Times are those of `performance.now()` in the process that has written the saves. `at` applies to each room that is not
 * in `except`.
 *
 * @typedef {{ at: number, except: Array<[roomId: string, at: number]> }} Heartbeat
 */

const newName = () => PREFIX + randomBytes(ID_BYTES).toString("base64url");

/**
 * @typedef {object} ScheduleOptions
 * @property {number} everyMs
 * @property {import("../../../index.js").Node} node
 * @property {import("../../handle.cjs").Handle} handle that of the driver
 * @property {import("../recovery/outage.cjs").Outage} outage
 */

class Schedule {
  /** The name of the heartbeat's claim, which each save records. It changes when that claim is lost. */
  heartbeat = newName();
  /** @type {Set<Saver>} */
  #savers = new Set();
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #isInRound = false;
  #sliceEnd = 0;
  #batch;
  /** @type {Promise<import("../../../index.js").Claim | null> | undefined} */
  #claim;
  #isWriting = false;
  #hasFailed = false;
  #writtenAt = performance.now();
  /** The `verifiedAt` of each room that has stopped without a final save. @type {Map<string, number>} */
  #stopped = new Map();

  /** @param {ScheduleOptions} options */
  constructor({ everyMs, node, handle, outage }) {
    this.everyMs = everyMs;
    this.node = node;
    this.handle = handle;
    this.outage = outage;
    this.#batch = new Batch(handle);
  }

  /** @param {Saver} saver */
  add(saver) {
    this.#savers.add(saver);
    this.#stopped.delete(saver.roomId);
    this.#timer ??= outside(() => setInterval(() => this.#isInRound || this.#runRound(), this.everyMs).unref());
  }

  /** @param {Saver} saver */
  delete(saver) {
    if (this.#savers.delete(saver) && saver.isDiscarded) this.#stopped.set(saver.roomId, saver.verifiedAt);
    if (this.#savers.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  async #runRound() {
    this.#isInRound = true;
    const at = performance.now();
    this.#sliceEnd = at + SLICE_MS;
    // Without a heartbeat, the passing of time is a change.
    const hasHeartbeat = !this.#hasFailed;
    let isHeartbeatDue = this.#hasFailed;
    /** @type {Saver[]} */
    const changed = [];
    const noteUnchanged = (/** @type {Saver} */ saver) => {
      const lagMaxMs = saver.dependsOnTime ? 0 : CLOCK_LAG_MAX_MS;
      if (!hasHeartbeat && at - saver.savedAt >= lagMaxMs) changed.push(saver);
      else isHeartbeatDue ||= at - this.#writtenAt >= lagMaxMs;
    };
    const toScan = this.#skipDeepSleepers(at, noteUnchanged);
    for (const saver of toScan) {
      for (const step of saver.stepsAhead()) {
        step();
        if (performance.now() >= this.#sliceEnd) await this.#nextSlice();
      }
    }
    await this.#inSlices(toScan, (saver) => (saver.verify() ? noteUnchanged(saver) : changed.push(saver)));
    // The saves come after all the scans, so that they share a log entry with each other and with the heartbeat.
    await this.#inSlices(changed, (saver) => saver.saveWith(this.#batch));
    this.#batch.send();
    this.#isInRound = false;
    if (isHeartbeatDue && !this.#isWriting && this.#savers.size > 0) this.#writeHeartbeat(at);
  }

  /** Returns the savers whose rooms must be scanned. @param {number} at @param {(saver: Saver) => void} skip gets the others */
  #skipDeepSleepers(at, skip) {
    const toScan = [];
    for (const saver of this.outage.isCutOff ? [] : this.#savers) {
      if (saver.verifyByDeepSleep(at)) skip(saver);
      else if (at >= saver.restsUntil) toScan.push(saver);
    }
    return toScan;
  }

  /**
   * Calls `work` for each of `savers` that can save now, and lets the game run between slices of that.
   *
   * @param {Iterable<Saver>} savers
   * @param {(saver: Saver) => void} work
   */
  async #inSlices(savers, work) {
    for (const saver of savers) {
      if (saver.isSaving || !this.#savers.has(saver) || this.outage.isCutOff) continue;
      work(saver);
      // A save captures its room in the next microtask, which must count towards this slice.
      if (saver.isSaving) await undefined;
      if (performance.now() >= this.#sliceEnd) await this.#nextSlice();
    }
  }

  async #nextSlice() {
    const begin = performance.now();
    this.#batch.sendIfDue(begin);
    await nextTurn();
    const now = performance.now();
    this.#sliceEnd = now + Math.min(Math.max(SLICE_MS, now - begin), SLICE_MAX_MS);
  }

  /** @param {number} at when the round has begun */
  async #writeHeartbeat(at) {
    for (const [roomId, verifiedAt] of this.#stopped) if (at - verifiedAt > KEPT_MS) this.#stopped.delete(roomId);
    /** @type {Heartbeat} */
    const heartbeat = { at, except: [...this.#stopped] };
    for (const { roomId, verifiedAt, isUnrestorable } of this.#savers)
      if (verifiedAt < at && !isUnrestorable) heartbeat.except.push([roomId, verifiedAt]);
    this.#isWriting = true;
    try {
      const claim = await (this.#claim ??= this.node.claim(this.heartbeat, { keepMs: KEPT_MS }));
      if (!claim) throw new Error("an earlier attempt has claimed the name");
      this.handle.batchWithSaves();
      await claim.save(JSON.stringify(heartbeat));
      [this.#hasFailed, this.#writtenAt] = [false, at];
    } catch {
      // The rooms are saved in full until a heartbeat succeeds, and those saves report what is wrong.
      this.#hasFailed = true;
      const claim = await this.#claim?.catch(() => null);
      if (!claim || claim.lost.aborted) [this.heartbeat, this.#claim] = [newName(), undefined];
    }
    this.#isWriting = false;
  }
}

/**
 * Returns a function that gives the time of each room in a heartbeat, or 0 if there is none.
 *
 * @param {import("../../../index.js").Node} node
 * @param {string} name
 * @returns {Promise<(roomId: string) => number>}
 */
async function readHeartbeat(node, name) {
  const bytes = await node.saved(name);
  try {
    /** @type {Heartbeat} */
    const { at, except } = JSON.parse(String(bytes));
    const times = new Map(except);
    return (roomId) => times.get(roomId) ?? at;
  } catch {
    // The process has written none, or another client of the cluster has claimed the name since.
    return () => 0;
  }
}

/** The recent reads of heartbeats, by name. @type {Map<string, ReturnType<typeof readHeartbeat>>} */
const reads = new Map();

/**
 * Returns for how many milliseconds a room went on unchanged after a save, as far as its owner has recorded that.
 *
 * @param {import("../../../index.js").Node} node
 * @param {string} roomId
 * @param {import("./format.cjs").Saved | undefined} saved
 */
async function idleMsAfter(node, roomId, saved) {
  const { heartbeat: name, at: savedAt = 0 } = saved?.owner ?? {};
  if (!name) return 0;
  let read = reads.get(name);
  if (!read) {
    reads.set(name, (read = readHeartbeat(node, name)));
    setTimeout(() => reads.delete(name), SHARED_READ_MS).unref();
  }
  return Math.max(0, (await read)(roomId) - savedAt) || 0;
}

exports.Schedule = Schedule;
exports.idleMsAfter = idleMsAfter;
