// Knows which movable room the running code belongs to, and reports to it what that code starts outside Colyseus:
// timers of Node.js, promises, subscriptions, listeners, and exceptions that nothing catches.
// Invariant: for code that belongs to no movable room, each wrapped function behaves as before.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { syncBuiltinESMExports } = require("node:module");
const { basename, dirname, sep } = require("node:path");
const timers = require("node:timers");
const promises = require("node:timers/promises");
const { promiseHooks } = require("node:v8");
const { shutdown } = require("../shutdown.cjs");

/** In one file with the game, this package cannot tell the game's timers from its own. */
const IS_BUNDLED = typeof __filename !== "string" || basename(__filename) !== "ambient.cjs";
const OWN_FOLDER = IS_BUNDLED ? "" : dirname(__dirname) + sep;
const HOOKS_FILE = "node:internal/promise_hooks";
const FRAMES = 5;
/** The topics of Colyseus' own calls. */
const OWN_TOPICS = /^(ipc:|concurrent:|p:)/;

/**
 * @typedef {object} Scope
 * @property {import("./activity.cjs").Activity} activity
 * @property {string} [seat] the player whose drop the code handles
 * @property {{ self: object, text: string }} [receiver] the `this` of the arrow functions in a text that is running
 */
/** @typedef {{ isLibrary: boolean, frames: NodeJS.CallSite[] }} Caller */

/** @type {AsyncLocalStorage<Scope | undefined>} */
const scopes = new AsyncLocalStorage();
const watched = new WeakSet();
/** @type {(() => boolean) | undefined} */
let prolongs;

/** Runs code that belongs to no room. @template T @param {() => T} work */
const outside = (work) => scopes.run(undefined, work);

/** Returns the frames below a function that is running. @param {Function} callee @returns {NodeJS.CallSite[]} */
function framesBelow(callee) {
  const { prepareStackTrace, stackTraceLimit } = Error;
  const holder = { stack: [] };
  try {
    Error.prepareStackTrace = (_, frames) => frames;
    Error.stackTraceLimit = FRAMES;
    Error.captureStackTrace(holder, callee);
    return Array.isArray(holder.stack) ? holder.stack : [];
  } finally {
    Error.prepareStackTrace = prepareStackTrace;
    Error.stackTraceLimit = stackTraceLimit;
  }
}

/** Returns nothing for Node.js and for this package. @param {Function} callee @returns {Caller | undefined} */
function callerOf(callee) {
  const frames = framesBelow(callee);
  while (frames.length > 0 && (frames[0].getFileName() ?? HOOKS_FILE) === HOOKS_FILE) frames.shift();
  const file = frames[0]?.getFileName() ?? "node:";
  if (file.startsWith("node:") || file.startsWith(OWN_FOLDER)) return undefined;
  return { isLibrary: /[\\/]node_modules[\\/]/.test(file), frames };
}

/** Reports each `await` and `then` in a room's code, until what it waits for has come. */
function watchPromises() {
  if (!promiseHooks || watched.has(promiseHooks)) return;
  watched.add(promiseHooks);
  /** @type {WeakMap<object, () => void>} */
  const ends = new WeakMap();
  const init = (/** @type {object} */ promise, /** @type {object | undefined} */ parent) => {
    const scope = parent && scopes.getStore();
    const caller = scope?.activity.tracksPromises && callerOf(init);
    if (caller && scope.activity.owns(caller))
      ends.set(promise, scope.activity.begin(caller.frames[0].getFunctionName() ?? "a callback", scope.seat));
  };
  promiseHooks.createHook({ init, settled: (promise) => ends.get(promise)?.() });
}

