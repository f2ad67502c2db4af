// Tells whether a room is still as it was at a save, at a small part of the cost of saving it again.
//
// Any code that holds a reference can change a room's objects, so watching the room's own code would not be enough.
// Instead, a scan lists every value that the save has read, and a later scan compares them with that list.
//
// The price is that list in memory, and a pass over it every `saveEveryMs`. Because no hook sees a change, a save also
// reads the whole room, although only its difference from the last save is replicated.
//
// Invariant: two scans match only if the two saves would have the same contents.
"use strict";

const { types } = require("node:util");
const { serialize } = require("node:v8");
const { inspectAll } = require("./functions.cjs");
const { isDense, ownKeys } = require("./kinds.cjs");
const { PrivateFields } = require("./private-fields.cjs");
const { Run, nextModelAfter } = require("./runs.cjs");
const { hasIdentity, isRecord } = require("../reflect/values.cjs");
const { leftOutOf } = require("./writer.cjs");

/** Data below this depth is serialized, which copes with cycles. */
const DEPTH_MAX = 6;
/** A shorter list is always read. It may be sparse, and so have fewer values than its length. */
const LONG_LIST = 100_000;
/** Closures are inspected this many objects ahead. A scan ends at the first change, so more would often be wasted. */
const LOOK_AHEAD = 32;
/** Stands for an object in the result of `Kind.write`. */
const REFERENCE = Symbol("reference");
/** Stands for a list in that result. @type {unknown[]} */
const NOTED = [];
const LIST = Symbol("list");
const RECORD = Symbol("record");

/** The values of one scan. The first scan records them, and each later one compares. */
class Baseline {
  hasChanged = false;
  /** @type {unknown[]} */
  #values = [];
  /** The position of the comparison, or -1 during the first scan. */
  #at = -1;

  /** @param {(baseline: Baseline) => void} scan calls `note` and `noteData` */
  constructor(scan) {
    scan(this);
    // Drop the array's spare capacity, because it is kept for as long as the room waits.
    this.#values = this.#values.slice();
  }

  /**
   * Returns whether `scan` notes the same values as the first scan. Once it has not, the result stays false.
   *
   * @param {(baseline: Baseline) => void} scan
   */
  matches(scan) {
    this.#at = 0;
    scan(this);
    this.hasChanged ||= this.#at !== this.#values.length;
    return !this.hasChanged;
  }

