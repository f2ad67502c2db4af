// Decides for how long a stopping process keeps the rooms that cannot move, from `drainSeconds` and the platform's
// grace period: the time between its signal and its kill.
"use strict";

const { QuorateError } = require("../error.cjs");
const { warnOnce } = require("./warn.cjs");

const DEFAULT_DRAIN_MS = 12_000;
/** The time for the last saves, the game's `onLeave` and `onDispose`, and leaving the cluster. */
const RESERVE_MS = 8_000;
/** The part of that which even `drainSeconds` may not use. */
const RESERVE_MIN_MS = 3_000;

/** Returns the grace period in milliseconds, or undefined if nothing tells it. @param {NodeJS.ProcessEnv} env */
function graceOf(env) {
  const own = env.QUORATE_GRACE_SECONDS;
  if (own && !(Number(own) > 0))
    throw new QuorateError("CONFIG", `QUORATE_GRACE_SECONDS is a number of seconds above 0, not ${own}`);
  const ofPm2 = env.pm_id === undefined ? undefined : env.kill_timeout;
  const ofRailway = env.RAILWAY_DEPLOYMENT_DRAINING_SECONDS;
  return [Number(own) * 1000, Number(ofPm2), Number(ofRailway) * 1000].find((ms) => ms > 0);
}

/**
 * Returns the time after the signal at which rooms are closed, and the latest to which that may be put off.
 *
 * @param {number | undefined} drainSeconds
 * @param {NodeJS.ProcessEnv} env
 */
function drainTimes(drainSeconds, env) {
  const graceMs = graceOf(env) ?? Infinity;
  const before = (/** @type {number} */ reserveMs) => graceMs - Math.min(reserveMs, graceMs / 2);
  const drainMaxMs = before(RESERVE_MIN_MS);
  if (drainSeconds === undefined)
    return { drainMs: graceMs === Infinity ? DEFAULT_DRAIN_MS : before(RESERVE_MS), drainMaxMs };
  if (drainSeconds * 1000 > drainMaxMs && drainSeconds !== Infinity)
    warnOnce(
      `drainSeconds is ${drainSeconds}, but this process is killed ${graceMs / 1000} s after its signal. Rooms that cannot move end after ${drainMaxMs / 1000} s, so that their onLeave and onDispose run`,
    );
  return { drainMs: Math.min(drainSeconds * 1000, drainMaxMs), drainMaxMs };
}

module.exports = { drainTimes };
