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
  /** Missing for a set or a dense array, whose keys are its positions. @type {any[] | undefined} */
  #keys;
  /** @type {Buffer | undefined} */
  #bytes;
  #read;
  #isPlain = false;

  /** @param {any} object @param {(object: any) => Entries} [read] lists more than its ordinary entries */
  constructor(object, read) {
    this.object = object;
    this.#read = read;
    this.renew();
  }

  /** Copies what the object holds now. */
  renew() {
    const { object } = this;
    if (isBinary(object)) return void (this.#bytes = Buffer.from(bytesOf(object)));
    const isGetter = (/** @type {string} */ key) => Object.getOwnPropertyDescriptor(object, key)?.get;
    this.#isPlain = !this.#read && !isCollection(object) && !Object.keys(object).some(isGetter);
    const [keys, values] = this.#list();
    [this.#keys, this.values] = [keys, Array.from(values)];
  }

  /** Returns the object's keys and values, in the quickest way for its type. @returns {[any[] | undefined, any[]]} */
  #list() {
    const { object } = this;
    if (this.#isPlain) return [Object.keys(object), Object.values(object)];
    if (!this.#read) {
      // The length of a sparse array says nothing about its size.
      if (Array.isArray(object) && object.length >>> 1 in object) return [undefined, object];
      if (types.isSet(object)) return [undefined, [...Set.prototype.values.call(object)]];
      if (types.isMap(object)) return [[...Map.prototype.keys.call(object)], [...Map.prototype.values.call(object)]];
    }
    const entries = (this.#read ?? entriesOf)(object);
    return [entries.map(([key]) => key), entries.map(([, value]) => value)];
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
    if (this.#bytes) return bytesOf(this.object).equals(this.#bytes);
    const [keys, values] = this.#list();
    return isSameList(values, this.values) && isSameList(keys ?? [], this.#keys ?? []);
  }

  /** Returns how the object differs now. Binary data counts as one number. */
  changes() {
    if (this.isCurrent) return [];
    if (this.#bytes) return [{ key: 0, before: 0, after: 1 }];
    const [keys, values] = this.#list();
    /** @type {[Entries, Entries]} */
    const [first, now] = [[], []];
    // Most entries of a large collection are still in their places.
    for (let at = 0; at < Math.max(values.length, this.values.length); at++) {
      const key = keys ? keys[at] : at;
      const isInBoth = at < values.length && at < this.values.length;
      if (isInBoth && Object.is(values[at], this.values[at]) && Object.is(key, this.keyAt(at))) continue;
      if (at < this.values.length) first.push([this.keyAt(at), this.values[at]]);
      if (at < values.length) now.push([key, values[at]]);
    }
    return changesBetween(first, now);
  }
}

exports.ShallowCopy = ShallowCopy;
exports.changesBetween = changesBetween;
exports.isBinary = isBinary;
