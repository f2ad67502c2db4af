// Passes the lines of the native nodes and the warnings of this package to the game's logger.
//
// Invariants: no error of the logger reaches the program, and the line that has caused it goes to standard error; a
// backlog takes only a part of each turn of the event loop.
"use strict";

const { writeSync } = require("node:fs");
const { setImmediate } = require("node:timers");
const { inspect } = require("node:util");
const { isPromise } = require("node:util/types");

/** @typedef {import("../index.js").Logger} Logger */
/** @typedef {keyof Logger} Level */
/** @typedef {{ openLog(wake: () => void): void, takeLogLine(): string | null, closeLog(isEnding: boolean): void }} Addon */

/** @type {Level[]} */
const LEVELS = ["error", "warn", "info", "debug"];
/** After this time in the logger, the game gets a turn. */
const TURN_MS = 5;
/** How long the logger may delay an exit. The remaining lines go to standard error. */
const EXIT_MS = 1_000;

/** @type {{ logger: Logger, addon: Addon } | undefined} */
let current;

/** @param {string} message @param {Record<string, unknown>} fields */
const asText = (message, fields) =>
  [`quorate: ${message}`, ...Object.entries(fields).map(([name, value]) => `${name}=${JSON.stringify(value)}`)].join(
    " ",
  );

/** Writes to standard error, also during an exit. @param {string} line */
function writeQuietly(line) {
  try {
    writeSync(2, `${line}\n`);
  } catch {
    // Nothing is left to tell.
  }
}

/**
 * Calls a logger in its own way. The fields are nested, because pino and winston give a meaning to names such as `time`.
 *
 * @param {any} logger @param {Level} level @param {string} message @param {Record<string, unknown>} fields
 */
function call(logger, level, message, fields) {
  if (typeof logger.bindings === "function") return logger[level]({ quorate: fields }, message);
  // With two arguments, winston would drop the fields of a message that has a `%`.
  if (Array.isArray(logger.transports)) return logger[level]({ message, quorate: fields });
  return logger[level](asText(message, fields));
}

/**
 * Passes one line to the logger. Returns false if there is none.
 *
 * @param {Level} level @param {string} message @param {Record<string, unknown>} fields
 */
function log(level, message, fields) {
  if (!current) return false;
  const report = (/** @type {unknown} */ error) =>
    writeQuietly(asText(message, { level, ...fields, loggerError: inspect(error, { depth: 0 }).split("\n")[0] }));
  try {
    const result = call(current.logger, level, message, fields);
    if (isPromise(result)) result.catch(report);
  } catch (error) {
    report(error);
  }
  return true;
}

/** Passes the waiting lines on. Returns false if the time was up before the last one. @param {number} limitMs */
function pass(limitMs) {
  const end = performance.now() + limitMs;
  for (let line; (line = current?.addon.takeLogLine());) {
    const { level, message = "", ...fields } = JSON.parse(line);
    delete fields.timestamp;
    log(LEVELS.find((name) => name === String(level).toLowerCase()) ?? "debug", message, fields);
    if (performance.now() > end) return false;
  }
  return true;
}

function wake() {
  if (!pass(TURN_MS)) setImmediate(wake);
}

/** Gives the logger its last lines. Later ones go to standard error, because a logger may close when the process ends. */
function closeLog() {
  pass(EXIT_MS);
  current?.addon.closeLog(false);
  current = undefined;
  process.off("exit", closeLog);
}

/** @param {Addon} addon @param {Logger | null} logger */
function setLogger(addon, logger) {
  if (logger !== null && LEVELS.some((level) => typeof logger?.[level] !== "function"))
    throw new TypeError(`a logger must have the methods ${LEVELS.join(", ")}, or be null`);
  closeLog();
  if (logger === null) return;
  addon.openLog(wake);
  current = { logger, addon };
  // pino flushes and closes its destination in a listener of its own.
  /** @type {NodeJS.EventEmitter} */ (process).prependListener("exit", closeLog);
}

module.exports = { closeLog, log, setLogger };
