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
const FRAMES = 8;
/** The timers that these packages start for a room are started again by the next process. */
const FRAMEWORK_FILE = /node_modules[\\/](@colyseus[\\/](?!command)|ws[\\/])/;
/** The topics of Colyseus' own calls. */
const OWN_TOPICS = /^(ipc:|concurrent:|p:)/;

/**
 * @typedef {object} Scope
 * @property {import("./activity.cjs").Activity} activity
 * @property {string} [seat] the player whose drop the code handles
 * @property {{ self: object, text: string }} [receiver] the `this` of the arrow functions in a text that is running
 */
/** @typedef {{ isLibrary: boolean, frames: NodeJS.CallSite[] }} Caller */
/** @typedef {{ stack?: unknown }} Trace */

/** @type {AsyncLocalStorage<Scope | undefined>} */
const scopes = new AsyncLocalStorage();
const watched = new WeakSet();
/** @type {(() => boolean) | undefined} */
let prolongs;

/** Runs code that belongs to no room. @template T @param {() => T} work */
const outside = (work) => scopes.run(undefined, work);

/** Runs `work` while V8 gives a stack as its frames, and not as text. @template T @param {() => T} work */
function withFrames(work) {
  const { prepareStackTrace } = Error;
  Error.prepareStackTrace = (_, frames) => frames;
  try {
    return work();
  } finally {
    Error.prepareStackTrace = prepareStackTrace;
  }
}

/** Records the stack below a function that is running. That is cheap, as long as nothing reads it. @param {Function} callee @returns {Trace} */
function traceBelow(callee) {
  const { stackTraceLimit } = Error;
  const trace = {};
  Error.stackTraceLimit = FRAMES;
  Error.captureStackTrace(trace, callee);
  Error.stackTraceLimit = stackTraceLimit;
  return trace;
}

/** @param {Trace} trace @returns {NodeJS.CallSite[]} */
const framesIn = (trace) => withFrames(() => (Array.isArray(trace.stack) ? trace.stack : []));

/** Older versions of V8 turn a stack into text when it is recorded. */
const READS_LATE = framesIn(traceBelow(traceBelow)).length > 0;

/** @param {Function} callee */
const traceOf = (callee) => (READS_LATE ? traceBelow(callee) : withFrames(() => traceBelow(callee)));

/** Returns the frames below a function that is running. @param {Function} callee */
const framesBelow = (callee) => framesIn(traceOf(callee));

/** Returns nothing for Node.js and for this package. @param {Trace} trace @returns {Caller | undefined} */
function callerIn(trace) {
  const frames = framesIn(trace);
  while (frames.length > 0 && (frames[0].getFileName() ?? HOOKS_FILE) === HOOKS_FILE) frames.shift();
  const file = frames[0]?.getFileName() ?? "node:";
  if (file.startsWith("node:") || file.startsWith(OWN_FOLDER)) return undefined;
  return { isLibrary: /[\\/]node_modules[\\/]/.test(file), frames };
}

/** @param {Function} callee */
const callerOf = (callee) => callerIn(traceOf(callee));

/** Returns the file of the code that has called into this package. */
const callingFile = () =>
  framesBelow(callingFile)
    .map((frame) => frame.getFileName() ?? "node:")
    .find((file) => !file.startsWith("node:") && !file.startsWith(OWN_FOLDER));

/** Reports each `await` and `then` in a room's code, until what it waits for has come. */
function watchPromises() {
  if (!promiseHooks || watched.has(promiseHooks)) return;
  watched.add(promiseHooks);
  /** @type {WeakMap<object, () => void>} */
  const ends = new WeakMap();
  const init = (/** @type {object} */ promise, /** @type {object | undefined} */ parent) => {
    const scope = parent && scopes.getStore();
    if (scope?.activity.tracksPromises)
      ends.set(promise, scope.activity.begin("a callback", scope.seat, traceOf(init)));
  };
  try {
    promiseHooks.createHook({ init, settled: (promise) => ends.get(promise)?.() });
  } catch {
    // Bun has no promise hooks. It has no inspector for closures either, so its rooms stay unless they have hooks of their own.
  }
}

/** @param {any} holder @param {string} name @param {(activity: Scope["activity"], caller: Caller, words: any[], original: Function) => unknown} take returns nothing to decline */
function divert(holder, name, take) {
  const original = holder[name];
  const diverted = (/** @type {any[]} */ ...words) => {
    if (prolongs && String(words[0]).includes("ipc_timeout")) return prolongedTimeout(words[0], words[1], prolongs);
    const activity = scopes.getStore()?.activity;
    const caller = activity && callerOf(diverted);
    return (caller && take(activity, caller, words, original)) ?? original(...words);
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

/** Lets error trackers see an exception that a room has taken. Node.js tells them only of one that nothing catches. @param {unknown} error @param {string} origin */
function tellMonitors(error, origin) {
  outside(() => /** @type {any} */ (process).emit("uncaughtExceptionMonitor", error, origin));
  shutdown.noteContained();
}

function watchProcess() {
  if (watched.has(process)) return;
  watched.add(process);
  for (const holder of [globalThis, timers]) {
    for (const name of ["setTimeout", "setInterval"]) {
      divert(holder, name, (activity, caller, [callback, ms, ...args], original) => {
        if (typeof callback !== "function") return undefined;
        if (activity.owns(caller, callback)) return activity.start("timer", [name, ms], callback, args).handle;
        const timeout = original(callback, ms, ...args);
        if (activity.tracksPromises && !activity.isOver && !FRAMEWORK_FILE.test(caller.frames[0].getFileName() ?? ""))
          activity.foreignTimers.add(timeout, [callback, ...args], caller);
        return timeout;
      });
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
    if (words[0] === "unhandledRejection") {
      if (Reflect.apply(emit, this, words)) return true;
      const isContained = contain();
      if (isContained) tellMonitors(words[1], "unhandledRejection");
      return isContained;
    }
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
  callerIn,
  callingFile,
  framesBelow,
  outside,
  prolongNextTimeout,
  scopes,
  tellMonitors,
  watchEmitter,
  watchPresence,
  watchProcess,
  watchPromises,
};
