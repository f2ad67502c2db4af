// Waiting with a deadline.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");

/** Returns whether the condition came true in time. @param {() => unknown} condition @param {number} ms */
async function until(condition, ms, everyMs = 10) {
  for (const end = performance.now() + ms; !(await condition()); await sleep(everyMs)) if (performance.now() >= end) return false;
  return true;
}

/** Returns the result of a promise, or nothing if that takes too long. @template T @param {Promise<T>} promise @param {number} ms @returns {Promise<T | undefined>} */
function within(promise, ms) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, Math.min(Math.max(0, ms), 2 ** 31 - 1));
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

/** Returns a promise with the functions that settle it. */
function signal() {
  /** @type {{ promise: Promise<any>, resolve: (value?: any) => void, reject: (error: unknown) => void }} */
  const made = /** @type {any} */ ({});
  made.promise = new Promise((resolve, reject) => Object.assign(made, { resolve, reject }));
  made.promise.catch(() => {});
  return made;
}

module.exports = { signal, sleep, until, within };
