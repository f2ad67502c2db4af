// Examines data that V8 serializes as it is, such as options or the result of `onCacheRoom`, for its size and for what
// V8 would not restore.
//
// V8 recurses, and writes more levels than it can read. But it writes an object only once, and then refers to it. So
// data of any depth is safe if it follows a list of its deep parts, the innermost first. A reader needs no support for that.
//
// Invariants: `bytes` is a lower bound. The walk is not recursive, and stops at the limit.
"use strict";

const { types } = require("node:util");
const { ARRAY_BYTES, bytesOf, bytesOfKey, keysUpTo } = require("./size.cjs");
const { hasIdentity } = require("../reflect/values.cjs");

/** How many levels lie between two entries of `deepParts`. V8 reads about 1,900 levels with the default stack. */
const LEVELS_MAX = 128;
const ORDINARY_LEVELS = 16;
/** What V8 writes around the fields of an object, less the bytes of a reference. */
const OBJECT_BYTES = 1;
/** The height of an object that leads into a cycle. Writing it first would not shorten the recursion. */
const CYCLIC = Infinity;
/** An array of this length is not searched for fields beside its elements. */
const LONG_ARRAY = 1_024;

/** @typedef {{ object: object, parts: object[], at: number, height: number }} Visit */

class ClonedData {
  bytes = 0;
  /** The most levels of objects within each other. */
  depth = 0;
  hasCycle = false;
  /** The objects that must be written first, in this order. @type {object[]} */
  deepParts = [];
  /** Each object whose prototype is data, with that prototype, which V8 drops. @type {Array<[object, object]>} */
  prototypes = [];
  /** How deeply V8 recurses for each object, once it has written `deepParts`. @type {Map<object, number>} */
  #heights = new Map();
  #bytesMax;

  constructor(bytesMax = Infinity) {
    this.#bytesMax = bytesMax;
  }

  get objects() {
    return this.#heights.size;
  }

  /** @param {unknown} value */
  add(value) {
    /** @type {Visit[]} */
    const stack = [];
    /** @type {Visit} */
    let visit = { object: stack, parts: [], at: 0, height: 0 };
    this.#count(value, visit.parts);
    while (this.bytes <= this.#bytesMax) {
      let height;
      if (visit.at < visit.parts.length) {
        const part = visit.parts[visit.at++];
        height = this.#heights.get(part);
        if (height === undefined) {
          this.#heights.set(part, CYCLIC);
          this.depth = Math.max(this.depth, stack.push(visit));
          visit = { object: part, parts: [], at: 0, height: 0 };
          this.#open(part, visit.parts);
          continue;
        }
        this.hasCycle ||= height === CYCLIC;
      } else {
        if (stack.length === 0) break;
        height = visit.height === LEVELS_MAX ? 0 : visit.height + 1;
        if (height === 0) this.deepParts.push(visit.object);
        this.#heights.set(visit.object, height);
        visit = /** @type {Visit} */ (stack.pop());
      }
      if (height > visit.height) visit.height = height;
    }
    return this;
  }

  /** Counts a value, and adds an object to `parts`. Returns whether the walk goes on. @param {unknown} value @param {object[]} parts */
  #count(value, parts) {
    if (typeof value === "object" && value !== null) parts.push(value);
    return (this.bytes += bytesOf(value)) <= this.#bytesMax;
  }

  /** @param {Iterable<unknown>} values @param {object[]} parts */
  #countAll(values, parts) {
    for (const value of values) if (!this.#count(value, parts)) return;
  }

  /** Counts what an object holds. @param {any} object @param {object[]} parts */
  #open(object, parts) {
    const prototype = Object.getPrototypeOf(object);
    if (prototype && prototype.constructor?.prototype !== prototype && isCloneable(prototype)) {
      this.prototypes.push([object, prototype]);
      parts.push(prototype);
    }
    if (Array.isArray(object)) {
      this.#openArray(object, parts);
    } else if (prototype === Object.prototype) {
      this.#openFields(object, parts);
    } else if (ArrayBuffer.isView(object) || types.isArrayBuffer(object)) {
      this.bytes += object.byteLength;
    } else if (types.isMap(object)) {
      this.#countAll(Map.prototype.keys.call(object), parts);
      this.#countAll(Map.prototype.values.call(object), parts);
    } else if (types.isSet(object)) {
      this.#countAll(Set.prototype.values.call(object), parts);
    } else if (types.isNativeError(object)) {
      this.#countAll([object.message, object.cause], parts);
    } else {
      this.#openFields(object, parts);
    }
  }

  /** @param {unknown[]} array @param {object[]} parts */
  #openArray(array, parts) {
    this.bytes += ARRAY_BYTES - bytesOf(array);
    if (array.length < LONG_ARRAY) return this.#countAll(Object.values(array), parts);
    for (let at = 0; at < array.length; at++) {
      if (array[at] === undefined && !(at in array)) return this.#countAll(Object.values(array).slice(at), parts);
      if (!this.#count(array[at], parts)) return;
    }
  }

  /** @param {any} object @param {object[]} parts */
  #openFields(object, parts) {
    this.bytes += OBJECT_BYTES;
    for (const key of keysUpTo(object, this.#bytesMax)) {
      this.bytes += bytesOfKey(key);
      if (!this.#count(object[key], parts)) return;
    }
  }
}

/** Returns whether V8 accepts all that a prototype leads to. It refuses one with methods. @param {object} prototype */
function isCloneable(prototype) {
  /** @type {Set<any>} */
  const found = new Set([prototype]);
  for (const value of found) {
    if (typeof value !== "object" || types.isProxy(value)) return false;
    if (ArrayBuffer.isView(value) || types.isDate(value)) continue;
    const isCollection = types.isMap(value) || types.isSet(value);
    if (!isCollection && Symbol.toStringTag in value) return false;
    for (const part of isCollection ? value : Object.values(value)) if (hasIdentity(part)) found.add(part);
  }
  return true;
}

/**
 * Subtracts the rough size of ordinary data from `bytes`, much faster than `ClonedData`. The result is negative if the
 * data is larger, is deep or cyclic, or has data as a prototype.
 *
 * @param {any} value
 * @param {number} bytes
 * @returns {number}
 */
function bytesLeftAfter(value, bytes, levels = ORDINARY_LEVELS) {
  if (typeof value !== "object" || value === null) return bytes - (typeof value === "string" ? value.length + 2 : 2);
  if (levels === 0) return -1;
  const prototype = Object.getPrototypeOf(value);
  const isPlain = prototype === Object.prototype || prototype === Array.prototype || prototype === null;
  if (!isPlain && prototype.constructor?.prototype !== prototype) return -1;
  bytes -= 2;
  if (Array.isArray(value)) {
    if (value.length > bytes) return -1;
    for (const part of Object.values(value)) if ((bytes = bytesLeftAfter(part, bytes, levels - 1)) < 0) break;
  } else if (!isPlain && (ArrayBuffer.isView(value) || types.isArrayBuffer(value))) {
    bytes -= value.byteLength;
  } else if (!isPlain && (types.isMap(value) || types.isSet(value))) {
    for (const part of value) if ((bytes = bytesLeftAfter(part, bytes, levels - 1)) < 0) break;
  } else if (!isPlain && types.isNativeError(value)) {
    return -1;
  } else {
    for (const key in value) if ((bytes = bytesLeftAfter(value[key], bytes - key.length, levels - 1)) < 0) break;
  }
  return bytes;
}

exports.ClonedData = ClonedData;
exports.bytesLeftAfter = bytesLeftAfter;
