// Serializes the game's ordinary data as V8 does, shared objects and cycles included. The same pass notices what
// `cloned-data.cjs` would have to look for beforehand, and gives up there.
//
// Invariant: V8 reads each result, and gets what it would get from its own bytes.
"use strict";

const { types } = require("node:util");
const { deserialize, serialize } = require("node:v8");
const { isBareArray } = require("../../internals/node/hidden-classes.cjs");
const { Encoder, canEncode } = require("../../internals/node/v8-format.cjs");
const { isNative, textOf } = require("../reflect/source.cjs");
const { isRawJson } = require("../reflect/values.cjs");

/** Data of this depth is read without doubt. Deeper data is better cut into parts, unless a cycle prevents that. */
const SAFE_DEPTH = 500;
/** V8 reads about 1,900 levels with the default stack. */
const DEPTH_MAX = 1_400;
/** The next owner may have less of its stack left. */
const MARGIN_LEVELS = 100;

/** @type {boolean | undefined} */
let isDeepReadable;

/** Returns whether V8 reads `DEPTH_MAX` levels of each kind of container. */
function readsDeepData() {
  /** @type {Array<(inner: unknown) => unknown>} */
  const wrappers = [
    (inner) => ({ inner }),
    (inner) => [inner],
    (inner) => new Map([[0, inner]]),
    (inner) => new Set([inner]),
  ];
  try {
    for (const wrap of wrappers) deserialize(serialize(new Array(DEPTH_MAX + MARGIN_LEVELS).fill(0).reduce(wrap)));
    return true;
  } catch {
    return false;
  }
}

/** @type {WeakMap<object, boolean>} */
const areOrdinary = new WeakMap();

/** Returns whether a prototype is that of a class whose instances have nothing but fields. @param {any} prototype @returns {boolean} */
function isOrdinary(prototype) {
  if (prototype === Object.prototype) return true;
  if (prototype === null) return false;
  if (!areOrdinary.has(prototype)) {
    const Class = prototype.constructor;
    const isClass = typeof Class === "function" && Class.prototype === prototype && !isNative(textOf(Class));
    areOrdinary.set(
      prototype,
      isClass && !(Symbol.toStringTag in prototype) && isOrdinary(Object.getPrototypeOf(prototype)),
    );
  }
  return Boolean(areOrdinary.get(prototype));
}

/** `Encoder.array` notices holes, so an equal count rules out fields beside the elements. @param {unknown[]} array */
const isPlainArray = (array) =>
  isBareArray(array) ||
  (Object.getPrototypeOf(array) === Array.prototype && Object.values(array).length === array.length);

class Cloner extends Encoder {
  /** Keeps this class's optimized code alive between saves, as `keep-warm.cjs` explains. */
  static idle = new Cloner(undefined, 0);

  /** The objects that are being written, by their depth. Its length is the greatest so far. @type {object[]} */
  path = [];
  hasDeepCycle = false;
  /** V8's number for each object. @type {Map<object, number>} */
  #ids = new Map();
  #tree;
  #isInTree = false;

  /** @param {unknown} tree @param {number} bytesMax */
  constructor(tree, bytesMax) {
    super(bytesMax);
    this.#tree = tree;
  }

  /** @param {any} object @param {number} depth */
  object(object, depth) {
    if ((this.#isInTree ||= object === this.#tree)) return super.object(object, depth);
    const id = this.#ids.get(object);
    if (id !== undefined) {
      if (depth > SAFE_DEPTH) this.hasDeepCycle ||= this.path.lastIndexOf(object, depth - 1) >= 0;
      return this.earlierObject(id);
    }
    this.#ids.set(object, this.#ids.size);
    this.path[depth] = object;
    if (depth > DEPTH_MAX || types.isProxy(object)) return this.giveUp();
    if (Array.isArray(object))
      return this.admits(object.length) && isPlainArray(object)
        ? this.array(object, object.length, depth)
        : this.giveUp();
    const prototype = Object.getPrototypeOf(object);
    const isRecord = prototype === null ? !(Symbol.toStringTag in object || isRawJson(object)) : isOrdinary(prototype);
    return isRecord ? this.record(object, depth) : this.builtIn(object, depth);
  }
}

/**
 * Returns the serialized form of `{ ...record, state }` in pieces, which must be copied at once. Returns undefined if
 * the data is too large, too deep or unusual.
 *
 * @param {{ state?: unknown, [name: string]: unknown }} record `state` must be a tree of arrays that nothing else holds
 * @param {number} bytesMax
 */
function cloneToPieces({ state, ...others }, bytesMax) {
  if (!canEncode()) return undefined;
  const cloner = new Cloner(state, bytesMax);
  try {
    // The tree comes last, so that its arrays need no numbers.
    const pieces = cloner.finish(state === undefined ? others : { ...others, state });
    if (cloner.path.length <= SAFE_DEPTH) return pieces;
    return cloner.hasDeepCycle && (isDeepReadable ??= readsDeepData()) ? pieces : undefined;
  } catch (error) {
    if (error instanceof RangeError) return undefined;
    throw error;
  }
}

module.exports = { cloneToPieces };
