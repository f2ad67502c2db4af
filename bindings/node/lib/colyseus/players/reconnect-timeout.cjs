// The time that a player has left to reconnect.
//
// Invariant: it does not run out while quorate keeps the player out, nor before the player's next attempt after that.
"use strict";

const { outside } = require("../tasks/scopes.cjs");

const TICK_MAX_MS = 500;
/** How long a player needs to reconnect. The Colyseus SDK retries at least every 5 s. */
const GRACE_MS = 8_000;
/**
 * How long after its join a client must not be disconnected. The Colyseus SDK does not reconnect in the first 5 s; the
 * rest is a margin.
 */
const YOUNG_MS = 5_300;

/**
 * Calls `expire` after `ms`, not counting the time in which `isKeptOut` returns true. It counts ticks, so a stall of
 * this process does not count either. `clearTimeout` cancels the timer.
 *
 * @param {number} ms
 * @param {() => boolean} isKeptOut
 * @param {() => void} expire
 * @returns {{ timer: NodeJS.Timeout, leftMs: () => number }}
 */
function countDown(ms, isKeptOut, expire) {
  let ticks = Math.max(1, Math.ceil(ms / TICK_MAX_MS));
  const tickMs = Math.max(1, ms / ticks);
  let tickedAt = performance.now();
  const tick = () => {
    tickedAt = performance.now();
    ticks = isKeptOut() ? Math.max(ticks, Math.ceil(GRACE_MS / tickMs)) : ticks - 1;
    if (ticks > 0) return;
    clearInterval(timer);
    expire();
  };
  const timer = outside(() => setInterval(tick, tickMs).unref());
  return { timer, leftMs: () => ticks * tickMs - Math.min(tickMs, performance.now() - tickedAt) };
}

module.exports = { GRACE_MS, YOUNG_MS, countDown };
