// Tells whether a room is still as it was at a save, at a small part of the cost of saving it again.
//
// Any code that holds a reference can change a room's objects, so watching the room's own code would not be enough.
// Instead, a scan lists every value that the save has read, and a later scan compares them with that list.
//
// Invariant: two scans match only if the two saves would have the same contents.
"use strict";

const { types } = require("node:util");
const { serialize } = require("node:v8");
const { ownKeys } = require("./kinds.cjs");
const { PrivateFields } = require("./private-fields.cjs");
const { hasIdentity, isRecord } = require("../reflect/values.cjs");
const { leftOutOf } = require("./writer.cjs");

/** Data below this depth is serialized, which copes with cycles. */
const DEPTH_MAX = 6;
/** A shorter list is always read. It may be sparse, and so have fewer values than its length. */
const LONG_LIST = 100_000;
/** Stands for an object in the result of `Kind.write`. */
const REFERENCE = Symbol("reference");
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

  /** Notes the contents of a value that V8 can serialize. @param {any} data */
  noteData(data, depth = 0) {
    if (typeof data !== "object" || data === null) {
      this.note(data);
    } else if (depth < DEPTH_MAX && Array.isArray(data)) {
      this.note(LIST);
      this.note(data.length);
      for (let at = 0; at < data.length && !this.hasChanged; at++) {
        // One index from a client can give an array billions of holes.
        if (data[at] === undefined && !(at in data)) return this.#noteBytes(serialize(data));
        this.noteData(data[at], depth + 1);
      }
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
  const privateFields = new PrivateFields(values);
  /** Takes the place of the writer in `Kind.write`. @type {any} */
  const writer = {
    host,
    put: (/** @type {unknown} */ value) => (hasIdentity(value) ? (baseline.note(value), REFERENCE) : value),
    putBytes: (/** @type {Uint8Array} */ bytes) => bytes,
    admits: (/** @type {number} */ count) => baseline.admits(count),
    refuse: () => void (baseline.hasChanged = true),
  };
  for (let at = 0; at < values.length && !baseline.hasChanged; at++) {
    const value = values[at];
    const info = classes.infoOf(value);
    const { kind } = info;
    baseline.note(info);
    baseline.note(Object.isExtensible(value));
    const data = kind.scan ? kind.scan(value, baseline, written) : kind.write?.(value, writer);
    if (data !== undefined) baseline.noteData(data);
    if (baseline.hasChanged) return;
    const isLeftOut = leftOutOf(host, value, info);
    for (const key of kind.keys?.(value, data) ?? ownKeys(value)) if (!isLeftOut(key)) scanField(baseline, value, key);
    if (info.privateFields.length + info.tables.length === 0) continue;
    for (const [name, field] of classes.hiddenFields(value, info, privateFields.read(at, info.privateFields))) {
      baseline.note(name);
      if (!isLeftOut(name)) baseline.note(field);
    }
  }
  baseline.hasChanged ||= constants.some(([value, key]) => classes.outside.isChangedConstant(value, key));
}

/** @param {Baseline} baseline @param {object} object @param {string | symbol} key */
function scanField(baseline, object, key) {
  const field = /** @type {PropertyDescriptor} */ (Object.getOwnPropertyDescriptor(object, key));
  baseline.note(key);
  if (field.writable && field.enumerable && field.configurable) baseline.note(field.value);
  else for (const part of [RECORD, ...Object.values(field)]) baseline.note(part);
}

module.exports = { Baseline, scanObjects };
