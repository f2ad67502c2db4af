// Replaces the timers and clocks of this process with ones that only the test advances. Load it before all other code.
"use strict";

const { AsyncResource } = require("node:async_hooks");
const timers = require("node:timers");
const promises = require("node:timers/promises");

/** quorate sleeps at most this long between two checks of a condition. Such sleeps take no time here. */
const POLL_MAX_MS = 25;
const EPOCH = Date.now();

const pending = new Set();
const polls = [];
let now = 0;
let count = 0;

/** Has the members of Node.js' own class that quorate uses. */
class Timeout {
  #context = new AsyncResource("Timeout");
  #callback;
  #isCleared = false;

  constructor(callback, ms, args, repeats) {
    this.id = ++count;
    this.#callback = () => callback.apply(this, args);
    this._idleTimeout = Number(ms) || 0;
    this._repeat = repeats ? this._idleTimeout || 1 : null;
    this.ms = this._idleTimeout;
    this.refresh();
  }

  refresh() {
    if (this.#isCleared) return this;
    this.dueAt = now + this._idleTimeout;
    this._destroyed = false;
    pending.add(this);
    return this;
  }

  close() {
    this.#isCleared = this._destroyed = true;
    pending.delete(this);
  }

  /** Runs the callback in a turn of its own, so that its exception is an uncaught one. */
  fire() {
    this.#context.runInAsyncScope(setImmediate, null, () => {
      if (this.#isCleared) return;
      if (this._repeat) this.dueAt = now + this._repeat;
      else this._destroyed = pending.delete(this);
      this.#callback();
    });
  }

  ref() {
    return this;
  }

  unref() {
    return this;
  }

  hasRef() {
    return true;
  }

  [Symbol.toPrimitive]() {
    return this.id;
  }
}

const realNow = performance.now.bind(performance);
const realSleep = promises.setTimeout;
const clear = (timeout) => timeout?.close?.();
for (const holder of [globalThis, timers])
  Object.assign(holder, {
    setTimeout: (callback, ms, ...args) => new Timeout(callback, ms, args, false),
    setInterval: (callback, ms, ...args) => new Timeout(callback, ms, args, true),
    clearTimeout: clear,
    clearInterval: clear,
  });
promises.setTimeout = (ms, value) =>
  new Promise((resolve) =>
    ms <= POLL_MAX_MS ? polls.push(() => resolve(value)) : new Timeout(resolve, ms, [value], false),
  );
Date.now = () => EPOCH + Math.round(now);
performance.now = () => now;

/** Orders timers that are due together by something that a move keeps. Those of seats, which have odd periods, go first. */
const rankOf = ({ ms }) => (ms % 50 === 0 ? -ms : -(2 ** 31));
/** Compares two times. Sums of fractional delays differ by rounding errors, which must not count. */
const compareTimes = (a, b) => Math.round(1000 * (a - b));
const precedes = (a, b) => (compareTimes(a.dueAt, b.dueAt) || rankOf(a) - rankOf(b) || a.id - b.id) < 0;

/** Fires the next timer that is due by `end`, and returns true. Without one, sets the clock to `end`. */
function fireNext(end) {
  let next;
  for (const one of pending) if (compareTimes(one.dueAt, end) <= 0 && (!next || precedes(one, next))) next = one;
  now = next ? Math.max(now, next.dueAt) : end;
  next?.fire();
  return next !== undefined;
}

/** Ends the short sleeps, and returns whether there were any. */
const wakePolls = () => polls.splice(0).map((wake) => wake()).length > 0;

const timersOf = (ms) => [...pending].filter((one) => one.ms === ms);

module.exports = { fireNext, now: () => now, realNow, realSleep, timersOf, wakePolls };
