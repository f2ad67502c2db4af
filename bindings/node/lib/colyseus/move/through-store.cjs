// Releases a Colyseus server's movable rooms for its successor, in a hand-over through the store (see
// `store-hand-over.cjs`).
//
// Invariant: once the node hears that this server is ready, no room runs here that the successor could restore.
"use strict";

const { Departure } = require("./departure.cjs");
const { YOUNG_MS } = require("../players/reconnect-timeout.cjs");
const { sleep, until } = require("../wait.cjs");
const { messageOf, warn } = require("../../warnings.cjs");

// The node waits 15 s for these three steps together.
/** How long to wait for the players that are joining. */
const JOINS_MS = 2_000;
/** How long to wait until the newest player's client would reconnect. */
const MATURE_MS = YOUNG_MS + 1_000;
/** How long a room that cannot move right now is tried. The players of the other rooms wait meanwhile. */
const PATIENCE_MS = 2_000;
const RETRY_MS = 100;

/** @typedef {import("../room/match.cjs").Match} Match */

/** @param {Match} match @param {AbortSignal} cancelled */
async function release(match, cancelled) {
  const isToGo = () => match.status.stage === "playing" && !match.status.isEnding && !cancelled.aborted;
  let cause = "";
  for (const end = performance.now() + PATIENCE_MS; isToGo() && performance.now() < end;) {
    await new Departure(match, true).release().catch((error) => {
      cause = messageOf(error);
      return sleep(RETRY_MS);
    });
  }
  if (!isToGo() || match.saver.isUnrestorable) return;
  // The successor restores the stored save, so this copy must not play on.
  warn("QUORATE_ROOM_SET_BACK", `the room ${match.room.roomId} goes on from its last save: ${cause}`);
  await match.stopAndRelease();
}

/**
 * Saves and releases all movable rooms, and disconnects their players so that they reconnect. The rooms go together,
 * because none continues before the last has gone.
 *
 * @param {ReadonlyMap<string, Match>} byId
 * @param {() => boolean} isIdle whether no join and no restore is in flight
 * @param {AbortSignal} cancelled
 */
async function releaseRooms(byId, isIdle, cancelled) {
  const matches = () => [...byId.values()];
  const wait = (/** @type {() => boolean} */ isReady, /** @type {number} */ ms) =>
    until(() => cancelled.aborted || isReady(), ms, RETRY_MS);
  const hasNoJoins = () =>
    isIdle() && matches().every(({ room, internals }) => internals.reservations(room).length === 0);
  await wait(hasNoJoins, JOINS_MS);
  await wait(() => matches().every(({ joinedAt }) => performance.now() - joinedAt >= YOUNG_MS), MATURE_MS);
  await Promise.all(matches().map((match) => release(match, cancelled)));
}

module.exports = { releaseRooms };
