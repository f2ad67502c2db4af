// What this process does with its movable rooms while it cannot reach a majority of the cluster.
//
// If a majority may be running elsewhere, it restores the rooms, and the players must reconnect to reach them. So this
// process pauses its rooms and disconnects their players. If the voters are provably stopped or dead, the players
// stay, and a room that does not hold its output plays on for 20 s before it pauses.
//
// A room also pauses while its held output is stuck, as in an outage of the store.
//
// Invariant: the game's hooks see nothing of a pause. A room that nobody has taken goes on where it was.
"use strict";

const { GRACE_MS } = require("../players/reconnect-timeout.cjs");
const { sleep, until } = require("../wait.cjs");

/**
 * How long the node must stay halted (without a majority) before this process counts as cut off. A newly elected leader
 * briefly reports a halt until its followers respond.
 */
const HALT_MIN_MS = 500;
/** How long a room plays on unsaved in a halt. A crash would undo all of that play. */
const UNSAVED_MAX_MS = 20_000;
const LOOK_MS = 250;
/**
 * How long each attempt of a player to reconnect waits for the end of the outage. The first ones are refused, so that
 * the load balancer tries another process. The later ones wait, because a client gives up after 15 attempts.
 */
const HOLDS_MS = [0, 0, 15_000, 30_000, 55_000];
/** A player that has not tried for this long starts again with the first of `HOLDS_MS`. */
const ATTEMPTS_KEPT_MS = 180_000;
const PLAYERS_MAX = 100_000;

/** @typedef {import("../room/match.cjs").Match} Match */

/**
 * @typedef {object} OutageOptions
 * @property {import("../../../index.js").Node} node
 * @property {import("../../handle.cjs").Handle} handle that of the presence
 * @property {import("../../hosting/store-hand-over.cjs").Aside} aside
 * @property {import("./stalled-peers.cjs").Peers} peers
 * @property {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @property {ReadonlyMap<string, Match>} matches
 * @property {boolean} playsWhenCutOff
 * @property {() => void} dropPlayers disconnects the players of movable rooms
 */

class Outage {
  /** Whether the node has no contact with a majority. */
  isHalted = false;
  /** Whether other processes may be serving the rooms of this one. */
  isCutOff = false;
  /**
   * Counts the events, such as leader changes, after which the cluster may have lost recent saves. A change makes rooms
   * save even if they are unchanged.
   */
  failovers = 0;
  #isWatching = false;
  #haltedAt = 0;
  /** The rooms that wait for the end of the outage. @type {WeakSet<Match>} */
  #paused = new WeakSet();
  /** The attempts to reconnect during this outage, by session id. @type {Map<string, { count: number, at: number }>} */
  #attempts = new Map();

