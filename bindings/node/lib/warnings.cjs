// The warnings of this package.
// Invariant: each has a code, which never changes its meaning, and which `warnings.d.ts` explains.
"use strict";

const { log } = require("./log.cjs");

const REMEMBERED_MAX = 1_000;

/** @type {Set<string>} */
const told = new Set();

/** @typedef {import("./warnings.d.ts").WarningCode} Code */

/** Returns whether Node.js was told to hide a warning. @param {Code} code */
const isDisabled = (code) =>
  new RegExp(`--disable-warning[= ](${code}|QuorateWarning)\\b`).test(
    [...process.execArgv, process.env.NODE_OPTIONS].join(" "),
  );

/** @param {Code} code @param {string} text */
function warn(code, text) {
  // A trial reports the warnings that its process emits.
  if (process.env.QUORATE_TRIAL || isDisabled(code) || !log("warn", text, { code }))
    process.emitWarning(text, "QuorateWarning", code);
}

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
