// Wraps Node.js timers, presence subscriptions and event emitters, to report them to the `Activity` of the movable room
// in whose async context they are used.
//
// Invariant: for code that belongs to no movable room, each wrapped function behaves as before.
"use strict";

const { basename } = require("node:path");
const { isIpcTimeout } = require("../../internals/colyseus/ipc.cjs");
const { patchTimers } = require("../../internals/node/timers.cjs");
const { FRAMES, OWN_FOLDER, framesIn, traceOf } = require("../../internals/node/stack.cjs");
const { IS_BUNDLED } = require("../../location.cjs");
const { libraryOfFile } = require("../../graph/reflect/packages.cjs");
const { scopes } = require("./scopes.cjs");
const { clearNumbered } = require("./timer-ids.cjs");

const HOOKS_FILE = "node:internal/promise_hooks";
/**
 * Matches the packages of Colyseus and `ws`. Their timers do not block a move, because the next process starts its own.
 */
const FRAMEWORK = /^(@colyseus\/(?!command)|ws$)/;
/** Matches the presence topics that Colyseus uses internally, whose subscriptions are not saved with a room. */
const OWN_TOPICS = /^(ipc:|concurrent:|p:)/;

/** @typedef {{ library?: import("../../graph/reflect/packages.cjs").Library, frames: NodeJS.CallSite[] }} Caller */
/** @typedef {import("../../internals/node/stack.cjs").Trace} Trace */

const watched = new WeakSet();
/** @type {(() => boolean) | undefined} */
let prolongs;

/**
 * Returns the caller at the top of a stack trace, or undefined if that is Node.js or this package.
 *
 * @param {Trace} trace
 * @returns {Caller | undefined}
 */
function callerIn(trace) {
  const frames = framesIn(trace);
  while (frames.length > 0 && (frames[0].getFileName() ?? HOOKS_FILE) === HOOKS_FILE) frames.shift();
  const file = frames[0]?.getFileName() ?? "node:";
  if (file.startsWith("node:") || file.startsWith(OWN_FOLDER)) return undefined;
  return { library: libraryOfFile(file), frames };
}

/** @param {Function} callee */
const callerOf = (callee, frames = FRAMES) => callerIn(traceOf(callee, frames));

/** Returns the name of a caller's function, or else its place. @param {{ frames: NodeJS.CallSite[] }} caller */
const functionOf = ({ frames: [frame] }) =>
  frame.getFunctionName() ?? `the function at ${basename(String(frame.getFileName()))}:${frame.getLineNumber()}`;

/**
 * Wraps a timer function, so that calls in a room's async context go to `take` first.
 *
 * @param {Function} original
 * @param {(activity: import("./activity.cjs").Activity, callee: Function, words: any[]) => unknown} take gets the wrapper as
 *   `callee`, and returns undefined to fall back to the original
 */
function divert(original, take) {
  /** @type {(...words: any[]) => unknown} */
  const diverted = (...words) => {
    if (prolongs && isIpcTimeout(words[0])) return prolongedTimeout(words[0], words[1], prolongs);
    const activity = scopes.getStore()?.activity;
    return (activity && take(activity, diverted, words)) ?? original(...words);
  };
  return diverted;
}

/**
 * Makes the IPC timeout that Colyseus is about to set restart for as long as `mustWait` returns true. Otherwise a call
 * to a room could time out while the room moves. Applies only to a timeout that is set synchronously after this call.
 *
 * @param {() => boolean} mustWait
 */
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

/** Lets `original` clear a room's timer by its number. @param {Function} original */
function acceptNumbers(original) {
  return (/** @type {unknown} */ timer) => {
    if (typeof timer === "number" || typeof timer === "string")
      clearNumbered(Number(timer), scopes.getStore()?.activity);
    return original(timer);
  };
}

function watchProcess() {
  if (watched.has(process)) return;
  watched.add(process);
  patchTimers({
    clear: acceptNumbers,
    set: (original, name) =>
      divert(original, (activity, callee, [callback, ms, ...args]) => {
        if (typeof callback !== "function") return undefined;
        const start = () => activity.start("timer", [name, ms], callback, args).handle;
        if (!IS_BUNDLED && activity.defines(callback)) return start();
        const caller = callerOf(callee);
        if (!caller) return undefined;
        if (activity.owns(caller)) return start();
        const timeout = original(callback, ms, ...args);
        if (activity.tracksPromises && !activity.isOver && !FRAMEWORK.test(caller.library?.name ?? ""))
          activity.foreignTimers.add(timeout, [callback, ...args], caller);
        return timeout;
      }),
    sleep: (original) =>
      divert(original, (activity, callee, [ms, value, options]) => {
        const caller = !options && callerOf(callee);
        if (!caller || !activity.owns(caller)) return undefined;
        return new Promise((resolve) => activity.start("timer", ["setTimeout", ms], resolve, [value]));
      }),
  });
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

/**
 * Wraps a process-wide emitter, so that each listener that a room adds is reported to that room's `Activity`.
 *
 * @param {any} emitter
 */
function watchEmitter(emitter) {
  if (watched.has(emitter) || !Object.isExtensible(emitter)) return;
  watched.add(emitter);
  for (const name of ["on", "addListener", "once"]) {
    const original = emitter[name];
    const add = (/** @type {any[]} */ ...words) => {
      const activity = scopes.getStore()?.activity;
      const caller = activity && words.length === 2 && typeof words[1] === "function" && callerOf(add);
      // Ignore the stack frames: a method of a process-wide object may add the listener on the room's behalf.
      if (!caller || !activity.owns({ ...caller, frames: [] }, words[1])) return original.apply(emitter, words);
      activity.start("listener", [words[0], emitter, name === "once"], words[1]);
      return emitter;
    };
    Object.defineProperty(emitter, name, { value: add, writable: true, configurable: true });
  }
}

module.exports = {
  callerIn,
  callerOf,
  functionOf,
  prolongNextTimeout,
  watchEmitter,
  watchPresence,
  watchProcess,
};
