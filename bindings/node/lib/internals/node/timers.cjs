// The private fields of Node.js' timers, and the patches of its timer functions and clocks.
"use strict";

const { syncBuiltinESMExports } = require("node:module");
const os = require("node:os");
const timers = require("node:timers");
const promises = require("node:timers/promises");

/** The longest delay that Node.js supports. A timer is set to this so that it does not fire. */
const NEVER_MS = 2 ** 31 - 1;
/** Bun and Deno imitate the fields that `reschedule` writes, but need not obey them. */
const CAN_RESCHEDULE = !process.versions.bun && !process.versions.deno;

/** Makes a timer of Node.js fire next in `ms`. An interval then goes on with its own period. @param {any} timeout @param {number} ms */
function rearm(timeout, ms) {
  timeout._idleTimeout = Math.max(1, Math.round(ms));
  Object.getPrototypeOf(timeout).refresh?.call(timeout);
}

/**
 * Makes an interval fire in `ms`, which may be 0, and then every `periodMs`. In its own callback, only `periodMs` counts.
 *
 * @param {any} interval
 * @param {number} ms
 * @param {number} periodMs
 */
function reschedule(interval, ms, periodMs) {
  interval._repeat = periodMs;
  interval._idleTimeout = ms;
  interval.refresh();
}

/** Returns whether a timer has fired or was cleared; undefined for a fake one. @param {any} timeout @returns {boolean | undefined} */
const hasEnded = (timeout) => timeout._destroyed;

/** The delays of the postponed timeouts. @type {WeakMap<object, number>} */
const ownDelays = new WeakMap();

/** Makes a pending timeout fire only in `ms`, unless `restart` is called for it. @param {any} timeout @param {number} ms */
function postpone(timeout, ms) {
  if (!timeout || hasEnded(timeout) !== false || !CAN_RESCHEDULE || ownDelays.has(timeout)) return;
  ownDelays.set(timeout, timeout._idleTimeout);
  rearm(timeout, ms);
}

/** Starts a postponed timeout afresh with its own delay, unless it has ended. @param {any} timeout */
function restart(timeout) {
  const ms = ownDelays.get(timeout);
  ownDelays.delete(timeout);
  if (ms !== undefined && !hasEnded(timeout)) rearm(timeout, ms);
}

/** Returns the period of an interval, or null for a timeout. @param {any} timeout @returns {number | null} */
const periodOf = (timeout) => timeout._repeat;

/** @typedef {(original: Function, name: string) => Function} Wrap returns the replacement of a function */

/** @param {any} holder @param {string} name @param {Wrap} wrap */
function replace(holder, name, wrap) {
  const original = holder[name];
  holder[name] = Object.defineProperties(wrap(original, name), Object.getOwnPropertyDescriptors(original));
}

/** Replaces the functions that set and clear timers, and the one that sleeps. @param {Record<"set" | "clear" | "sleep", Wrap>} wraps */
function patchTimers({ set, clear, sleep }) {
  for (const holder of [globalThis, timers]) {
    for (const name of ["clearTimeout", "clearInterval"]) replace(holder, name, clear);
    for (const name of ["setTimeout", "setInterval"]) replace(holder, name, set);
  }
  replace(promises, "setTimeout", sleep);
  syncBuiltinESMExports();
}

/**
 * Replaces the clocks that count from the start of the process or the machine.
 *
 * @param {Record<"now" | "timeOrigin" | "uptime" | "osUptime", () => number> & { hrtime: NodeJS.HRTime }} clocks
 */
function patchClocks({ now, timeOrigin, uptime, osUptime, hrtime }) {
  Object.defineProperty(performance, "now", { value: now, writable: true, configurable: true });
  Object.defineProperty(performance, "timeOrigin", { get: timeOrigin, configurable: true });
  Object.assign(process, { uptime, hrtime });
  Object.assign(os, { uptime: osUptime });
  syncBuiltinESMExports();
}

module.exports = {
  CAN_RESCHEDULE,
  NEVER_MS,
  hasEnded,
  patchClocks,
  patchTimers,
  periodOf,
  postpone,
  rearm,
  reschedule,
  restart,
};
