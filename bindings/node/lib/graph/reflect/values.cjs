// Helpers that inspect runtime values without running game code, such as getters.
"use strict";

const { types } = require("node:util");

/** @param {unknown} value */
const hasIdentity = (value) =>
  typeof value === "object" ? value !== null : typeof value === "function" || typeof value === "symbol";

/** Returns the fields of an object without calling a getter. @param {object} object @returns {Array<[string, any]>} */
const dataOf = (object) => Object.keys(object).map((key) => [key, Object.getOwnPropertyDescriptor(object, key)?.value]);

/**
 * Returns whether a value is a plain object. It does not compare with `Object.prototype`, because Jest runs tests in a
 * realm with its own.
 *
 * @param {any} value
 */
function isRecord(value) {
  if (typeof value !== "object" || value === null || types.isProxy(value)) return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** Returns whether a value is the result of `JSON.rawJSON`. @type {(value: unknown) => boolean} */
const isRawJson = Reflect.get(JSON, "isRawJSON") ?? (() => false);

/** Returns the entries of a map, the elements of a list with their positions, or the fields of any other object. @param {any} object @returns {Array<[any, any]>} */
function entriesOf(object) {
  if (types.isMap(object)) return [...Map.prototype.entries.call(object)];
  if (types.isSet(object)) return Array.from(Set.prototype.values.call(object), (element, at) => [at, element]);
  if (ArrayBuffer.isView(object)) return [];
  return Array.isArray(object) ? dataOf(object).map(([key, element]) => [Number(key), element]) : dataOf(object);
}

/**
 * Returns a value's coarse type as warnings name it: "record" for a plain object, and "" for null and undefined.
 *
 * @param {any} value
 */
function kindOf(value) {
  if (value === null || value === undefined) return "";
  if (typeof value !== "object") return typeof value;
  if (Array.isArray(value)) return "array";
  if (types.isMap(value)) return "Map";
  if (types.isSet(value)) return "Set";
  if (types.isDate(value)) return "Date";
  return isRecord(value) ? "record" : "class instance";
}

/** @param {unknown} value */
const isCollection = (value) => ["array", "Map", "Set"].includes(kindOf(value));

/** Like `kindOf` for a saved value, which is still a record if its prototype is data. @param {any} value */
function savedKindOf(value) {
  const kind = kindOf(value);
  const prototype = kind === "class instance" && Object.getPrototypeOf(value);
  return prototype && prototype.constructor?.prototype !== prototype ? "record" : kind;
}

/** Returns the list under a key of a map, which is made if it is missing. @template K, V @param {Map<K, V[]>} map @param {K} key */
function listAt(map, key) {
  let list = map.get(key);
  if (!list) map.set(key, (list = []));
  return list;
}

/** Returns whether `list` has just the first `count` of `names`. @param {string[]} list @param {string[]} names @param {number} count */
function isStartOf(list, names, count) {
  if (list.length !== count) return false;
  for (let at = 0; at < count; at++) if (list[at] !== names[at]) return false;
  return true;
}

module.exports = {
  dataOf,
  entriesOf,
  hasIdentity,
  isCollection,
  isRawJson,
  isRecord,
  isStartOf,
  kindOf,
  listAt,
  savedKindOf,
};
