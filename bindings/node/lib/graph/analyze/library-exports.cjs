// Recognizes the plain objects that a CommonJS library exports, such as `Matter` and its `Matter.Common`. They look like
// a game's data, but hold the library's own variables, which each process has for itself.
"use strict";

const { libraryOfFile } = require("../reflect/packages.cjs");
const { dataOf, isRecord } = require("../reflect/values.cjs");

/** @type {WeakMap<object, boolean>} */
const answers = new WeakMap();

/** Returns whether a value is the exports of a library, or a plain object among them. @param {any} value */
function isExportOfLibrary(value) {
  if (!isRecord(value)) return false;
  if (!answers.has(value)) {
    const hasValue = (/** @type {any} */ exported) =>
      exported === value || (isRecord(exported) && dataOf(exported).some(([, part]) => part === value));
    // Some modules have a getter for their exports.
    const exportsOf = (/** @type {object} */ one) => Object.getOwnPropertyDescriptor(one, "exports")?.value;
    const modules = Object.entries(require.cache ?? {});
    answers.set(
      value,
      modules.some(([file, one]) => one && hasValue(exportsOf(one)) && libraryOfFile(file)),
    );
  }
  return Boolean(answers.get(value));
}

module.exports = { isExportOfLibrary };