/** @param {any} holder @param {string} name @param {(activity: Scope["activity"], caller: Caller, words: any[]) => unknown} take returns nothing to decline */
function divert(holder, name, take) {
  const original = holder[name];
  const diverted = (/** @type {any[]} */ ...words) => {
    if (prolongs && String(words[0]).includes("ipc_timeout")) return prolongedTimeout(words[0], words[1], prolongs);
    const activity = scopes.getStore()?.activity;
    const caller = activity && callerOf(diverted);
    return (caller && take(activity, caller, words)) ?? original(...words);
  };
  holder[name] = Object.defineProperties(diverted, Object.getOwnPropertyDescriptors(original));
}

/** Has the timeout that Colyseus sets next, in this same turn, start again for as long as `mustWait` says so. @param {() => boolean} mustWait */
function prolongNextTimeout(mustWait) {
  prolongs = mustWait;
  Promise.resolve().then(() => (prolongs = undefined));
}

/** @param {() => void} expire @param {number} ms @param {() => boolean} mustWait */
function prolongedTimeout(expire, ms, mustWait) {
  prolongs = undefined;
  const timeout = setTimeout(() => void (mustWait() ? timeout.refresh() : expire()), ms);
  return timeout;
}

function watchProcess() {
  if (watched.has(process)) return;
  watched.add(process);
  for (const holder of [globalThis, timers]) {
    for (const name of ["setTimeout", "setInterval"]) {
      divert(holder, name, (activity, caller, [callback, ms, ...args]) =>
        typeof callback === "function" && activity.owns(caller, callback)
          ? activity.start("timer", [name, ms], callback, args).handle
          : undefined,
      );
    }
  }
  divert(promises, "setTimeout", (activity, caller, [ms, value, options]) =>
    !options && activity.owns(caller)
      ? new Promise((resolve) => activity.start("timer", ["setTimeout", ms], resolve, [value]))
      : undefined,
  );
  syncBuiltinESMExports();
  // A listener could not keep the one of Colyseus from ending the process.
  const { emit } = process;
  /** @type {any} */ (process).emit = function (/** @type {any[]} */ ...words) {
    if (words[0] !== "uncaughtException" && words[0] !== "unhandledRejection") return Reflect.apply(emit, this, words);
    const contain = () => scopes.getStore()?.activity.contain(words[1]) ?? false;
    if (words[0] === "unhandledRejection") return Reflect.apply(emit, this, words) || contain();
    if (!contain()) return Reflect.apply(emit, this, words);
    shutdown.noteContained();
    return true;
  };
}

/** @param {any} presence */
function watchPresence(presence) {
  if (watched.has(presence)) return;
  watched.add(presence);
  const { subscribe } = presence;
  presence.subscribe = async (/** @type {string} */ topic, /** @type {Function} */ callback) => {
    const activity = scopes.getStore()?.activity;
    const isOfOtherRoom =
      String(topic)[0] === "$" && activity?.internals.core.matchMaker.getLocalRoomById(topic.slice(1));
    if (!activity || isOfOtherRoom || OWN_TOPICS.test(topic)) return subscribe.call(presence, topic, callback);
    await activity.start("subscription", [topic], callback).started;
    return presence;
  };
}

/** Reports the listeners that rooms add to an emitter of the process. @param {any} emitter */
function watchEmitter(emitter) {
  if (watched.has(emitter) || !Object.isExtensible(emitter)) return;
  watched.add(emitter);
  for (const name of ["on", "addListener", "once"]) {
    const original = emitter[name];
    const add = (/** @type {any[]} */ ...words) => {
      const activity = scopes.getStore()?.activity;
      const caller = activity && words.length === 2 && typeof words[1] === "function" && callerOf(add);
      // A service's method may add the listener for the room.
      if (!caller || !activity.owns({ ...caller, frames: [] }, words[1])) return original.apply(emitter, words);
      activity.start("listener", [words[0], emitter, name === "once"], words[1]);
      return emitter;
    };
    Object.defineProperty(emitter, name, { value: add, writable: true, configurable: true });
  }
}

module.exports = {
  IS_BUNDLED,
  framesBelow,
  outside,
  prolongNextTimeout,
  scopes,
  watchEmitter,
  watchPresence,
  watchProcess,
  watchPromises,
};
