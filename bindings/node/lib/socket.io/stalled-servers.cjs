// Keeps a server among the peers while it has lost its row in the server table, but provably lives, because it is
// stopped or cut off. A request then waits for it or fails, instead of succeeding without its sockets.
//
// Invariant: a server counts as gone once its life sign is closed or unreachable, or after its limit for a hang.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { isStalled, openSign, readSign } = require("../client/life-sign.cjs");

const POLL_MS = 250;
/** Up to this many signs are tried when they become known. A larger fleet keeps its majority when a process dies. */
const TRIED_MAX = 16;

/** @typedef {import("./fleet.cjs").Peer} Peer */

class StalledServers {
  /** The servers that have lost their row. @type {Map<string, Peer>} */
  #absent = new Map();
  /** The servers whose sign has been tried, and whether it has answered. @type {Map<string, Promise<boolean>>} */
  #reachable = new Map();
  #close = () => {};

  /** @param {import("./fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  get isEmpty() {
    return this.#absent.size === 0;
  }

  /** Opens this server's life sign, and returns it. */
  async open() {
    const { sign, close } = await openSign(this.fleet.handle.shared);
    this.#close = close;
    if (this.fleet.closed || this.fleet.isOver) close();
    return sign;
  }

  /** Closes this server's sign, so that the others do not wait for it. */
  close() {
    this.#close();
  }

  /** Notes that a server's row is missing. Returns whether it stays among the peers for now. @param {string} uid */
  keeps(uid) {
    const peer = this.fleet.peers.get(uid);
    if (!peer?.sign) return false;
    if (this.#absent.get(uid) !== peer) this.#watch(uid, peer, peer.sign);
    return true;
  }

  /** @param {string} uid @param {Peer} peer @param {import("../client/life-sign.cjs").Sign} sign */
  async #watch(uid, peer, sign) {
    const { fleet } = this;
    const end = performance.now() + sign.limitMs;
    // A row that comes back replaces `peer`.
    const isAbsent = () => fleet.peers.get(uid) === peer && !fleet.isOver;
    this.#absent.set(uid, peer);
    while (isAbsent() && performance.now() < end) {
      const state = await readSign(sign);
      if (!isStalled(state) && state !== "running") break;
      await sleep(POLL_MS, undefined, { ref: false });
    }
    if (this.#absent.get(uid) === peer) this.#absent.delete(uid);
    if (isAbsent()) this.#forget(uid);
  }

  /** Tries the signs of new peers. Where a firewall refuses all connections, a refusal proves no death. */
  notePeers() {
    const { peers } = this.fleet;
    const hasAnswered = (/** @type {string} */ state) => state !== "gone" && state !== "unreachable";
    for (const uid of this.#reachable.keys()) if (!peers.has(uid)) this.#reachable.delete(uid);
    for (const [uid, { sign }] of peers.size <= TRIED_MAX ? peers : [])
      if (!this.#reachable.has(uid)) this.#reachable.set(uid, readSign(sign).then(hasAnswered));
  }

  /** Forgets a server if its sign is closed. Without a majority, nothing would delete its row. @param {string} uid */
  async checkDeath(uid) {
    const peer = this.fleet.peers.get(uid);
    if (!(await this.#reachable.get(uid))) return;
    if ((await readSign(peer?.sign)) === "gone" && this.fleet.peers.get(uid) === peer) this.#forget(uid);
  }

  /** @param {string} uid */
  #forget(uid) {
    const peers = new Map(this.fleet.peers);
    peers.delete(uid);
    this.fleet.setPeers(peers);
  }
}

exports.StalledServers = StalledServers;
