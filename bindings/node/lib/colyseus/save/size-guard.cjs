// Refuses the save of a room that is too large before it is copied, and spaces out the next attempts.
//
// Measuring stops at a limit, so an attempt with a lower limit is cheaper. A room that was too large is tried with several
// limits, each as often as its cost allows. So the more the room shrinks, the sooner it is saved again.
//
// A string or a buffer takes no time to measure, but hundreds of thousands of objects or keys can block the event loop
// for a second or more. Such a measurement is repeated only after 200 times its duration, or 4 times during a deploy.
// The cheaper attempts in between usually notice within a second that a room has become small. `save(room)` always
// measures at once.
//
// Invariant: only an attempt with the cluster's whole limit declares a room too large.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { GraphSize } = require("../../graph/serialize/size.cjs");
const { OBJECTS_MAX } = require("../../graph/serialize/writer.cjs");
const { showBytes } = require("./cluster-limits.cjs");
const { Obstacle } = require("./obstacle.cjs");

/** A room is measured only when its save grows beyond this, and beyond twice the last one. */
const SMALL_BYTES = 256 * 1024;
/** The limits of the attempts, as shares of the cluster's limit. */
const SHARES = [1, 1 / 8, 1 / 64, 1 / 512];
/** A failed attempt is repeated after this many times its duration. */
const REST_FACTOR = 200;
/** The same for a room that is about to move. */
const URGENT_REST_FACTOR = 4;
/** An attempt that is as quick as an ordinary save is never put off. */
const FREE_MS = 2;

/** @typedef {import("../../graph/serialize/size.cjs").Field} Field */
/** @typedef {import("../../graph/serialize/writer.cjs").Writer} Writer */

/** @param {Field[]} fields @param {(field: Field) => number} weigh */
const largestOf = (fields, weigh) => fields.reduce((most, field) => (weigh(field) > weigh(most) ? field : most));

class SizeGuard {
  /** Why the room was too large at the last attempt with the whole limit. @type {Error | undefined} */
  #refusal;
  /** The last failure with each of `SHARES`. @type {Array<{ at: number, ms: number } | undefined>} */
  #failures = [];
  /** The current attempt's index in `SHARES`. */
  #step = 0;
  #begunAt = 0;
  /** @type {NodeJS.CpuUsage | undefined} */
  #usage;
  #lastBytes = 0;
  #limits;
  #hasCacheHooks;

  /**
   * @param {import("./cluster-limits.cjs").ClusterLimits} limits
   * @param {boolean} hasCacheHooks whether the room has `onCacheRoom` or `onRestoreRoom`
   */
  constructor(limits, hasCacheHooks) {
    this.#limits = limits;
    this.#hasCacheHooks = hasCacheHooks;
  }

  /** The limit of the current attempt. */
  get bytesMax() {
    return this.#limits.valueMax * SHARES[this.#step];
  }

  /** The size up to which the room is saved without being measured. A room that was too large probably still is. */
  get expectedBytes() {
    return this.#refusal ? 0 : Math.min(Math.max(SMALL_BYTES, 2 * this.#lastBytes), this.bytesMax);
  }

  /** Whether the last attempt has found the room too large. */
  get isInDoubt() {
    return this.#refusal !== undefined;
  }

  /** Begins an attempt with the highest limit that is due. Throws if there is none. @param {boolean} isUrgent */
  begin(isUrgent) {
    const now = performance.now();
    const factor = isUrgent ? URGENT_REST_FACTOR : REST_FACTOR;
    const step = SHARES.findIndex((_, at) => {
      const failure = this.#failures[at];
      return !failure || now - failure.at >= factor * (failure.ms - FREE_MS);
    });
    if (step < 0) throw this.#refusal;
    this.#step = step;
    this.#begunAt = now;
    this.#usage = process.cpuUsage();
  }

  /** How long the current attempt has taken, including the time of other processes. */
  get elapsedMs() {
    return performance.now() - this.#begunAt;
  }

  /** Like `elapsedMs`, but at most the CPU time of this process, which includes that of its other threads. */
  get spentMs() {
    return Math.min(this.elapsedMs, process.cpuUsage(this.#usage).user / 1000);
  }

  /** Gives the next attempt the whole limit. */
  reset() {
    this.#failures = [];
  }

  /** Has a writer measure the room if that has grown. @param {Writer} writer */
  watch(writer) {
    writer.checkAbove(this.expectedBytes, () => {
      const size = new GraphSize(writer, this.bytesMax);
      return size.isTooLarge ? this.#refuse(size.fields, size.hasTooManyObjects).message : undefined;
    });
  }

  /**
   * Throws if a save of this size is too large.
   *
   * @param {number} bytes
   * @param {() => Field[]} fields measures the parts of the save
   */
  check(bytes, fields) {
    if (bytes > this.bytesMax) throw this.#refuse(fields(), false);
  }

  /** Ends an attempt whose save fits. @param {number} bytes */
  accept(bytes) {
    if (bytes > SMALL_BYTES) this.#limits.refresh();
    this.#lastBytes = bytes;
    this.#refusal = undefined;
    this.#step = 0;
    this.reset();
  }

  /** @param {Field[]} fields @param {boolean} hasTooManyObjects */
  #refuse(fields, hasTooManyObjects) {
    this.#failures[this.#step] = { at: performance.now(), ms: this.spentMs };
    if (this.#step > 0 && this.#refusal) return this.#refusal;
    this.#limits.refresh();
    const { name, bytes, objects } = largestOf(fields, (field) => (hasTooManyObjects ? field.objects : field.bytes));
    const cause = hasTooManyObjects
      ? `it has more than ${OBJECTS_MAX} objects. Its largest field is ${name}, with at least ${objects}`
      : `its save would exceed ${showBytes(this.bytesMax)} (cluster.value_max). Its largest field is ${name}, with at least ${showBytes(bytes)}`;
    // Like any failure of the hooks, this fails the creation of a room, and later leaves its last save in place.
    return (this.#refusal = this.#hasCacheHooks
      ? new QuorateError("ERR", `${cause}. Keep less there`)
      : new Obstacle(
          `${cause}. If it never changes, and onCreate makes it without random values, name its field in 'leaveOut'; else keep less there, or save less with onCacheRoom and onRestoreRoom`,
        ));
  }
}

exports.SizeGuard = SizeGuard;
exports.largestOf = largestOf;
