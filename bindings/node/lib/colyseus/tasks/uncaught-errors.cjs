// Keeps an uncaught error of a restored room from ending the process. A bad save would otherwise crash every process
// that restores it.
//
// Invariant: nothing here catches an error. It unwinds the same code and reaches the same listeners as in a room that
// has never moved. Only the end of the process, by Node.js, Colyseus or a tracker, becomes the end of the room.
"use strict";

const { interceptEvents, watchListenerCount } = require("../../internals/node/process.cjs");
const { shutdown } = require("../../process/shutdown.cjs");
const { outside, scopes } = require("./scopes.cjs");

const EVENTS = ["uncaughtException", "uncaughtExceptionMonitor", "unhandledRejection"];
/** How long an error is remembered. Colyseus may await the driver before it lets the error of a hook escape. */
const REMEMBER_MS = 10_000;
const REMEMBERED_MAX = 1_000;

/** @typedef {import("./activity.cjs").Activity} Activity */

/**
 * The room that each recent error came from. Its async context may be gone by the time that the error is uncaught.
 *
 * @type {Map<unknown, { activity: Activity, number: number, expiry: NodeJS.Timeout }>}
 */
const sources = new Map();
let count = 0;
/** The error that the process' listeners are hearing now. @type {{ error: unknown, isFatal: boolean } | undefined} */
let current;
let isWatching = false;
/** The latest error of a restored room that the process' listeners have heard. @type {{ number: number, stack?: string, at: number } | undefined} */
let last;

/** Returns that error if it is at most `ms` old. @param {number} ms */
const lastUncaught = (ms) => (last && Date.now() - last.at <= ms ? last : undefined);

/** Returns how many errors have been noted so far. */
const errorCount = () => count;

/** @param {unknown} error */
function forget(error) {
  clearTimeout(sources.get(error)?.expiry);
  sources.delete(error);
}

/**
 * Notes that `error` has left a call of a room's code, unless it came from a room that was called in turn. Returns it.
 *
 * @param {Activity} activity
 * @param {unknown} error
 * @param {number} since the `errorCount` at the start of the call
 */
function noteError(activity, error, since) {
  if (!activity.onError || (sources.get(error)?.number ?? 0) > since) return error;
  forget(error);
  if (sources.size >= REMEMBERED_MAX) forget(sources.keys().next().value);
  const expiry = outside(() => setTimeout(forget, REMEMBER_MS, error).unref());
  sources.set(error, { activity, number: ++count, expiry });
  return error;
}

/** Returns the room that an uncaught error came from. Colyseus wraps the errors of some hooks. @param {any} error */
const sourceOf = (error) => (sources.get(error) ?? sources.get(error?.cause ?? error) ?? scopes.getStore())?.activity;

/**
 * Returns whether a shutdown because of `error` must be skipped. If so, the room that has thrown it ends instead.
 *
 * @param {unknown} error
 */
function endsOnlyItsRoom(error) {
  if (!current || !Object.is(current.error, error)) return false;
  current.isFatal = true;
  return true;
}

/** @param {Activity} activity @param {unknown} error @param {() => boolean} tellListeners */
function handleException(activity, error, tellListeners) {
  const outer = current;
  const heard = { error, isFatal: false };
  current = heard;
  // An error tracker, such as Sentry's or PM2's, counts the listeners and exits if it is alone, as Node.js would without
  // it. So a listener that counts is given company, and only the room ends.
  const company = () => {};
  const isAlone = process.listenerCount("uncaughtException") === 1;
  const stopWatching = watchListenerCount("uncaughtException", () => {
    if (!isAlone || heard.isFatal) return;
    heard.isFatal = true;
    process.on("uncaughtException", company);
  });
  try {
    if (tellListeners() && !heard.isFatal) return;
  } finally {
    current = outer;
    stopWatching();
    process.off("uncaughtException", company);
  }
  shutdown.noteContained();
  activity.onError?.(error);
}

/** Wraps `process.emit`. A listener would count as a handler of all errors, for Node.js and for error trackers. */
function watchErrors() {
  if (isWatching) return;
  isWatching = true;
  /**
   * The source of the last rejection. If that is not handled, Node.js raises it next, maybe as another object.
   *
   * @type {WeakRef<Activity> | undefined}
   */
  let rejecter;
  interceptEvents((words, emit) => {
    const [name, error, origin] = words;
    if (!EVENTS.includes(name)) return emit(...words);
    const isWrapped = origin === "unhandledRejection" && error?.code === "ERR_UNHANDLED_REJECTION";
    const activity = (isWrapped && rejecter?.deref()) || sourceOf(error);
    // What a listener starts, such as the timer of a tracker, belongs to the process.
    const tellListeners = () => outside(() => emit(...words));
    if (name === "unhandledRejection") rejecter = activity && new WeakRef(activity);
    if (activity?.onError)
      last = {
        number: activity.number,
        stack: error instanceof Error ? String(error.stack) : undefined,
        at: Date.now(),
      };
    if (name !== "uncaughtException" || !activity?.onError) return tellListeners();
    handleException(activity, error, () => !activity.isCopy && tellListeners());
    return true;
  });
}

module.exports = { endsOnlyItsRoom, errorCount, lastUncaught, noteError, watchErrors };
