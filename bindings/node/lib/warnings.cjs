// The warnings of this package.
// Invariant: each has a code, which never changes its meaning, and which `warnings.d.ts` explains.
"use strict";

const REMEMBERED_MAX = 1_000;

/** @type {Set<string>} */
const told = new Set();

/** @typedef {import("./warnings.d.ts").WarningCode} Code */

/** @param {Code} code @param {string} text */
const warn = (code, text) => process.emitWarning(text, "QuorateWarning", code);

/**
 * Emits a warning once per `subject`. By default, that is the text without array indexes.
 *
 * @param {Code} code
 * @param {string} text
 */
function warnOnce(code, text, subject = text.replace(/\[\d+\]/g, "")) {
  if (told.has(subject)) return;
  if (told.size >= REMEMBERED_MAX) told.clear();
  told.add(subject);
  warn(code, text);
}

/** @param {any} error @returns {string} */
const messageOf = (error) => String(error?.message ?? error);

module.exports = { messageOf, warn, warnOnce };