  /** @param {OutageOptions} options */
  constructor({ node, handle, aside, peers, lifecycle, matches, playsWhenCutOff, dropPlayers }) {
    this.handle = handle;
    this.aside = aside;
    this.peers = peers;
    this.lifecycle = lifecycle;
    this.matches = matches;
    this.playsWhenCutOff = playsWhenCutOff;
    this.dropPlayers = dropPlayers;
    node.on("halted", () => {
      if (!this.isHalted) this.#haltedAt = performance.now();
      this.isHalted = true;
      if (!playsWhenCutOff && !this.#isWatching) this.#watch();
    });
    node.on("resumed", () => this.reset());
    for (const event of /** @type {const} */ (["leaderChanged", "resumed", "missed"]))
      node.on(event, () => this.failovers++);
  }

  /** Whether the node is halted, and the rooms of this process go on regardless. */
  get playsInHalt() {
    return this.isHalted && (this.playsWhenCutOff || this.aside.isAside);
  }

  reset() {
    this.isHalted = this.isCutOff = false;
    this.#attempts.clear();
  }

  /**
   * Returns whether a player who has lost its connection cannot come back now: this process has no cluster, or the
   * process that forwarded the player is stalled, and so has not closed the player's socket. In a rehearsal, no player can.
   *
   * @param {string | undefined} forwarder the node of that process
   */
  keepsOut(forwarder) {
    return this.lifecycle.isRehearsing || this.isHalted || this.peers.isStalled(forwarder);
  }

  async #watch() {
    this.#isWatching = true;
    // Begin to read the signs now, so that they do not delay the decision.
    this.#isNoMajorityElsewhere();
    await sleep(HALT_MIN_MS, undefined, { ref: false });
    while (this.isHalted && !this.lifecycle.hasEnded) {
      // The rooms of a process that is aside cannot be restored elsewhere, so they play on.
      if (!this.isCutOff && !this.aside.isAside && !(await this.#isNoMajorityElsewhere()))
        this.isCutOff = this.isHalted;
      for (const match of this.matches.values()) if (this.#stops(match)) this.#pause(match);
      if (this.isCutOff) this.dropPlayers();
      await sleep(LOOK_MS, undefined, { ref: false });
    }
    this.#isWatching = false;
  }

  /** Returns whether the halt comes from a stall of this process, or from so many voters that no majority can run. */
  async #isNoMajorityElsewhere() {
    const { handle, peers } = this;
    /** @type {{ voters: string[] }} */
    const { voters } = await handle.status({ withMembers: false }).catch(() => ({ voters: [] }));
    const [isWaking, ...areOut] = await Promise.all([peers.isWaking(), ...voters.map((id) => peers.isOutOfAction(id))]);
    const out = areOut.filter(Boolean).length;
    return isWaking || (out > 0 && 2 * out >= voters.length);
  }

  /** Returns whether a room must pause. If it holds its output, its players would see nothing of its play. @param {Match} match */
  #stops({ delivery: { output }, status, saver }) {
    if (this.isCutOff) return true;
    if (this.playsInHalt) return false;
    if (!this.isHalted) return Boolean(output?.isStuck) && !status.isAboutToMove && !this.lifecycle.isLeaving;
    return Boolean(output?.isOn) || (!saver.isUnrestorable && performance.now() - this.#haltedAt >= UNSAVED_MAX_MS);
  }

  /** @param {Match} match */
  pauseIfStuck(match) {
    if (this.isHalted || !this.#stops(match)) return;
    match.delivery.output?.warnOfPause();
    this.#pause(match);
  }

  /** @param {Match} match */
  async #pause(match) {
    const { activity, status, seats } = match;
    // A move pauses and resumes the room by itself.
    if (this.#paused.has(match) || !status.isOpen || status.isEnding || status.isAboutToMove || activity.isPaused)
      return;
    this.#paused.add(match);
    activity.pause();
    do {
      await until(() => !this.#stops(match) || status.stage !== "playing", Infinity, LOOK_MS);
      if (!(await match.confirmOwnership())) return;
      await until(() => !seats.absentPlayers.isAwaiting || this.#stops(match), GRACE_MS);
    } while (this.#stops(match));
    this.#paused.delete(match);
    if (!status.isEnding || match.internals.isDisposing(match.room)) activity.resume();
  }

  /**
   * Delays a player's attempt to reconnect. Returns whether the outage has ended meanwhile.
   *
   * @param {string} sessionId
   * @param {import("node:stream").Duplex} socket
   */
  async hold(sessionId, socket) {
    const at = performance.now();
    const last = this.#attempts.get(sessionId);
    const count = last && at - last.at < ATTEMPTS_KEPT_MS ? last.count + 1 : 0;
    if (last || this.#attempts.size < PLAYERS_MAX) this.#attempts.set(sessionId, { count, at });
    const isOver = () => !this.isCutOff || socket.destroyed || this.lifecycle.isLeaving;
    await until(isOver, HOLDS_MS[Math.min(count, HOLDS_MS.length - 1)], LOOK_MS);
    return !this.isCutOff;
  }
}

exports.Outage = Outage;
