// Helpers to get, hash and scan the source text of functions, and to list the methods of classes. `syntax.cjs` parses
// such text.
"use strict";

const { createHash } = require("node:crypto");

const NAME = "[\\p{ID_Start}_$][\\p{ID_Continue}$]*";
const BARE_WORDS = new RegExp(`(?<![\\p{ID_Continue}$#]|[^.]\\.)${NAME}`, "gu");
const WORDS = new RegExp(NAME, "gu");

/**
 * Maps each wrapper that this package has installed on a prototype to the original method.
 *
 * @type {WeakMap<Function, Function>}
 */
const wrapped = new WeakMap();

/** @param {Function} callback @returns {string} */
const textOf = (callback) => Function.prototype.toString.call(callback);

/** @param {string | Buffer} text */
const digestOf = (text) => createHash("sha256").update(text).digest("hex").slice(0, 16);

/** @param {string} text */
const isNative = (text) => /\{\s*\[native code\]\s*\}$/.test(text.slice(-40));

/**
 * Returns the identifier-like words that do not follow a dot: a cheap superset of the variables in `text`. They decide
 * which values `program.cjs` indexes, and so affect its digest. Changing the result would make stored saves look
 * like they came from other game code.
 *
 * @param {string} text
 * @returns {Set<string>}
 */
const bareWordsIn = (text) => new Set(text.match(BARE_WORDS));

/**
 * Returns all identifier-like words in `text`, including property names.
 *
 * @param {string} text
 * @returns {Set<string>}
 */
const wordsIn = (text) => new Set(text.match(WORDS));

/** Returns the methods and accessors of a prototype, or the static ones of a class. @param {any} holder @returns {Array<[string, Function]>} */
function methodsOf(holder) {
  return Object.entries(Object.getOwnPropertyDescriptors(holder ?? {})).flatMap(([name, { value, get, set }]) => {
    /** @type {Array<[string, any]>} */
    const all = [
      [name, wrapped.get(value) ?? value],
      [`get ${name}`, get],
      [`set ${name}`, set],
    ];
    return name === "constructor" ? [] : all.filter(([, method]) => typeof method === "function");
  });
}

/** Returns the start of a function's text, for a warning. @param {Function} callback */
function excerpt(callback) {
  const text = textOf(callback).replace(/\s+/g, " ");
  if (isNative(text)) return callback.name || "that resolves a promise";
  return `\`${text.length > 60 ? `${text.slice(0, 60)}…` : text}\``;
}

module.exports = { bareWordsIn, digestOf, excerpt, isNative, methodsOf, textOf, wordsIn, wrapped };
