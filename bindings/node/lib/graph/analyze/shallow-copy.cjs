// Remembers what one object holds, so that a change can be found quickly and without running a getter.
"use strict";

const { types } = require("node:util");
const { entriesOf, isCollection } = require("../reflect/values.cjs");

/** @typedef {Array<[any, any]>} Entries */

/** @param {ArrayBufferView | ArrayBufferLike} data */
const bytesOf = (data) =>
  ArrayBuffer.isView(data) ? Buffer.from(data.buffer, data.byteOffset, data.byteLength) : Buffer.from(data);

/** @param {object} object */
const isBinary = (object) => ArrayBuffer.isView(object) || types.isAnyArrayBuffer(object);

/**
 * Returns the entries of `now` that were added or changed since `first`, and those that were removed.
 *
 * @param {Entries} first
 * @param {Entries} now
 * @returns {Array<{ key: any, before: any, after: any }>}
 */
function changesBetween(first, now) {
  const isSame = (/** @type {[any, any]} */ [key, value], /** @type {number} */ at) =>
    Object.is(key, first[at][0]) && Object.is(value, first[at][1]);
  if (first.length === now.length && now.every(isSame)) return [];
  const [old, keys] = [new Map(first), new Set(now.map(([key]) => key))];
  const changed = now.filter(([key, value]) => !old.has(key) || !Object.is(old.get(key), value));
  const removed = first.filter(([key]) => !keys.has(key)).map(([key]) => [key, undefined]);
  return [...changed, ...removed].map(([key, after]) => ({ key, before: old.get(key), after }));
}

/** @param {unknown[]} list @param {unknown[]} other */
function isSameList(list, other) {
  if (list.length !== other.length) return false;
  for (let at = 0; at < list.length; at++) if (!Object.is(list[at], other[at])) return false;
  return true;
}

class ShallowCopy {
  /** @type {any[]} */
  values = [];
  /** Missing for a dense array, whose keys are its indexes. @type {any[] | undefined} */
  #keys;
  /** @type {Buffer | undefined} */
  #bytes;
  #read;
  #isPlain = false;

  /** @param {any} object @param {(object: any) => Entries} [read] lists more than its ordinary entries */
  constructor(object, read) {
    this.object = object;
    this.#read = read ?? entriesOf;
    this.#take();
  }

  #take() {
    const { object } = this;
    if (isBinary(object)) return void (this.#bytes = Buffer.from(bytesOf(object)));
    // The length of a sparse array says nothing about its size.
    if (Array.isArray(object) && object.length >>> 1 in object) return void (this.values = Array.from(object));
    const entries = this.#read(object);
    [this.#keys, this.values] = [entries.map(([key]) => key), entries.map(([, value]) => value)];
    const isGetter = (/** @type {[any, any]} */ [key, value]) =>
      value === undefined && Object.getOwnPropertyDescriptor(object, key)?.get;
    this.#isPlain = this.#read === entriesOf && !isCollection(object) && !entries.some(isGetter);
  }

  /** @param {number} index one of `values` */
  keyAt(index) {
    return this.#keys ? this.#keys[index] : index;
  }

  /** Changes one field in the copy. @param {unknown} key @param {unknown} value */
  set(key, value) {
    this.values[Number(this.#keys?.indexOf(key))] = value;
  }

  get isCurrent() {
    const { object, values } = this;
    const keys = this.#keys;
    if (this.#bytes) return bytesOf(object).equals(this.#bytes);
    if (!keys) return isSameList(object, values);
    if (this.#isPlain) return isSameList(Object.keys(object), keys) && isSameList(Object.values(object), values);
    if (types.isMap(object) && isSameList([...Map.prototype.keys.call(object)], keys))
      return isSameList([...Map.prototype.values.call(object)], values);
    return this.changes().length === 0;
  }

  /** Returns how the object differs now. Binary data counts as one number. */
  changes() {
    if (this.#bytes) return [{ key: 0, before: 0, after: 1 }];
    const first = this.values.map((value, at) => /** @type {[any, any]} */ ([this.keyAt(at), value]));
    return changesBetween(first, this.#read(this.object));
  }
}

module.exports = { ShallowCopy, changesBetween, isBinary };
