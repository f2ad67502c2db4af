// Gives up a claim, so that another process can take it. A claim that stayed here would keep its room from being restored.
"use strict";

const { backOff, sleep } = require("../wait.cjs");
const { warn } = require("../../warnings.cjs");

const RELEASE_TRIES = 5;
const RELEASE_PAUSE_MS = 100;

/**
 * Releases a claim with `last` as its final save, retrying on errors. After `RELEASE_TRIES` failures, releases it
 * with the previous save.
 *
 * @param {import("../../../index.js").Claim} claim
 * @param {Buffer | undefined} last
 * @param {import("../lifecycle.cjs").Lifecycle} lifecycle
 */
async function releaseClaim(claim, last, lifecycle) {
  for (let tries = 1, pause = RELEASE_PAUSE_MS; !claim.lost.aborted; tries++) {
    try {
      return await claim.release(last);
    } catch (error) {
      if (last && tries >= RELEASE_TRIES) {
        warn(
          "QUORATE_ROOM_SET_BACK",
          `${claim.name} goes on from an earlier save: ${/** @type {Error} */ (error).message}`,
        );
        last = undefined;
      } else if (tries > RELEASE_TRIES && lifecycle.isLeaving) {
        // Give up: the cluster releases the claim when this node's session ends.
        return;
      }
      if (tries > RELEASE_TRIES) pause = backOff(pause);
      await sleep(pause);
    }
  }
}

module.exports = { releaseClaim };
