// Makes the data that an odd client sends, from a seed, and describes any data without the code under test.
"use strict";

const { types } = require("node:util");

const KEYS = [
  ...["__proto__", "__proto__", "__proto__", "constructor", "toString", "valueOf", "hasOwnProperty", "prototype"],
  ...["length", "then", "toJSON", "$$", "child", "sessionId", "0", "-1", "4294967294", "", "a of b", "\0", "#x", "é😀"],
];
const JSON_LEAVES = [null, true, 0, -1, 0.5, 2 ** 53, "", "\ud83d", "\0", "€".repeat(300), ...KEYS];
/** What MessagePack has beyond JSON, and arrays that look like the references of a save. */
const OTHER_LEAVES = [
  ...[undefined, NaN, -0, Infinity, 2n ** 63n].map((value) => () => value),
  () => new Date(NaN),
  () => Buffer.from("bytes"),
  () => new Float32Array([0.5]),
  () => /a/g,
  () => [0],
  () => ["program", "Game"],
  () => "x".repeat(300_000),
];

class OddData {
  constructor(seed) {
    this.state = Math.imul(seed, 0x9e3779b1);
  }

  below(count) {
    this.state = (Math.imul(this.state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((this.state / 2 ** 32) * count);
  }

  oneOf(list) {
    return list[this.below(list.length)];
  }

  key() {
    return this.oneOf(KEYS);
  }

  #tree(isJson, levels) {
    const parts = () => Array.from({ length: this.below(4) }, () => this.#tree(isJson, levels - 1));
    const entries = () => parts().map((part) => [this.key(), part]);
    const leaf = () => (isJson || this.below(2) ? this.oneOf(JSON_LEAVES) : this.oneOf(OTHER_LEAVES)());
    if (levels === 0) return leaf();
    const others = isJson ? [] : [() => new Map(entries()), () => new Set(parts())];
    return this.oneOf([leaf, parts, () => Object.fromEntries(entries()), ...others])();
  }

  #nest(value, levels) {
    const key = this.key();
    const isList = this.below(3) === 0;
    for (let level = 0; level < levels; level++) value = isList ? [value] : { [key]: value };
    return value;
  }

  /** Returns what JSON carries, sometimes within `levels` further objects. */
  json(levels) {
    return this.#nest(this.#tree(true, 3), this.below(4) === 0 ? levels : 1);
  }

  message() {
    return this.#nest(this.#tree(false, 3), this.below(12) === 0 ? this.oneOf([128, 129, 2_500, 5_000]) : 0);
  }
}

/** Lists each object that a value leads to, with its prototype, its fields in order, and which objects are the same. */
function describe(root) {
  const numbers = new Map();
  const show = (value) => {
    if (value === Object.prototype || typeof value === "function") return `built-in ${value.name}`;
    if (typeof value !== "object" || !value) return `${typeof value} ${Object.is(value, -0) ? "-0" : value}`;
    if (!numbers.has(value)) numbers.set(value, numbers.size);
    return `#${numbers.get(value)}`;
  };
  const lines = [show(root)];
  for (const value of numbers.keys()) {
    const prototype = Object.getPrototypeOf(value);
    const isOfClass = prototype?.constructor?.prototype === prototype;
    const parts = [Array.isArray(value), isOfClass ? prototype.constructor.name : show(prototype)];
    if (types.isMap(value) || types.isSet(value)) parts.push(...[...value.entries()].flat().map(show));
    if (types.isDate(value) || types.isRegExp(value)) parts.push(String(value));
    for (const key of Reflect.ownKeys(value)) parts.push(key, show(value[key]));
    lines.push(parts.join(" "));
  }
  return lines;
}

module.exports = { OddData, describe };
