// Checks that this process still owns a room, and takes the room's claim back after this process has lost it, as it does
// when it is stalled or cut off for a while.
//
// Each save names the copy of the room that has written it, and a process that restores a room writes a save of its own
// before it admits a player. So if the stored save still names this copy, the match has not gone on anywhere else.
//
// Invariant: a room goes on from memory only with that proof.
"use strict";

const { randomBytes } = require("node:crypto");
const { isOutage } = require("../../client/bookkeeping.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { PREFIX, unpack } = require("../save/format.cjs");
const { releaseClaim } = require("../save/release-claim.cjs");
const { sleep } = require("../wait.cjs");

const RETRY_MS = 250;
const COPY_ID_BYTES = 9;
const TICK_MS = 500;
/** A longer time between two ticks is a stall, in which another process may have taken the rooms. */
const STALL_MS = 1_200;
/** How long after a stall the node may take to learn what it has lost. */
const WAKING_MS = 10_000;

/** The wall clock of the last tick, which also counts a suspension of the machine. @type {number | undefined} */
let tickedAt;
let wokeAt = -Infinity;

/** Returns when the latest stall of this process has ended. */
function lastWake() {
  if (tickedAt === undefined) outside(() => setInterval(lastWake, TICK_MS).unref());
  else if (Math.abs(Date.now() - tickedAt) > STALL_MS) wokeAt = performance.now();
  tickedAt = Date.now();
  return wokeAt;
}

class Ownership {
  /** The `lastWake` before the latest proof of ownership. */
  #provenFor = lastWake();
  #copy = randomBytes(COPY_ID_BYTES).toString("base64url");
  /** @type {Promise<boolean> | undefined} */
  #regaining;
  /** @type {Promise<boolean> | undefined} */
  #proving;

  /** @param {import("../room/match.cjs").Match} match */
  constructor(match) {
    this.match = match;
  }

  /** The field `owner` of this copy's saves. */
  get owner() {
    return { copy: this.#copy, sign: this.match.fleet.peers.own };
  }

  /** Whether there is any sign that the match may be going on in another process, or is about to. */
  get isInDoubt() {
    const { fleet } = this.match;
    const { stage, frozen, claim } = this.match.status;
    if (stage !== "playing" && stage !== "over") return false;
    if (frozen) return true;
    if (fleet.outage.isHalted) return !fleet.settings.playsWhenCutOff;
    return Boolean(claim?.lost.aborted) || this.hasJustWoken;
  }

  /** Whether this process has stalled, and may not know yet that it has lost the room. */
  get hasJustWoken() {
    return lastWake() > this.#provenFor && performance.now() - wokeAt < WAKING_MS;
  }

  /** Waits until the game's hooks may run here, and returns false if they never may. Concurrent calls end in order. */
  prove() {
    return (this.#proving ??= outside(() => this.#awaitProof()).finally(() => (this.#proving = undefined)));
  }

  /** Like `prove`, for telling the game that a player has not come back. That hook could be what crashes a room on trial. */
  mayDrop() {
    const { fleet, room } = this.match;
    return fleet.vacantRooms.startOf(room.roomId)?.then(() => this.prove()) ?? this.prove();
  }

  async #awaitProof() {
    const { match } = this;
    const { outage, settings } = match.fleet;
    for (; ; await sleep(RETRY_MS)) {
      const wake = lastWake();
      const playsOn = match.status.stage === "playing" && outage.isHalted && settings.playsWhenCutOff;
      const isOwner = playsOn || (await match.confirmOwnership());
      if (match.status.stage === "moved" || match.status.stage === "over") return match.confirmOwnership();
      if (!isOwner || match.status.frozen) continue;
      // An answer from before a stall proves nothing.
      if (!playsOn && (lastWake() !== wake || match.status.claim?.lost.aborted)) continue;
      this.#provenFor = wake;
      return true;
    }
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
    for (; match.status.stage !== "moved"; await sleep(RETRY_MS)) {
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
    if (!claim) return (await fleet.node.owner(name))?.epoch === match.status.claim?.epoch || undefined;
    if (match.status.stage === "moved" || !this.#isLatest(claim.saved)) {
      await releaseClaim(claim, undefined, fleet.lifecycle);
      return false;
    }
    match.adoptClaim(claim);
    if (match.status.stage === "playing") {
      match.saver.renew();
      fleet.listings.replace(match.internals.listing(room)).catch(() => {});
    }
    return true;
  }

  /** Returns whether no other copy has run since this one. @param {Buffer | null} saved */
  #isLatest(saved) {
    const { saver, plan } = this.match;
    const { claim } = this.match.status;
    // Other processes delete a save that they cannot restore, and create only a singleton anew.
    if (!saved) return saver.isUnrestorable && !plan.isSingleton;
    // After a planned move, the former owner's last save stays until this copy writes one.
    return unpack(saved)?.owner?.copy === this.#copy || Boolean(claim?.saved?.equals(saved));
  }
}

exports.Ownership = Ownership;
