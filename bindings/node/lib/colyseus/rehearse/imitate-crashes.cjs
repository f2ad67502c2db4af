// The setting `crashEveryMs`: sets rooms back to their last save, so that developers see what a crash does to their game.
"use strict";

const { acquit } = require("../faults/suspect.cjs");
const { releaseClaim } = require("../save/release-claim.cjs");
const { sleep } = require("../wait.cjs");
const { warnOnce } = require("../../warnings.cjs");

/**
 * Breaks a room's connections, and stops it without a last save. It is then restored like any room without an owner.
 *
 * @param {import("../room/match.cjs").Match} match
 */
async function crash(match) {
  const { room, fleet, claim } = match;
  for (const { ref } of room.clients) ref.terminate();
  await match.stop();
  // If the cluster is down, the release below waits for it.
  await acquit(fleet, room.roomId).catch(() => {});
  if (claim) await releaseClaim(claim, undefined, fleet.lifecycle);
}

/** @param {import("../fleet.cjs").Fleet} fleet @param {number} ms */
async function keepCrashing(fleet, ms) {
  warnOnce("QUORATE_IMITATED_CRASHES", `'crashEveryMs' sets each room back to its last save every ${ms} ms`);
  while (!fleet.lifecycle.isLeaving) {
    const matches = [...fleet.matches.values()];
    await sleep(ms, undefined, { ref: false });
    for (const match of fleet.lifecycle.isLeaving ? [] : matches) {
      // Each crash would restart the wait for the players, and the replay of their inputs.
      const hasRecovered = !match.activity.inbox.isHolding && !match.seats.standIns.isAwaiting;
      if (match.isOpen && hasRecovered && !match.isAboutToMove && !match.isEnding) fleet.lifecycle.track(crash(match));
    }
  }
}

module.exports = { keepCrashing };
