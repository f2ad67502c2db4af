// The game's own `save(room)`. Unlike an automatic save, it waits until the save would survive the loss of this machine.
//
// Most games do not catch its errors. So it waits through an outage unless it is strict, and an error that nothing
// catches does not end the process.
//
// Invariant: it resolves only when no crash can take the room back before the call.
"use strict";

const { isOutage } = require("../../client/bookkeeping.cjs");
const { QuorateError } = require("../../error.cjs");
const { surviveRejection } = require("../../matchmaking/unhandled-rejections.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { sleep, within } = require("../wait.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

/** How long a strict save waits for the store. */
const STRICT_MS = 5_000;
/** How long a save goes on waiting once its room has to move. The move waits a little longer for the game's call. */
const MOVE_WAIT_MS = 5_500;
/** A save ends this long before the deadline of a shutdown, which leaves time to move its room. */
const DEADLINE_MARGIN_MS = 3_000;
const LOOK_MS = 100;
const RETRY_MS = 250;

/** @typedef {import("../room/match.cjs").Match} Match */

/** Returns a function that tells whether a save has waited for as long as it can. @param {Match} match @param {boolean} isStrict */
function limitOf({ status, fleet: { lifecycle } }, isStrict) {
  const end = isStrict ? performance.now() + STRICT_MS : Infinity;
  let moveEnd = Infinity;
  return () => {
    const now = performance.now();
    const hasToMove = lifecycle.isLeaving || status.isAboutToMove || status.stage === "moved";
    moveEnd = hasToMove ? Math.min(moveEnd, now + MOVE_WAIT_MS) : Infinity;
    return now >= Math.min(end, moveEnd, lifecycle.isLeaving ? lifecycle.deadline - DEADLINE_MARGIN_MS : Infinity);
  };
}

/** Waits until the committed saves are safe. @param {Match} match @param {() => boolean} isTooLate */
async function awaitStore({ fleet }, isTooLate) {
  const stored = fleet.durability.confirm().then(() => true);
  while (!(await within(stored, LOOK_MS)))
    if (isTooLate()) throw new QuorateError("NOTSTORED", "NOTSTORED the room is saved, but its upload has not ended");
}

/** @param {Match} match @param {boolean} isStrict */
async function saveSafely(match, isStrict) {
  const { status, saver } = match;
  const { outage } = match.fleet;
  const isTooLate = limitOf(match, isStrict);
  /** The count of failovers before the committed save. A later one may have undone that save. @type {number | undefined} */
  let failovers;
  for (;;) {
    try {
      const before = outage.failovers;
      if (failovers !== before) await saver.saveOrFail();
      failovers = before;
      await awaitStore(match, isTooLate);
      if (failovers === outage.failovers || status.stage === "over") return;
    } catch (error) {
      const { code } = Object(error);
      const mayPass = code === "NOTSTORED" || ((isOutage(error) || code === "LOST") && status.stage === "playing");
      if (isStrict || !mayPass || isTooLate()) throw error;
      if (code !== "NOTSTORED") failovers = undefined;
      await sleep(RETRY_MS);
    }
  }
}

/** @param {Match} match @param {boolean} isStrict */
async function saveExplicitly(match, isStrict) {
  const { activity, delivery, room } = match;
  try {
    await activity.callClock.stopFor(outside(() => delivery.awaitInCall(saveSafely(match, isStrict))));
  } catch (error) {
    surviveRejection(error, () => {
      delivery.stall.noteCutOff();
      warnOnce(
        "QUORATE_SAVE_FAILED",
        `save() has failed in a room '${room.roomName}', and nothing catches its error. The code after that call has not run, but the process goes on: ${messageOf(error)}`,
      );
    });
    throw error;
  }
}

module.exports = { saveExplicitly };
