// The serializers for objects whose prototype is data and not that of a class. A player can cause these: with the name
// `__proto__`, `scores[name] = score` sets the prototype of `scores`, and `scores[name]` reads it back.
//
// They are kinds of their own, so that a release without them refuses the save instead of dropping the prototype.
//
// A name such as `toString` makes `scores[name]` return a built-in function. If the room keeps that, it is saved by
// name.
"use strict";

const { types } = require("node:util");
const { KINDS, OBJECT } = require("./kinds.cjs");
const { libraryOf } = require("../reflect/home.cjs");
const { isNative, textOf } = require("../reflect/source.cjs");

/** @typedef {import("./kinds.cjs").Kind} Kind */

/** What `scores[name]` gives for a name such as `toString` that `scores` lacks, with that name. */
const INHERITED = new Map(Object.getOwnPropertyNames(Object.prototype).map((name) => [Reflect.get({}, name), name]));

/** @type {Kind} */
const INHERITING_OBJECT = {
  name: "inheriting object",
  plain: OBJECT,
  test: () => false,
  write: (object, writer) => writer.put(Object.getPrototypeOf(object), "__proto__"),
  make: () => ({}),
  fill: (object, prototype, reader) => Object.setPrototypeOf(object, reader.get(prototype)),
  contents: (object) => [[".[[Prototype]]", Object.getPrototypeOf(object)]],
};

/** @type {Kind} */
const INHERITING_ARRAY = {
  name: "inheriting array",
  plain: KINDS.find(({ name }) => name === "array"),
  test: () => false,
  keys: (array) => Reflect.ownKeys(array).filter((key) => key !== "length"),
  write: (array, writer) => [writer.put(Object.getPrototypeOf(array), "__proto__"), array.length],
  make: () => [],
  fill(array, [prototype, length], reader) {
    array.length = length;
    Object.setPrototypeOf(array, reader.get(prototype));
  },
  contents: (array) => [
    [".length", array.length],
    [".[[Prototype]]", Object.getPrototypeOf(array)],
  ],
};

/** Returns the serializer for a value whose prototype is data, if there is one. @param {object} value */
function inheritingKindOf(value) {
  if (typeof value === "function" || types.isGeneratorObject(value)) return undefined;
  if (Array.isArray(value)) return INHERITING_ARRAY;
  return KINDS.some(({ test }) => test(value)) ? undefined : INHERITING_OBJECT;
}

/**
 * Returns whether a prototype belongs to a function, as after `Unit.prototype = {…}`. A copy would break `instanceof`.
 *
 * @param {object} prototype
 * @param {import("../analyze/program.cjs").Program} program
 */
function isOfFunction(prototype, program) {
  for (const code of program.homes.keys()) if (code.prototype === prototype) return true;
  return false;
}

/** Returns whether a prototype has a method of a library, or a native one, as that of an iterator. @param {object} prototype */
function hasForeignMethod(prototype) {
  const isForeign = (/** @type {PropertyDescriptor} */ { value, get: code = value }) =>
    typeof code === "function" &&
    !INHERITED.has(code) &&
    (isNative(textOf(code)) ? !code.name.startsWith("bound ") : libraryOf(code));
  return Object.values(Object.getOwnPropertyDescriptors(prototype)).some(isForeign);
}

module.exports = { INHERITED, INHERITING_ARRAY, INHERITING_OBJECT, hasForeignMethod, inheritingKindOf, isOfFunction };
