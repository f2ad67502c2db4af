// Finds out which members a foreign object or class lacks.
"use strict";

/** Returns the names that their objects lack. @param {Array<[unknown, string[]]>} needed */
const missingMembers = (...needed) =>
  needed.flatMap(([object, names]) => names.filter((name) => !(name in Object(object))));

/**
 * Returns the words that the source of a function lacks, or that of a class and its base classes. This finds the
 * fields of objects that do not exist yet.
 *
 * @param {unknown} code
 * @param {string[]} words
 */
function missingInSource(code, words) {
  let source = "";
  for (let part = code; typeof part === "function"; part = Object.getPrototypeOf(part)) {
    // A program that is shipped as bytecode has no source to search.
    if (part !== Function.prototype && !hasSource(part)) return [];
    source += ` ${part}`;
  }
  const found = new Set(source.match(/\w+/g));
  return source ? words.filter((word) => !found.has(word)) : [];
}

/** @param {Function} code */
const hasSource = (code) => /\w/.test(String(code)) && !/^[^{]*\{\s*\[native code\]/.test(String(code));

module.exports = { missingInSource, missingMembers };
