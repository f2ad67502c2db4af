// Takes a room's claim back after this process has lost it, as it does when it is stalled or cut off for a while.
//
// Each save names the copy of the room that has written it, and a process that restores a room writes a save of its own
// before it admits a player. So if the stored save still names this copy, the match has not gone on anywhere else.
//
// Invariant: a room goes on from memory only with that proof.
"use strict";

const { randomBytes } = require("node:crypto");
const { isOutage } = require("../bookkeeping.cjs");
const { outside } = require("./ambient.cjs");
const { PREFIX, unpack } = require("./saves.cjs");
const { sleep } = require("./wait.cjs");

const RETRY_MS = 250;
const COPY_ID_BYTES = 9;

class Tenure {
  #copy = randomBytes(COPY_ID_BYTES).toString("base64url");
  /** @type {Promise<boolean> | undefined} */
  #regaining;

  /** @param {import("./match.cjs").Match} match */
  constructor(match) {
    this.match = match;
  }

  /** The field `owner` of this copy's saves. */
  get owner() {
    return { copy: this.#copy, sign: this.match.fleet.peers.own };
  }

  /**
   * Claims the room again, and returns whether this copy may go on. Waits while the cluster is unavailable. Concurrent
   * calls share one attempt.
   */
  regain() {
    return (this.#regaining ??= outside(() => this.#retry()).finally(() => (this.#regaining = undefined)));
  }

  async #retry() {
    const { match } = this;
    for (; match.stage !== "moved"; await sleep(RETRY_MS)) {
      try {
        const isRegained = await this.#attempt();
        if (isRegained !== undefined) return isRegained;
      } catch (error) {
        if (!isOutage(error)) break;
      }
    }
    return false;
  }

  /** Returns undefined if the caller must try again. */
  async #attempt() {
    const { match } = this;
    const { fleet, room } = match;
    const name = PREFIX + room.roomId;
    // Read first, because claiming the name even for a moment would get in the way of a newer copy.
    if (!this.#isLatest(await fleet.node.saved(name))) return false;
    const claim = await fleet.node.claim(name);
    // Another process may be restoring the room, and may yet fail.
    if (!claim) return (await fleet.node.owner(name))?.epoch === match.claim?.epoch || undefined;
    if (match.stage === "moved" || !this.#isLatest(claim.saved)) {
      await fleet.release(claim, undefined);
      return false;
    }
    match.own(claim);
    if (match.stage === "playing") {
      match.saver.renew();
      fleet.listings.replace(match.internals.listing(room)).catch(() => {});
    }
    return true;
  }

  /** Returns whether no other copy has run since this one. @param {Buffer | null} saved */
  #isLatest(saved) {
    const { claim, saver, plan } = this.match;
    // Other processes delete a save that they cannot restore, and create only a singleton anew.
    if (!saved) return saver.isUnrestorable && !plan.isSingleton;
    // After a planned move, the former owner's last save stays until this copy writes one.
    return unpack(saved)?.owner?.copy === this.#copy || Boolean(claim?.saved?.equals(saved));
  }
}

module.exports = { Tenure };
