// Compares V8's hidden classes, which describe an object's prototype, its named properties and their attributes. That
// takes about a tenth of the time of listing the properties of a schema object.
//
// JavaScript reaches them only through V8's intrinsics, whose syntax is allowed just while this file compiles its two
// functions. On any runtime that was not tested, nothing matches, and the callers list the properties.
//
// A save needs this because only hidden classes and the slow listing reveal a field that `Object.defineProperty` has
// added or changed. The price is three undocumented intrinsics, and the flag `--allow-natives-syntax` while they
// compile. They are used only on the main thread of tested versions of Node.js. Elsewhere, a large save takes up to
// twice as long.
//
// Invariant: a match is proof. A mismatch proves nothing, because equal objects can have different hidden classes.
"use strict";

const { types } = require("node:util");
const v8 = require("node:v8");
const { runInThisContext } = require("node:vm");
const { maySetFlags } = require("./v8-flags.cjs");

/** Objects in dictionary mode share one hidden class, whatever their properties are. */
const SOURCE = `({
  isDescribed: (object) => %HasFastProperties(object) && !%HasDictionaryElements(object),
  areSame: (left, right) => %HaveSameMap(left, right),
})`;

/** @typedef {{ isDescribed: (object: object) => boolean, areSame: (left: object, right: object) => boolean }} Intrinsics */

/** @type {Intrinsics} */
const NONE = { isDescribed: () => false, areSame: () => false };
/** @type {Intrinsics | undefined} */
let intrinsics;

/**
 * Repeats a call that V8 could not compile. It compiles a function at its first call, and again after long disuse.
 *
 * @param {any} error that of the first attempt
 * @param {Function} call
 * @param {unknown[]} args
 */
function retryWithSyntax(error, call, ...args) {
  if (error?.name !== "SyntaxError") throw error;
  v8.setFlagsFromString("--allow-natives-syntax");
  try {
    return call(...args);
  } finally {
    v8.setFlagsFromString("--no-allow-natives-syntax");
  }
}

/** @returns {Intrinsics} */
function compile() {
  try {
    return runInThisContext(SOURCE);
  } catch (error) {
    return retryWithSyntax(error, runInThisContext, SOURCE);
  }
}

/** Returns the intrinsics if they work as expected. */
function load() {
  if (!maySetFlags()) return NONE;
  try {
    intrinsics = compile();
    const [first, same, hidden, locked] = [1, 2, 3, 4].map((field) => ({ field }));
    Object.defineProperty(hidden, "field", { enumerable: false });
    Object.preventExtensions(locked);
    const tellsApart = areSame(first, same) && !areSame(first, hidden) && !areSame(first, locked);
    return tellsApart && isDescribed(first) && !isDescribed(Object.create(null)) ? intrinsics : NONE;
  } catch {
    return NONE;
  }
}

/** @param {object} object @returns {boolean} */
function isDescribed(object) {
  // The intrinsics accept neither a proxy nor an object of WebAssembly, which is never extensible.
  if (types.isProxy(object) || !Object.isExtensible(object)) return false;
  intrinsics ??= load();
  try {
    return intrinsics.isDescribed(object);
  } catch (error) {
    return retryWithSyntax(error, intrinsics.isDescribed, object);
  }
}

/** @param {object} left @param {unknown} right @returns {boolean} */
function areSame(left, right) {
  if (typeof right !== "object" || right === null) return false;
  intrinsics ??= load();
  try {
    return intrinsics.areSame(left, right);
  } catch (error) {
    return retryWithSyntax(error, intrinsics.areSame, left, right);
  }
}

/** An object that others are compared with. It must not change while it is in use. */
class Model {
  #object;
  #keyCount;

  /** @param {object} object @param {number} keyCount */
  constructor(object, keyCount) {
    this.#object = object;
    this.#keyCount = keyCount;
  }

  /** Returns undefined unless the object is extensible, and its hidden class describes all its properties. @param {object} object */
  static of(object) {
    if (!isDescribed(object)) return undefined;
    const keys = Object.keys(object);
    // Indexes come first among the keys, and are no part of a hidden class.
    return /^\d/.test(keys[0] ?? "") ? undefined : new Model(object, keys.length);
  }

  /** Returns whether a value is sure to have the same prototype, keys, attributes and extensibility. @param {any} value */
  matches(value) {
    return areSame(this.#object, value) && Object.keys(value).length === this.#keyCount;
  }
}

/** An array for each way in which V8 stores elements. */
const ARRAYS = [[null], [0], [0.5], ...[0, 0.5, null].map((one) => Object.assign(new Array(2), [one]))];

/** Returns whether a value is sure to be a plain array with only ordinary elements, or holes. @param {unknown} value */
function isBareArray(value) {
  for (let at = 0; at < ARRAYS.length; at++) if (areSame(ARRAYS[at], value)) return true;
  return false;
}

exports.Model = Model;
exports.isBareArray = isBareArray;
