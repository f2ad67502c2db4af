// The game's own `save(room)`. Unlike an automatic save, it waits until the save would survive the loss of this machine.
//
// Invariant: an outage of the store rejects only a strict save. Most games do not catch the error, and would crash.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { warn } = require("../../warnings.cjs");

const WARNING_INTERVAL_MS = 60_000;
let warnedAt = -Infinity;

/**
 * @param {import("../room/match.cjs").Match} match
 * @param {boolean} isStrict
 */
async function saveExplicitly(match, isStrict) {
  const { fleet } = match;
  const { callClock } = match.activity;
  let failovers;
  do {
    failovers = fleet.outage.failovers;
    await callClock.stopFor(match.saver.saveOrFail());
    try {
      await callClock.stopFor(isStrict ? fleet.node.durable() : outside(() => fleet.durability.confirm(match.status)));
    } catch (error) {
      // A node that leaves passes its writes on, but can no longer confirm that.
      const isKept = error instanceof QuorateError && (error.code === "NOTSTORED" || error.code === "STOPPED");
      if (isStrict || !isKept) throw error;
      report(match.room.roomId, error);
    }
    // A failover may have undone the save before the wait began.
  } while (failovers !== fleet.outage.failovers && match.status.stage === "playing");
}

/**
 * @param {string} roomId
 * @param {Error} error
 */
function report(roomId, error) {
  if (performance.now() - warnedAt < WARNING_INTERVAL_MS) return;
  warnedAt = performance.now();
  warn(
    "QUORATE_SAVE_NOT_STORED",
    `the room ${roomId} plays on, but the loss of this machine could undo its save(): ${error.message}`,
  );
}

module.exports = { saveExplicitly };
