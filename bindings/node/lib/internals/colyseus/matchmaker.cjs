// What the presence and the driver know about the Colyseus that calls them: its version, and the errors that it can report.
// They import no Colyseus, because a game may have several, each as ESM and as CommonJS. The call stack names the one in use.
// Invariant: if Colyseus is inside a bundle and cannot be found, only the conveniences of this file are missing.
"use strict";

const { existsSync, readFileSync } = require("node:fs");
const { createRequire } = require("node:module");
const { dirname, extname, join } = require("node:path");
const { fileURLToPath, pathToFileURL } = require("node:url");
const { intercept } = require("../intercept.cjs");
const { currentFrames, framesBelow } = require("../node/stack.cjs");
const { isOutage } = require("../../client/bookkeeping.cjs");
const { QuorateError } = require("../../error.cjs");
const { LIB_FOLDER } = require("../../location.cjs");
const { warn } = require("../../warnings.cjs");

/** The release lines (major.minor) of `@colyseus/core` that the presence and the driver are tested with. */
const LINES = ["0.15", "0.16", "0.17", "0.18"];
/**
 * The release lines that send an error's code in the response body, so that it may be any string. Later ones use the
 * code as the HTTP status.
 */
const LINES_WITH_WORDS = ["0.15", "0.16"];
const CORE_FILE = /@colyseus[\\/]core[\\/]/;
const MATCHMAKER_FILE = /@colyseus[\\/]core[\\/]\w+[\\/]MatchMaker\./;
const SERVER_FILE = /@colyseus[\\/]core[\\/]\w+[\\/]Server\./;
const LOBBY_FILE = /@colyseus[\\/]core[\\/]\w+[\\/]matchmaker[\\/]Lobby\./;
const FRAMES_MAX = 18;
/** Without wrappers, a join's stack begins with the driver, `findOneRoomAvailable` and the caller of that. */
const JOIN_FRAMES = 3;
/**
 * The error codes for which a retry cannot help (HTTP 500). All others mean that the cluster is unavailable (HTTP 503).
 */
const LASTING = new Set(["CONFIG", "ERR", "TOOLARGE", "WRONGTYPE"]);
/** The code that Colyseus 0.18 puts in the place of one that is no number. Only the message then shows what it was. */
const UNHANDLED = 523;
/** The messages of the code `STOPPED`. Those of the other codes begin with the code. */
const STOPPED_TEXT = /^(STOPPED |this node has (stopped|left))/;

/**
 * The matchmaker controllers that `guardErrors` has already wrapped.
 *
 * @type {WeakSet<object>}
 */
const guarded = new WeakSet();
/**
 * Caches the release line of each Colyseus seen so far, by the path of its `MatchMaker` module.
 *
 * @type {Map<string, string>}
 */
const known = new Map();
/** @type {string | undefined} */
let onlyLine;

/** Returns the files of the callers, as they were loaded and not as source maps name them. */
const callingFiles = () => currentFrames(FRAMES_MAX).map((site) => String(site.getFileName()));

/**
 * Returns the frames of the matchmaker that have led to this call, the innermost first. Wrappers of the presence or the
 * driver are skipped, which sets `isWrapped`. The list ends at a caller outside the matchmaker.
 *
 * @param {NodeJS.CallSite[]} frames
 */
function matchmakerCallers(frames) {
  const sites = [];
  let isWrapped = false;
  for (const site of frames) {
    const file = String(site.getFileName());
    // A function that only awaits the result has not made the call.
    if (/** @type {any} */ (site).isAsync?.()) break;
    if (MATCHMAKER_FILE.test(file)) sites.push(site);
    else if (sites.length > 0 || CORE_FILE.test(file)) break;
    else isWrapped ||= !file.startsWith(LIB_FOLDER);
  }
  return { sites, isWrapped };
}

/**
 * Returns the place in Colyseus that is looking for the room of a join, if any. From 0.17 on, it shows that listing to
 * nobody, and does not read its `clients`. A game that calls `findOneRoomAvailable` itself may do so. Source:
 * `@colyseus/core` 0.17 and 0.18, `MatchMaker.ts`.
 */
function searchOfJoin() {
  // Each frame takes time, and a crowd brings a thousand joins in one turn of the event loop.
  const nearest = matchmakerCallers(framesBelow(searchOfJoin, JOIN_FRAMES));
  const { sites, isWrapped } = nearest.sites.length > 1 ? nearest : matchmakerCallers(currentFrames(FRAMES_MAX));
  const caller = sites[0]?.getFunctionName();
  if (caller === "findOneRoomAvailable") return sites[1] && { site: sites[1], isWrapped };
  // The only search in a nameless function is that of `joinOrCreate`, for the room that another join has created.
  const isOfJoin = caller === "joinById" || caller === "reconnect" || caller === null;
  return isOfJoin ? { site: sites[0], isWrapped } : undefined;
}

/** Returns whether Colyseus has made this call of `matchMaker.query` for a lobby. */
const isCalledByLobby = () =>
  LOBBY_FILE.test(callingFiles().find((file) => !file.startsWith(LIB_FOLDER) && !MATCHMAKER_FILE.test(file)) ?? "");

