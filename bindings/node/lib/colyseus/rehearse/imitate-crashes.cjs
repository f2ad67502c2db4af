// The setting `crashEveryMs`: sets rooms back to their last save, so that developers see what a crash does to their game.
"use strict";

const { acquit } = require("../faults/suspect.cjs");
const { releaseClaim } = require("../save/release-claim.cjs");
const { sleep } = require("../wait.cjs");
const { warnOnce } = require("../../warnings.cjs");

/** @typedef {import("../room/match.cjs").Match} Match */
/** @typedef {import("../../../index.js").Node} Node */
/** @typedef {import("../lifecycle.cjs").Lifecycle} Lifecycle */

/**
 * Breaks a room's connections, and stops it without a last save. It is then restored like any room without an owner.
 *
 * @param {Match} match
 * @param {Node} node
 * @param {Lifecycle} lifecycle
 */
async function crash(match, node, lifecycle) {
  const { room } = match;
  const { claim } = match.status;
  for (const { ref } of room.clients) ref.terminate();
  await match.stop();
  // If the cluster is down, the release below waits for it.
  await acquit(node, room.roomId).catch(() => {});
  if (claim) await releaseClaim(claim, undefined, lifecycle);
}

/** @param {ReadonlyMap<string, Match>} byId @param {Node} node @param {Lifecycle} lifecycle @param {number} ms */
async function keepCrashing(byId, node, lifecycle, ms) {
  warnOnce("QUORATE_IMITATED_CRASHES", `'crashEveryMs' sets each room back to its last save every ${ms} ms`);
  while (!lifecycle.isLeaving) {
    const matches = [...byId.values()];
    await sleep(ms, undefined, { ref: false });
    for (const match of lifecycle.isLeaving ? [] : matches) {
      // Each crash would restart the wait for the players, and the replay of their inputs.
      const hasRecovered = !match.activity.inbox.isHolding && !match.seats.absentPlayers.isAwaiting;
      if (match.status.isOpen && hasRecovered && !match.status.isAboutToMove && !match.status.isEnding)
        lifecycle.track(crash(match, node, lifecycle));
    }
  }
}

module.exports = { keepCrashing };
