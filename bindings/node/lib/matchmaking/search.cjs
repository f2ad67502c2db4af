// The conditions and the order of one search for rooms. The addon judges what JSON and Rust's strings can express, and
// this file judges the rest.
//
// Invariant: the addon finds at least the rooms that RedisDriver would, so the rest only ever removes or reorders rows.
"use strict";

/** With the flag `u`, this matches a surrogate only if it is not half of a pair. Rust's strings cannot hold one. */
const LONE_SURROGATE = /[\ud800-\udfff]/u;

/** Returns whether the addon reads a value as it is. @param {unknown} value @returns {value is string} */
const isPlainText = (value) => typeof value === "string" && !LONE_SURROGATE.test(value);

/** The addon reads a lone surrogate in a field's name as U+FFFD, and cannot tell the two apart. @param {string} name */
const isPlainName = (name) => isPlainText(name) && !name.includes("\ufffd");

/** @param {unknown} value */
const isPlainValue = (value) =>
  value === null || typeof value === "boolean" || Number.isFinite(value) || isPlainText(value);

/** Returns whether a row can have a value. An object is equal only to itself. @param {unknown} value */
const canBeListed = (value) =>
  isPlainValue(value) || typeof value === "string" || value === undefined || value === Infinity;

/** Colyseus takes every direction but these three as descending. @param {unknown} direction */
const signOf = (direction) => (direction === 1 || direction === "asc" || direction === "ascending" ? 1 : -1);

/** Returns the object that has a field of a row, if any. @param {any} row @param {string} name @param {boolean} usesMetadata */
function holderOf(row, name, usesMetadata) {
  if (Object.hasOwn(row, name)) return row;
  return usesMetadata && Object.hasOwn(row.metadata ?? {}, name) ? row.metadata : undefined;
}

/** Returns whether a row fits conditions whose values are all plain. @param {any} row @param {object} conditions @param {boolean} usesMetadata */
const matchesPlainly = (row, conditions, usesMetadata) =>
  Object.entries(conditions).every(([name, value]) => holderOf(row, name, usesMetadata)?.[name] === value);

class Search {
  /**
   * @param {object} conditions
   * @param {object | undefined} sort
   * @param {boolean} usesMetadata whether a field that a row lacks is looked up in its metadata, as from Colyseus 0.17 on
   */
  constructor(conditions, sort, usesMetadata) {
    this.conditions = Object.entries(conditions);
    /** @type {Array<[string, number]>} */
    this.order = Object.entries(sort ?? {}).map(([name, direction]) => [name, signOf(direction)]);
    this.usesMetadata = usesMetadata;
    this.isImpossible = !this.conditions.every(([, value]) => canBeListed(value));
    const asked = this.conditions.filter(([name, value]) => isPlainName(name) && isPlainValue(value));
    const hasPlainOrder = this.order.every(([name]) => isPlainName(name));
    /** Whether the addon gets all conditions and the order. */
    this.isPlain = hasPlainOrder && asked.length === this.conditions.length;
    this.isById = asked.some(([name, value]) => name === "roomId" && typeof value === "string");
    /** The conditions and the order for the addon, as JSON. */
    this.words = [JSON.stringify(Object.fromEntries(asked)), JSON.stringify(hasPlainOrder ? this.order : [])];
  }

  /** @param {any} row @param {boolean} isMissingUndefined whether a field that the row lacks equals `undefined` */
  #matches(row, isMissingUndefined) {
    return this.conditions.every(([name, value]) => {
      const holder = holderOf(row, name, this.usesMetadata);
      return holder ? holder[name] === value : isMissingUndefined && value === undefined;
    });
  }

  /** @param {any} one @param {any} other */
  #compare(one, other) {
    for (const [name, sign] of this.order) {
      const [a, b] = [one, other].map((row) => holderOf(row, name, this.usesMetadata)?.[name]);
      if (a > b) return sign;
      if (a < b) return -sign;
    }
    return 0;
  }

  /**
   * Sorts the addon's rows as RedisDriver would. A missing value is neither above nor below any other, so the result
   * depends on the algorithm, which differs between versions of V8. Comparing an object could throw, so rows with one
   * keep the addon's order.
   *
   * @param {any[]} rows
   */
  #sortAgain(rows) {
    const hasObject = (/** @type {any} */ row) =>
      this.order.some(([name]) => holderOf(row, name, true)?.[name] instanceof Object);
    if (this.order.length === 0 || rows.length < 2 || rows.some(hasObject)) return rows;
    // `toSorted` has another algorithm than `sort`.
    return rows.sort((one, other) => this.#compare(one, other));
  }

  /** Returns whether the addon's first row for a plain search is the right one, although it has used the metadata. @param {any} row */
  confirms(row) {
    if (this.usesMetadata) return true;
    const isOwn = (/** @type {[string, unknown]} */ [name]) => Object.hasOwn(row, name);
    return this.conditions.every(isOwn) && this.order.every(isOwn);
  }

  /**
   * Applies to the addon's rows what it has not judged.
   *
   * @param {any[]} rows
   * @param {boolean} isMissingUndefined whether a field that a row lacks equals `undefined`, as up to Colyseus 0.16
   */
  finish(rows, isMissingUndefined) {
    if (this.isPlain && this.usesMetadata) return this.#sortAgain(rows);
    return rows.filter((row) => this.#matches(row, isMissingUndefined)).sort((one, other) => this.#compare(one, other));
  }
}

exports.Search = Search;
exports.isPlainText = isPlainText;
exports.matchesPlainly = matchesPlainly;
