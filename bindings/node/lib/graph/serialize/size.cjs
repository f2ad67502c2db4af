// Measures an object graph without copying it, and tells which fields make it large.
//
// Invariants: the result is a lower bound of what `writer.cjs` would write, so no room that fits is refused. The walk
// is not recursive, and stops at the limit.
"use strict";

const { types } = require("node:util");
const { partsOf } = require("./compare.cjs");
const { OBJECT, isPooled, sizeOfMap } = require("./kinds.cjs");
const { OBJECTS_MAX, ROW_BYTES, leftOutOf } = require("./writer.cjs");

/** What V8 writes around the elements of an array. */
const ARRAY_BYTES = 5;
/** An array with this many more holes than elements is read by its keys. */
const HOLES_MAX = 1_024;
/** Objects share their field names. Those count only in objects with more fields than this, or if they are longer. */
const NAMES_MIN = 64;
/** Listing the keys of an object with more than this many takes milliseconds. */
const WIDE_KEYS = 10_000;
/** The steps of `partsOf` that a save does not have in that form. */
const DERIVED = [".toString()", ".progress"];

/** @typedef {{ name: string, bytes: number, objects: number, isRoot?: boolean }} Field */

/** Returns the fewest bytes that V8 writes for a primitive, or for a reference to an object. @param {unknown} value */
function bytesOf(value) {
  if (typeof value === "string") return value.length + 2;
  if (typeof value !== "number") return typeof value === "object" && value ? 2 : 1;
  if ((value | 0) !== value) return 9;
  return value < 64 ? 2 : value < 8_192 ? 3 : 4;
}

/** Like `bytesOf` for a key. V8 may write one that is an index as a number. @param {string} key */
const bytesOfKey = (key) => (key.length > 10 || key.charCodeAt(0) > 0x39 ? key.length + 2 : 2);

/** The keys that each wide object had when it was last listed. @type {WeakMap<object, string[]>} */
const knownKeys = new WeakMap();

/**
 * Returns the keys of an object, or only some if those alone exceed `bytesMax`. JavaScript can only list all keys at
 * once, so this looks for those of an earlier listing first.
 *
 * @param {object} object
 * @param {number} bytesMax
 * @returns {string[]}
 */
function keysUpTo(object, bytesMax) {
  const known = knownKeys.get(object);
  if (known && bytesMax < 4 * known.length) {
    const present = [];
    let bytes = 0;
    for (const key of known) {
      if (!Object.hasOwn(object, key)) continue;
      present.push(key);
      if ((bytes += bytesOfKey(key) + 1) > bytesMax) return present;
    }
  }
  const keys = Object.keys(object);
  if (keys.length > WIDE_KEYS) knownKeys.set(object, keys);
  else if (known) knownKeys.delete(object);
  return keys;
}

class GraphSize {
  bytes = 0;
  /** The roots and their fields. An object counts for the field that is nearest to it. @type {Field[]} */
  fields = [];
  /** The objects in the order of their discovery. @type {Map<any, Field>} */
  #found = new Map();
  /** @type {Set<string>} */
  #names = new Set();
  /** @type {any} */
  #holder;
  /** @type {Field} */
  #field = { name: "", bytes: 0, objects: 0 };
  /** @type {import("./writer.cjs").Writer} */
  #writer;
  /** @type {number} */
  #bytesMax;

  /** @param {import("./writer.cjs").Writer} writer one that has begun to write @param {number} bytesMax */
  constructor(writer, bytesMax) {
    this.#writer = writer;
    this.#bytesMax = bytesMax;
    for (const [name, value] of writer.roots)
      this.#add(value, name, this.#newField(writer.host.titleOf?.(value) ?? name, true));
    for ([this.#holder, this.#field] of this.#found) {
      if (this.isTooLarge) break;
      try {
        this.#open(this.#holder);
      } catch {
        // The writer meets the same error, and reports it.
      }
    }
  }

  get hasTooManyObjects() {
    return this.#found.size > OBJECTS_MAX;
  }

  /** @returns {boolean} */
  get isTooLarge() {
    return this.bytes > this.#bytesMax || this.hasTooManyObjects;
  }

  /** @param {string} name */
  #newField(name, isRoot = false) {
    const field = { name, bytes: 0, objects: 0, isRoot };
    this.fields.push(field);
    return field;
  }

  /** @param {number} bytes */
  #count(bytes, field = this.#field) {
    field.bytes += bytes;
    this.bytes += bytes;
  }

  /** Counts a part of the current object, and returns whether the walk goes on. @param {any} value @param {unknown} key */
  #add(value, key, field = this.#field) {
    this.#count(bytesOf(value), field);
    const isObject = typeof value === "object" ? value !== null : typeof value === "function";
    if (isObject && !this.#found.has(value) && this.#writer.needsRow(value, key, this.#holder)) {
      this.#found.set(value, field);
      field.objects++;
      this.#count(ROW_BYTES, field);
    }
    return !this.isTooLarge;
  }

  /** @param {any} value */
  #open(value) {
    const { classes, host } = this.#writer;
    const info = classes.infoOf(value);
    const { kind } = info;
    if (info.isOpaque || (!kind.Base && types.isProxy(value))) return;
    if (kind === OBJECT && info.privates.length + info.tables.length === 0)
      return this.#openFields(value, leftOutOf(host, value, info));
    if (kind.name === "array") return this.#openArray(value);
    if (kind.name === "memory") return this.#count(value.byteLength);
    if (kind.name === "bytes") return isPooled(value) ? this.#count(value.length) : this.#add(value.buffer, "buffer");
    if (kind.name === "room" && value !== host.self) return;
    if (kind.name === "map") this.#count(sizeOfMap.call(value) * ARRAY_BYTES);
    if (kind.elements) {
      for (const list of kind.elements(value)) for (const element of list) if (!this.#add(element, 0)) return;
      return;
    }
    const { name, isRoot } = this.#field;
    for (const [step, part] of partsOf(classes, { host }, value))
      if (!DERIVED.includes(step))
        this.#add(part, step.slice(1), isRoot && step ? this.#newField(name + step.slice(0, 41)) : this.#field);
  }

  /** @param {any[]} array */
  #openArray(array) {
    for (let at = 0, holes = 0; at < array.length; at++) {
      const element = array[at];
      if (element !== undefined || at in array) {
        if (!this.#add(element, at)) return;
      } else if (2 * ++holes > at + HOLES_MAX) {
        return this.#openFields(array, (key) => Number(key) < at);
      }
    }
  }

  /** @param {object} object @param {(key: string) => boolean} isLeftOut */
  #openFields(object, isLeftOut) {
    const keys = keysUpTo(object, this.#bytesMax);
    for (const key of keys) {
      if (isLeftOut(key)) continue;
      if (Math.max(keys.length, key.length) > NAMES_MIN && this.#names.size < this.#names.add(key).size)
        this.#count(bytesOf(key));
      if (!this.#add(Object.getOwnPropertyDescriptor(object, key)?.value, key)) return;
    }
  }
}

exports.ARRAY_BYTES = ARRAY_BYTES;
exports.GraphSize = GraphSize;
exports.bytesOf = bytesOf;
exports.bytesOfKey = bytesOfKey;
exports.keysUpTo = keysUpTo;
