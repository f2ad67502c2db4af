// Decides for how long a stopping process keeps the rooms that cannot move, from `drainSeconds` and the platform's
// grace period: the time between its signal and its kill.
"use strict";

const { QuorateError } = require("../../error.cjs");
const addon = require("../../native.cjs");
const { entriesOf } = require("../../process/variables.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

const DEFAULT_DRAIN_MS = 12_000;
/** The time for the last saves, the game's `onLeave` and `onDispose`, and leaving the cluster. */
const RESERVE_MS = 8_000;
/** The part of that which a short grace period or `drainSeconds` must leave. */
const RESERVE_MIN_MS = 3_000;

/**
 * Returns the grace period in milliseconds, or undefined if nothing tells it.
 *
 * @param {NodeJS.ProcessEnv} env
 * @param {boolean} mayBeRaised whether the game has set `drainSeconds`, and so may have raised the platform's default
 * @returns {number | undefined}
 */
function graceOf(env, mayBeRaised) {
  try {
    return addon.gracePeriodMs(entriesOf(env), mayBeRaised) ?? undefined;
  } catch (error) {
    throw new QuorateError("CONFIG", messageOf(error));
  }
}

/**
 * Returns the time after the signal at which rooms are closed, the same after an uncaught exception, and the latest to
 * which that may be put off.
 *
 * @param {number | undefined} drainSeconds
 * @param {NodeJS.ProcessEnv} env
 */
function drainTimes(drainSeconds, env) {
  const graceMs = graceOf(env, drainSeconds !== undefined) ?? Infinity;
  const drainMaxMs = graceMs - Math.min(RESERVE_MIN_MS, graceMs / 2);
  // No kill follows an exception, and the process is restarted only once it has ended.
  const crashMs = drainSeconds === undefined ? DEFAULT_DRAIN_MS : drainSeconds * 1000;
  const wantedMs = drainSeconds === undefined && graceMs < Infinity ? Math.max(crashMs, graceMs - RESERVE_MS) : crashMs;
  if (drainSeconds !== undefined && drainSeconds < Infinity && wantedMs > drainMaxMs)
    warnOnce(
      "QUORATE_DRAIN_TOO_LONG",
      `drainSeconds is ${drainSeconds}, but this process is killed ${graceMs / 1000} s after its signal. Rooms that cannot move end after ${drainMaxMs / 1000} s, so that their onLeave and onDispose run`,
    );
  return { drainMs: Math.min(wantedMs, drainMaxMs), crashMs, drainMaxMs };
}

module.exports = { drainTimes };