  /** Returns whether a list of this length may be unchanged, so that it is worth reading. @param {number} count */
  admits(count) {
    if (this.#at >= 0 && count > Math.max(this.#values.length, LONG_LIST)) this.hasChanged = true;
    return !this.hasChanged;
  }

  /** Notes a primitive, or the identity of an object. @param {unknown} value */
  note(value) {
    if (this.#at < 0) this.#values.push(value);
    else if (!Object.is(this.#values[this.#at++], value)) this.hasChanged = true;
  }

  /** @param {unknown[]} list */
  noteEach(list) {
    this.note(list.length);
    for (let at = 0; at < list.length; at++) this.note(list[at]);
  }

  /** Notes the objects that a run has just read. @param {Run} run @param {number} count */
  noteCells({ numbers, others, width }, count) {
    this.note(Run);
    this.note(count);
    for (let first = 0; first < count * width; first += width) {
      for (let cell = first + 1; cell < first + width; cell++) {
        if (Number.isNaN(numbers[cell])) this.note(others[cell]);
        else this.note(numbers[cell]);
      }
    }
  }

  /** Notes the contents of a value that V8 can serialize. @param {any} data */
  noteData(data, depth = 0) {
    if (typeof data !== "object" || data === null) {
      this.note(data);
    } else if (depth < DEPTH_MAX && Array.isArray(data) && isDense(data)) {
      this.note(LIST);
      this.note(data.length);
      for (let at = 0; at < data.length && !this.hasChanged; at++) this.noteData(data[at], depth + 1);
    } else if (depth < DEPTH_MAX && isRecord(data)) {
      const keys = Object.keys(data);
      this.note(RECORD);
      this.note(keys.length);
      for (const key of keys) {
        this.note(key);
        this.noteData(data[key], depth + 1);
      }
    } else if (types.isDate(data)) {
      this.note(Date);
      this.note(data.getTime());
    } else {
      this.#noteBytes(types.isUint8Array(data) ? data : serialize(data));
    }
  }

  /** @param {Uint8Array} bytes */
  #noteBytes(bytes) {
    if (this.#at < 0) return void this.#values.push(new Uint8Array(bytes));
    const known = this.#values[this.#at++];
    if (!types.isUint8Array(known) || Buffer.compare(known, bytes) !== 0) this.hasChanged = true;
  }
}

/**
 * What a scan needs to know of a finished `Writer`.
 *
 * @typedef {Pick<import("./writer.cjs").Writer, "classes" | "host" | "values" | "constants">} Written
 */

/**
 * Notes all that a writer has read of its objects. It follows no references: a new object can only be reached through a
 * change to a known one, or to the roots, which the caller notes.
 *
 * @param {Baseline} baseline
 * @param {Written} written
 */
function scanObjects(baseline, written) {
  const { classes, host, values, constants } = written;
  /** @type {PrivateFields | undefined} */
  let privateFields;
  /** Takes the place of the writer in `Kind.write`. @type {any} */
  const writer = {
    host,
    put: (/** @type {unknown} */ value) => (hasIdentity(value) ? (baseline.note(value), REFERENCE) : value),
    putEach: (/** @type {unknown[]} */ list) => (baseline.noteEach(list), NOTED),
    putBytes: (/** @type {Uint8Array} */ bytes) => bytes,
    admits: (/** @type {number} */ count) => baseline.admits(count),
    refuse: () => void (baseline.hasChanged = true),
  };
  for (let at = 0, inspected = 0, nextModel = 0; at < values.length && !baseline.hasChanged; at++) {
    const value = values[at];
    if (typeof value === "function" && at >= inspected)
      inspectAll(values.slice(at, (inspected = at + LOOK_AHEAD)), classes);
    const info = classes.infoOf(value);
    const { kind } = info;
    baseline.note(info);
    baseline.note(Object.isExtensible(value));
    const data = kind.scan ? kind.scan(value, baseline, written) : kind.write?.(value, writer);
    if (data !== undefined) baseline.noteData(data);
    if (baseline.hasChanged) return;
    const isLeftOut = leftOutOf(host, value, info);
    const fields = [];
    let isModel = at >= nextModel && value !== host.self;
    for (const key of kind.keys?.(value, data) ?? ownKeys(value)) {
      if (isLeftOut(key)) continue;
      if (scanField(baseline, value, key) && typeof key === "string") fields.push(key);
      else isModel = false;
    }
    const run = isModel && Run.from(values, at, info, fields);
    if (run) {
      const end = scanRun(baseline, run, written, at + 1);
      nextModel = nextModelAfter(at + 1, end);
      at = end - 1;
    }
    if (info.privateFields.length + info.tables.length === 0) continue;
    privateFields ??= new PrivateFields(values);
    for (const [name, field] of classes.hiddenFields(value, info, privateFields.read(at, info.privateFields))) {
      baseline.note(name);
      if (!isLeftOut(name)) baseline.note(field);
    }
  }
  baseline.hasChanged ||= constants.some(([value, key]) => classes.outside.isChangedConstant(value, key));
}

/** Returns the index after the run. @param {Baseline} baseline @param {Run} run @param {Written} written @param {number} at */
function scanRun(baseline, run, { values, host }, at) {
  for (let count; !baseline.hasChanged && (count = run.read(values, at, host)) > 0; at += count)
    baseline.noteCells(run, count);
  return at;
}

/** Returns whether the field is an ordinary one. @param {Baseline} baseline @param {object} object @param {string | symbol} key */
function scanField(baseline, object, key) {
  const field = /** @type {PropertyDescriptor} */ (Object.getOwnPropertyDescriptor(object, key));
  const isOrdinary = field.writable && field.enumerable && field.configurable;
  baseline.note(key);
  if (isOrdinary) baseline.note(field.value);
  else for (const part of [RECORD, ...Object.values(field)]) baseline.note(part);
  return isOrdinary;
}

exports.Baseline = Baseline;
exports.scanObjects = scanObjects;