/** Returns whether the caller is Colyseus' default choice of a process for a new room, which needs only one row of the counts. */
const isChoosingProcess = () =>
  /selectProcessIdToCreateRoom \(.*@colyseus[\\/]core[\\/]/.test(String(new Error().stack));

/** Returns whether `joinById` has led to the running call of `callee`. @param {Function} callee */
const isInJoinById = (callee) => framesBelow(callee).some((frame) => frame.getFunctionName() === "joinById");

/** Returns whether `remoteRoomCall` has made the running call of `callee`. @param {Function} callee */
const isRemoteRoomCall = (callee) => framesBelow(callee)[0]?.getFunctionName() === "remoteRoomCall";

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

/** Returns the code of the `QuorateError` that has this message, if it is one. @param {string} message */
function codeIn(message) {
  if (STOPPED_TEXT.test(message)) return "STOPPED";
  const [code] = message.split(" ", 1);
  return LASTING.has(code) || isOutage(new QuorateError(code, message)) ? code : undefined;
}

/**
 * Rethrows an error. A `QuorateError` is wrapped in an error whose `code` is an HTTP status. With a string as the code,
 * Colyseus would respond with status 200, and its client would mistake the error for a seat reservation.
 *
 * @param {unknown} error
 * @returns {never}
 */
function throwWithStatus(error) {
  if (!(error instanceof QuorateError)) throw error;
  throw Object.assign(new Error(error.message, { cause: error }), { code: statusOf(error.code) });
}

/** Intercepts the matchmaking requests of clients. @param {object} controller @param {import("../intercept.cjs").Handler} handler */
const interceptJoins = (controller, handler) => intercept(controller, "invokeMethod", handler);

/**
 * Wraps a matchmaker controller so that string error codes become HTTP statuses. This covers errors that bypass
 * `throwWithStatus` by passing through the game's code, such as a failed presence call in `onCreate`.
 *
 * @param {any} controller
 * @param {string} line
 */
function guardErrors(controller, line) {
  if (guarded.has(controller)) return;
  guarded.add(controller);
  const { getAvailableRooms } = controller;
  interceptJoins(controller, (words, invoke) =>
    invoke(...words).catch((/** @type {any} */ error) => {
      const message = error?.message;
      const code = (error?.code === UNHANDLED && codeIn(String(message))) || error?.code;
      const isWord = typeof code === "string" && !/^\d+$/.test(code);
      const isOurs = code === "STOPPED" || String(message).startsWith(`${code} `);
      if (isWord && (isOurs || !LINES_WITH_WORDS.includes(line))) error.code = isOurs ? statusOf(code) : 500;
      throw error;
    }),
  );
  if (!getAvailableRooms) return;
  // Colyseus 0.15 has sent its status by now, and an error would end the process with all its rooms.
  controller.getAvailableRooms = (/** @type {unknown[]} */ ...words) =>
    getAvailableRooms.apply(controller, words).catch((/** @type {any} */ error) => {
      if (!isOutage(error)) throw error;
      warn("QUORATE_CLUSTER_UNAVAILABLE", `a player gets an empty list of rooms: ${error.message}`);
      return [];
    });
}

/** Returns the file of Colyseus that is on the stack, and the way to the modules beside it. */
function callingColyseus() {
  const found = callingFiles().find((file) => CORE_FILE.test(file));
  if (!found) return undefined;
  const file = found.startsWith("file:") ? fileURLToPath(found) : found;
  const isModule = found.startsWith("file:") || file.endsWith(".mjs");
  const pathOf = (/** @type {string} */ name) => join(dirname(file), `${name}${extname(file)}`);
  const load = async (/** @type {string} */ name) =>
    isModule ? import(pathToFileURL(pathOf(name)).href) : createRequire(file)(pathOf(name));
  return { file, pathOf, load };
}

/**
 * Calls `notify` whenever code begins to wait for a matchmaker's boot, as `listen` does. That code also waits for the
 * result. Returns false if such a wait cannot be seen.
 *
 * @param {any} matchMaker
 * @param {() => Promise<unknown> | void} notify
 */
function interceptBoot({ onReady }, notify) {
  // `await` does not call the `then` of a native promise.
  if (!onReady || onReady instanceof Promise) return false;
  const { then } = onReady;
  onReady.then = (/** @type {unknown[]} */ ...words) => {
    const goOn = () => then.apply(onReady, words);
    return notify()?.then(goOn, goOn) ?? goOn();
  };
  return true;
}

/** Makes each wait for a matchmaker's boot reject. @param {any} matchMaker @param {unknown} error */
function failBoot({ onReady }, error) {
  onReady?.catch(() => {});
  onReady?.reject?.(error);
}

/** Returns whether the constructor of Colyseus' server has led to this call. */
const isCalledByServer = () => callingFiles().some((file) => SERVER_FILE.test(file));

/**
 * Returns the matchmaker that boots `driver` for a new server, unless it cannot be loaded at once. `import` would be too late for
 * a `listen` right after the server's constructor.
 *
 * @param {object} driver
 */
function bootingMatchMaker(driver) {
  const { file, pathOf } = callingColyseus() ?? {};
  if (!file || !pathOf || !isCalledByServer()) return undefined;
  try {
    const load = createRequire(file);
    // A loader such as tsx would compile a second copy.
    if (file.endsWith(".mjs") && (".mjs" in load.extensions || ".ts" in load.extensions)) return undefined;
    const matchMaker = load(pathOf("MatchMaker"));
    return matchMaker.driver === driver ? matchMaker : undefined;
  } catch {
    return undefined;
  }
}

/**
 * @typedef {object} Modules
 * @property {any} matchMaker
 * @property {any} RegisteredHandler
 * @property {any} Room
 * @property {(filters: object) => string} getLockId
 * @property {number} lockWait the seconds that Colyseus has read from `COLYSEUS_MAX_CONCURRENT_CREATE_ROOM_WAIT_TIME`
 * @property {string} source that of the matchmaker
 * @property {string | undefined} line
 */

/** Loads the matchmaker of the calling Colyseus, unless that is bundled or a loader refuses. @returns {Promise<Modules | undefined>} */
async function loadColyseus() {
  const { pathOf, load } = callingColyseus() ?? {};
  if (!pathOf || !load) return undefined;
  try {
    const ofLock = existsSync(pathOf("matchmaker/driver")) ? "matchmaker/driver" : "matchmaker/driver/api";
    const parts = ["matchmaker/RegisteredHandler", "Room", ofLock, "utils/Utils"];
    const [matchMaker, { RegisteredHandler }, { Room }, { getLockId }, utils] = await Promise.all([
      load("MatchMaker"),
      ...parts.map((name) => load(name).catch(() => ({}))),
    ]);
    const lockWait = utils.MAX_CONCURRENT_CREATE_ROOM_WAIT_TIME;
    const file = pathOf("MatchMaker");
    const source = readFileSync(file, "utf8");
    return { matchMaker, RegisteredHandler, Room, getLockId, lockWait, source, line: known.get(file) };
  } catch {
    return undefined;
  }
}

/**
 * Finds the calling Colyseus in the stack trace and returns its release line, such as "0.18". The first time, it also
 * warns if that line is untested, and applies `guardErrors`.
 *
 * @returns {string | undefined}
 */
function meetColyseus() {
  const { file, pathOf, load } = callingColyseus() ?? {};
  if (!file || !pathOf || !load) return undefined;
  const matchMaker = pathOf("MatchMaker");
  if (known.has(matchMaker)) return known.get(matchMaker);
  const version = versionOf(file);
  const line = version.split(".").slice(0, 2).join(".");
  known.set(matchMaker, line);
  onlyLine = new Set(known.values()).size === 1 ? line : undefined;
  if (!LINES.includes(line)) {
    const remedy = "Use one of those, or a quorate that knows this one, or RedisPresence with quorate's Redis port";
    warn(
      "QUORATE_UNTESTED_VERSION",
      `quorate is made for Colyseus ${LINES[0]} to ${LINES.at(-1)}, and may fail with @colyseus/core ${version}. ${remedy}`,
    );
  }
  // A test runner with a loader of its own may refuse.
  load("MatchMaker")
    .then(({ controller }) => guardErrors(controller, line))
    .catch(() => {});
  return line;
}

/** Returns the release line of the Colyseus that this process runs, unless it has met none or several. */
const lineInUse = () => onlyLine;

/** Returns whether Colyseus itself has called the presence, and not the game. */
function isCalledByColyseus() {
  return CORE_FILE.test(callingFiles().find((file) => !file.startsWith(LIB_FOLDER)) ?? "");
}

/**
 * A promise that notices who waits for it. `await`, `then` and `Promise.resolve` all read its `constructor`, while their
 * caller is on the stack. The getter needs a subclass: on a plain promise, it would make V8 slow down all promises.
 *
 * @extends {Promise<any>}
 */
class WatchedPromise extends Promise {
  onOtherReader = () => {};
}
Object.defineProperty(WatchedPromise.prototype, "constructor", {
  get() {
    if (!isCalledByColyseus()) this.onOtherReader?.();
    return Promise;
  },
});

/**
 * Returns a promise of `result` that calls `onOtherReader` when other code than Colyseus begins to wait for it.
 *
 * @template T
 * @param {Promise<T>} result
 * @param {() => void} onOtherReader
 * @returns {Promise<T>}
 */
function promiseForColyseus(result, onOtherReader) {
  return Object.assign(new WatchedPromise((resolve) => resolve(result)), { onOtherReader });
}

module.exports = {
  interceptJoins,
  isCalledByColyseus,
  isCalledByLobby,
  isCalledByServer,
  isChoosingProcess,
  isInJoinById,
  isRemoteRoomCall,
  lineInUse,
  loadColyseus,
  meetColyseus,
  bootingMatchMaker,
  failBoot,
  interceptBoot,
  promiseForColyseus,
  searchOfJoin,
  throwWithStatus,
  versionOf,
};
