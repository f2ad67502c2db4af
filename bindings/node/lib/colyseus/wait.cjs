// Async helpers: polling, timeouts, and time slicing of the event loop.
"use strict";

const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");

/** The time budget per event loop turn, shared by all callers of `timeSlice`. */
const SLICE_MS = 8;
/** @type {Array<(value?: unknown) => void>} */
const queued = [];

/**
 * Returns the delay that follows `ms` in an exponential backoff.
 *
 * @param {number} ms
 */
const backOff = (ms, maxMs = 1_000) => Math.min(ms * 1.5, maxMs);

/**
 * Polls `condition` for up to `ms`, and returns whether it became true. The interval grows from `everyMs` to
 * `everyMaxMs`.
 *
 * @param {() => unknown} condition
 * @param {number} ms
 */
async function until(condition, ms, everyMs = 10, everyMaxMs = everyMs) {
  for (const end = performance.now() + ms; !(await condition()); everyMs = backOff(everyMs, everyMaxMs)) {
    if (performance.now() >= end) return false;
    await sleep(everyMs);
  }
  return true;
}

/**
 * Resolves in an event loop turn whose `SLICE_MS` budget is not used up. Awaiting this between pieces of work keeps the
 * work for many rooms from blocking the game loops.
 */
function timeSlice() {
  return new Promise((resolve) => queued.push(resolve) === 1 && runQueued());
}

async function runQueued() {
  for (let end = 0; queued.length > 0; queued.shift()) {
    if (performance.now() >= end) end = await nextTurn().then(() => performance.now() + SLICE_MS);
    queued[0]();
    // `nextTick` fires after all pending promise callbacks, so the caller has done its work by then.
    await new Promise((resolve) => process.nextTick(resolve));
  }
}

/** Returns the result of a promise, or nothing if that takes too long. @template T @param {Promise<T>} promise @param {number} ms @returns {Promise<T | undefined>} */
function within(promise, ms) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, Math.min(Math.max(0, ms), 2 ** 31 - 1));
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

/**
 * Like `Promise.withResolvers`, but a rejection that nobody awaits is no error.
 *
 * @returns {{ promise: Promise<any>, resolve: (value?: any) => void, reject: (error: unknown) => void }}
 */
function signal() {
  const made = Promise.withResolvers();
  made.promise.catch(() => {});
  return made;
}

module.exports = { backOff, signal, sleep, timeSlice, until, within };
