// Keeps the running call of a room in a small file, which outlives a crash in native code. Nothing else in the process
// gets to run after such a crash.
//
// A write is a system call, so only *rare* calls are logged, such as a round's timer. All calls of a room are logged only
// while it is *watched*, for a while after a crash.
//
// The file has three 32-bit numbers (see `OFFSET`), and then one line of JSON with a `Call`. `witness.cjs` appends
// how the process has ended.
"use strict";

const fs = require("node:fs");
const { tmpdir } = require("node:os");
const { join } = require("node:path");
const { SLOT, running } = require("../tasks/running.cjs");
const { parseEnd, startWitness } = require("./witness.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

/** `long` has the serial number of the latest call that has taken long, and `serial` that of the running one, or 0. */
const OFFSET = { long: 0, isMemoryLow: 4, serial: 8, call: 12 };
/** A room's callback is rare if it runs at most this often in a second. */
const RARE_MAX = 3;
/** The most rare calls that a process logs in a second. A new kind of call may use twice as many. */
const LOGGED_MAX = 50;
const LABELS_MAX = 256;
/** The files of killed processes are removed after this time. Their rooms' saves have expired by then. */
const KEEP_MS = 2 * 3_600_000;
const NO_CALL = Buffer.alloc(4);
/** In a room's context, `performance.now` will give that room's time. */
const now = performance.now.bind(performance);

/** @typedef {import("../tasks/activity.cjs").Activity} Activity */
/**
 * @typedef {object} Call
 * @property {string} roomId
 * @property {string} label
 * @property {number} [share] for a watched room, the part of the time that it has spent in calls with this label
 * @property {boolean} [isLong] whether it had been running for a whole check of the monitor
 * @property {boolean} [mayBeForeign] whether it may be a library's or a service's, which the room has only started
 */
/**
 * What the log of a dead process says.
 *
 * @typedef {object} Trace
 * @property {Call | null} call the call during which it has ended, or null if none was logged then
 * @property {import("./witness.cjs").End} [end]
 */
/** @typedef {{ second: number, count: number, wasFrequent: boolean, busyMs: number, isOwn?: boolean }} Usage */
/** @typedef {{ bytes: Buffer, usage: Usage, since: number, outer: Entry | undefined }} Entry */

/** Returns the folder of this user's logs. Throws if another user could write there. */
function folder() {
  const user = process.getuid?.();
  const path = join(tmpdir(), `quorate-calls-${user ?? "user"}`);
  fs.mkdirSync(path, { recursive: true, mode: 0o700 });
  const { uid, mode } = fs.lstatSync(path);
  if (user !== undefined && (uid !== user || mode & 0o022)) throw new Error(`${path} is open to another user`);
  return path;
}

/** @param {string} node */
const pathOf = (node) => join(folder(), encodeURIComponent(node));

function removeOldLogs() {
  const parent = folder();
  for (const path of fs.readdirSync(parent).map((name) => join(parent, name))) {
    const stat = fs.statSync(path, { throwIfNoEntry: false });
    if (stat && Date.now() - stat.mtimeMs > KEEP_MS) fs.rmSync(path, { force: true });
  }
}

/** @param {unknown} error */
const warnOfFailure = (error) =>
  warnOnce(
    "QUORATE_NO_CALL_LOG",
    `a room that crashes in native code will take more crashes to find: ${messageOf(error)}`,
  );

class CallLog {
  /** @type {WeakMap<Activity, Map<string, Usage>>} */
  #usages = new WeakMap();
  /** How many calls with each label were logged in this second. @type {Map<string, number>} */
  #counts = new Map();
  #count = 0;
  #second = 0;
  #serial = 0;
  /** @type {Entry | undefined} */
  #current;
  /** Since when each room is watched, by its id. @type {Map<string, { since: number }>} */
  #watched = new Map();
  #isRemoved = false;
  #stopWitness;

  /** Returns a new log, or undefined with a warning. @param {string} node */
  static open(node) {
    try {
      removeOldLogs();
      return new CallLog(pathOf(node));
    } catch (error) {
      return void warnOfFailure(error);
    }
  }

  /** @param {string} path */
  constructor(path) {
    this.path = path;
    fs.writeFileSync(path, Buffer.alloc(OFFSET.call), { mode: 0o600 });
    this.descriptor = fs.openSync(path, "r+");
    this.#stopWitness = startWitness(path, warnOfFailure);
  }

  /** Logs all calls of a room for `ms`. @param {string} roomId @param {number} ms */
  watch(roomId, ms) {
    const watch = { since: now() };
    this.#watched.set(roomId, watch);
    setTimeout(() => this.#watched.get(roomId) === watch && this.#watched.delete(roomId), ms).unref();
  }

  /** Counts a call. @param {Activity} activity @param {string} label @param {number} second */
  #use(activity, label, second) {
    let usages = this.#usages.get(activity);
    if (!usages || usages.size > LABELS_MAX) this.#usages.set(activity, (usages = new Map()));
    let usage = usages.get(label);
    if (!usage) usages.set(label, (usage = { second, count: 0, wasFrequent: false, busyMs: 0 }));
    if (usage.second !== second) {
      usage.wasFrequent = usage.second === second - 1 && usage.count > RARE_MAX;
      usage.second = second;
      usage.count = 0;
    }
    usage.count++;
    return usage;
  }

  /** Returns whether this second's budget allows one more rare call. @param {string} label @param {number} second */
  #canAfford(label, second) {
    if (second !== this.#second) [this.#second, this.#count, this.#counts] = [second, 0, new Map()];
    const count = this.#counts.get(label) ?? 0;
    if (this.#count >= (count < RARE_MAX ? 2 * LOGGED_MAX : LOGGED_MAX)) return false;
    this.#counts.set(label, count + 1);
    this.#count++;
    return true;
  }

  /**
   * Logs a call if that is due, and then returns what `end` needs.
   *
   * @param {Activity} activity
   * @param {import("../tasks/running.cjs").Callee | undefined} callee
   * @param {boolean} isOutermost
   */
  begin(activity, callee, isOutermost) {
    const watch = this.#watched.size > 0 ? this.#watched.get(activity.room?.roomId) : undefined;
    if (!callee && !watch) return undefined;
    const isTask = typeof callee === "object";
    const label = isTask ? callee.label : (callee ?? "a callback");
    const second = running.slots[SLOT.seconds];
    const usage = this.#use(activity, label, second);
    const isRare = !usage.wasFrequent && usage.count <= RARE_MAX;
    if (watch ? !(isRare || isOutermost || isTask) : !(isRare && this.#canAfford(label, second))) return undefined;
    const since = now();
    // A loop that has not finished a step yet may be about to take all the time.
    const isUnknown = isTask && callee.type === "loop" && usage.busyMs === 0;
    const share = isUnknown ? 1 : watch && usage.busyMs / (since - watch.since);
    const isOwn = isTask ? (usage.isOwn ??= activity.concerns(callee)) : Boolean(callee) || running.depth > 0;
    // Until `onCreate` has ended, the id may be any value that the game has assigned.
    const roomId = typeof activity.room?.roomId === "string" ? activity.room.roomId : undefined;
    const call = { roomId, label, share, mayBeForeign: !isOwn };
    const bytes = Buffer.from(`    ${JSON.stringify(call)}\n`);
    bytes.writeInt32LE((this.#serial = (this.#serial % 2 ** 30) + 1));
    this.#show({ bytes, usage, since, outer: this.#current });
    return this.#current;
  }

  /** @param {Entry} entry */
  end(entry) {
    this.#show(entry.outer);
    entry.usage.busyMs += now() - entry.since;
  }

  /** @param {Entry | undefined} entry */
  #show(entry) {
    const bytes = entry?.bytes ?? NO_CALL;
    this.#current = entry;
    running.slots[SLOT.logged] = bytes.readInt32LE();
    try {
      if (!this.#isRemoved) fs.writeSync(this.descriptor, bytes, 0, bytes.length, OFFSET.serial);
    } catch (error) {
      // Writing needs stack space too. The enclosing call will correct the file.
      if (error instanceof RangeError) return;
      warnOfFailure(error);
      this.remove();
    }
  }

  /** Removes the file, so that nobody relies on it. The descriptor stays open for the monitor's thread. */
  remove() {
    this.#isRemoved = true;
    this.#stopWitness();
    try {
      fs.rmSync(this.path, { force: true });
    } catch (error) {
      warnOfFailure(error);
    }
  }
}

/** @param {number | undefined} descriptor @param {"long" | "isMemoryLow"} field @param {number} value */
function markLog(descriptor, field, value) {
  const bytes = Buffer.alloc(4);
  bytes.writeInt32LE(value);
  try {
    if (descriptor !== undefined) fs.writeSync(descriptor, bytes, 0, bytes.length, OFFSET[field]);
  } catch {
    // The next logged call fails too, and reports it.
  }
}

/**
 * Reads the log of a dead process. Returns undefined if this machine has none, or if memory was low, because any call can
 * then be the last.
 *
 * @param {string} node
 * @returns {Trace | undefined}
 */
function readTrace(node) {
  try {
    const bytes = fs.readFileSync(pathOf(node));
    if (bytes.readInt32LE(OFFSET.isMemoryLow)) return undefined;
    const serial = bytes.readInt32LE(OFFSET.serial);
    const text = bytes.toString("utf8", OFFSET.call);
    const isLong = bytes.readInt32LE(OFFSET.long) === serial;
    return { call: serial === 0 ? null : { ...JSON.parse(text.split("\n")[0]), isLong }, end: parseEnd(text) };
  } catch {
    return undefined;
  }
}

module.exports = { CallLog, markLog, readTrace };
