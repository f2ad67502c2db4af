// What the presence and the driver know about the Colyseus that calls them: its version, and the errors that it can report.
// They import no Colyseus, because a game may have several, each as ESM and as CommonJS. The call stack names the one in use.
// Invariant: if Colyseus is inside a bundle and cannot be found, only the conveniences of this file are missing.
"use strict";

const { existsSync, readFileSync } = require("node:fs");
const { createRequire } = require("node:module");
const { dirname, extname, join } = require("node:path");
const { fileURLToPath, pathToFileURL } = require("node:url");
const { isOutage } = require("./bookkeeping.cjs");
const { QuorateError } = require("./error.cjs");

/** The lines of `@colyseus/core` that the presence and the driver are tested with. */
const LINES = ["0.15", "0.16", "0.17", "0.18"];
/** These send an error's code in the body of a response, where a game may use any word. Later ones make it the HTTP status. */
const LINES_WITH_WORDS = ["0.15", "0.16"];
const CORE_FILE = /@colyseus[\\/]core[\\/]/;
const FRAMES_MAX = 16;
/** The codes of calls that fail again however often they are made. All others say that the fleet is unavailable. */
const LASTING = new Set(["CONFIG", "ERR", "TOOLARGE", "WRONGTYPE"]);

/** The controllers of Colyseus that report numbers. @type {WeakSet<object>} */
const guarded = new WeakSet();
/** The files of Colyseus that have been looked at, with their lines. @type {Map<string, string>} */
const known = new Map();

/** Returns the files of the callers, as they were loaded and not as source maps name them. @returns {string[]} */
function callingFiles() {
  const { prepareStackTrace, stackTraceLimit } = Error;
  Error.prepareStackTrace = (_error, sites) => sites.map((site) => String(site.getFileName()));
  Error.stackTraceLimit = FRAMES_MAX;
  const files = new Error().stack;
  Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  return Array.isArray(files) ? files : [];
}

/** Returns the version of the package that a file belongs to. Some lines do not export their `package.json`. @param {string} file */
function versionOf(file) {
  for (let folder = dirname(file); folder !== dirname(folder); folder = dirname(folder)) {
    const path = join(folder, "package.json");
    const version = existsSync(path) && JSON.parse(readFileSync(path, "utf8")).version;
    if (version) return String(version);
  }
  return "of an unknown version";
}

/** @param {string} code */
const statusOf = (code) => (LASTING.has(code) ? 500 : 503);

/**
 * Throws an error of this package with an HTTP status as its code, and the original as its cause.
 * Colyseus answers with status 200 if the code is a word, and its client then takes the error for a seat.
 *
 * @param {unknown} error
 * @returns {never}
 */
function throwWithStatus(error) {
  if (!(error instanceof QuorateError)) throw error;
  throw Object.assign(new Error(error.message, { cause: error }), { code: statusOf(error.code) });
}

/** Does the same for errors that pass through the game's code, such as those of a presence in `onCreate`. @param {any} controller @param {string} line */
function guardErrors(controller, line) {
  if (guarded.has(controller)) return;
  guarded.add(controller);
  const { invokeMethod, getAvailableRooms } = controller;
  controller.invokeMethod = (/** @type {unknown[]} */ ...words) =>
    invokeMethod.apply(controller, words).catch((/** @type {any} */ error) => {
      const { code, message } = error ?? {};
      const isWord = typeof code === "string" && !/^\d+$/.test(code);
      const isOurs = code === "STOPPED" || String(message).startsWith(`${code} `);
      if (isWord && (isOurs || !LINES_WITH_WORDS.includes(line))) error.code = isOurs ? statusOf(code) : 500;
      throw error;
    });
  if (!getAvailableRooms) return;
  // Colyseus 0.15 has sent its status by now, and an error would end the process with all its rooms.
  controller.getAvailableRooms = (/** @type {unknown[]} */ ...words) =>
    getAvailableRooms.apply(controller, words).catch((/** @type {any} */ error) => {
      if (!isOutage(error)) throw error;
      process.emitWarning(`a player gets an empty list of rooms: ${error.message}`, "QuorateWarning");
      return [];
    });
}

/**
 * Looks at the Colyseus that is calling, and warns if its line is unknown. Returns the line, such as "0.18".
 *
 * @returns {string | undefined}
 */
function meetColyseus() {
  const found = callingFiles().find((file) => CORE_FILE.test(file));
  if (!found) return undefined;
  const file = found.startsWith("file:") ? fileURLToPath(found) : found;
  const matchMaker = join(dirname(file), `MatchMaker${extname(file)}`);
  if (known.has(matchMaker)) return known.get(matchMaker);
  const version = versionOf(file);
  const line = version.split(".").slice(0, 2).join(".");
  known.set(matchMaker, line);
  if (!LINES.includes(line)) {
    const remedy = "Use one of those, or a quorate that knows this one, or RedisPresence with quorate's Redis port";
    process.emitWarning(
      `quorate is made for Colyseus ${LINES[0]} to ${LINES.at(-1)}, and may fail with @colyseus/core ${version}. ${remedy}`,
      "QuorateWarning",
    );
  }
  const isModule = found.startsWith("file:") || file.endsWith(".mjs");
  const load = async () => (isModule ? import(pathToFileURL(matchMaker).href) : createRequire(file)(matchMaker));
  // A test runner with a loader of its own may refuse.
  load()
    .then(({ controller }) => guardErrors(controller, line))
    .catch(() => {});
  return line;
}

/** Returns whether Colyseus itself has called the presence, and not the game. */
function isCalledByColyseus() {
  return CORE_FILE.test(callingFiles().find((file) => !file.startsWith(__dirname)) ?? "");
}

module.exports = { isCalledByColyseus, meetColyseus, throwWithStatus, versionOf };
