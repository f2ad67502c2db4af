// Knows the life signs of the other game processes (see `life-sign.cjs`), and which of them are stalled.
//
// A sign is needed when its process has dropped out of the process table, or when that table cannot be read. So each
// process reads the table once, and tells the others to read its row.
//
// A stalled process keeps its rooms for its `hangTimeoutMs`, which is 45 s by default, because a restore would undo
// play that a game with Redis would keep. Socket.IO's clients give up at that time, and proxies soon after. The price
// is that the rooms of a process in an endless loop are rescued that late. If the loop is in a movable room, the
// process then ends (see `faults/monitor.cjs`).
//
// Invariant: a process that has lost its session is forgotten once it is dead, or after its limit for a hang.
"use strict";

const { isStalled, openSign, readSign } = require("../../client/life-sign.cjs");
const { sleep } = require("../wait.cjs");

const CHANNEL = "colyseus:signs";
const POLL_MS = 500;
/** Up to this many signs are tried when they become known. A larger fleet keeps its majority when a process dies. */
const TRIED_MAX = 16;

/** @typedef {import("../../client/life-sign.cjs").Sign} Sign */

/**
 * @typedef {object} PeersOptions
 * @property {import("../../../index.js").Node} node
 * @property {import("../../handle.cjs").Handle} handle that of the presence
 * @property {any} matchMaker
 * @property {import("../move/process-table.cjs").ProcessTable} processes
 */

class Peers {
  /** This process' sign. @type {Sign | undefined} */
  own;
  /** The signs of the others, by Colyseus process id. @type {Map<string, Sign>} */
  #signs = new Map();
  /** The signs that `#watch` is reading. @type {WeakSet<Sign>} */
  #watched = new WeakSet();
  /** The signs of the processes that have lost their session, but are only stalled. @type {Set<Sign>} */
  #stalled = new Set();

  /** When each process that may be only stalled has lost its session. @type {Map<Sign, number>} */
  #missing = new Map();

  /** The signs that have answered once. @type {WeakSet<Sign>} */
  #reachable = new WeakSet();

  /** @param {PeersOptions} options */
  constructor({ node, handle, matchMaker, processes }) {
    this.node = node;
    this.handle = handle;
    this.matchMaker = matchMaker;
    this.processes = processes;
    this.node.on("boundTaken", ({ node }) => {
      for (const [processId, sign] of this.#signs) if (sign.node === node) this.#watch(processId, sign);
    });
    for (const event of /** @type {const} */ (["sessionRenewed", "resumed", "missed"]))
      this.node.on(event, () => this.greet());
  }

  /** Opens this process' sign. Returns the function that closes it. */
  async open() {
    const { sign, close } = await openSign(this.handle.shared);
    this.own = sign;
    return () => {
      this.own = undefined;
      close();
    };
  }

  /** Listens for the signs of new processes. Returns the function that stops this. */
  listen() {
    // Any client of the cluster can publish on the channel, so the message only says which row to read.
    return this.node.subscribe(CHANNEL, async (text) => {
      const processId = String(text);
      if (processId === this.matchMaker.processId) return;
      const row = await this.processes.row(processId).catch(() => undefined);
      this.#note(processId, row?.sign);
    });
  }

  /** Announces this process' sign, and reads those of the others. A failure is made up for when the cluster is back. */
  async greet() {
    if (!this.own) return;
    this.node.send(CHANNEL, this.matchMaker.processId).catch(() => {});
    await this.#read();
  }

  async #read() {
    const table = await this.processes.table().catch(() => undefined);
    if (!table) return;
    for (const [processId, sign] of this.#signs) if (!table.has(processId)) this.#watch(processId, sign);
    for (const [processId, { sign }] of table) this.#note(processId, sign);
  }

  /** @param {string} processId @param {Sign | undefined} sign */
  async #note(processId, sign) {
    if (!sign || processId === this.matchMaker.processId) return;
    const known = this.#signs.get(processId);
    this.#signs.set(processId, sign);
    if (known?.port === sign.port && this.#reachable.has(known)) return void this.#reachable.add(sign);
    if (this.#signs.size > TRIED_MAX) return;
    const state = await readSign(sign);
    if (state !== "gone" && state !== "unreachable") this.#reachable.add(sign);
  }

  /** Follows a process that has lost its session, until it is back or counts as dead. @param {string} processId @param {Sign} sign */
  async #watch(processId, sign) {
    if (this.#watched.has(sign)) return;
    this.#watched.add(sign);
    this.#missing.set(sign, performance.now());
    const isMissing = () => this.#signs.get(processId) === sign;
    for (const end = performance.now() + sign.limitMs; isMissing() && performance.now() < end;) {
      const state = await readSign(sign);
      if (isStalled(state)) this.#stalled.add(sign);
      else for (const signs of [this.#stalled, this.#missing]) signs.delete(sign);
      if (!isStalled(state) && state !== "running") break;
      await sleep(POLL_MS, undefined, { ref: false });
    }
    for (const signs of [this.#stalled, this.#missing]) signs.delete(sign);
    // The table may have been older than the announcement of the process.
    const row = isMissing() ? await this.processes.row(processId).catch(() => undefined) : undefined;
    if (row) this.#note(processId, row.sign);
    else if (isMissing()) this.#signs.delete(processId);
  }

  /** Whether any process has lost its session, but is only stalled. */
  get hasStalled() {
    return this.#stalled.size > 0;
  }

  /** Returns whether a process that may be only stalled has lost its session within the last `ms`. @param {number} ms */
  hasMissing(ms) {
    for (const since of this.#missing.values()) if (performance.now() - since < ms) return true;
    return false;
  }

  /** Returns whether a node has lost its session, but its process is only stalled. @param {string | undefined} node */
  isStalled(node) {
    for (const sign of this.#stalled) if (sign.node === node) return true;
    return false;
  }

  /** @param {string} processId */
  stateOf(processId) {
    return readSign(this.#signs.get(processId));
  }

  /** @param {string | undefined} node */
  signOf(node) {
    for (const sign of this.#signs.values()) if (sign.node === node) return sign;
    return undefined;
  }

  /** Returns whether a node provably takes no part in any cluster now. @param {string} node */
  async isOutOfAction(node) {
    const sign = this.signOf(node);
    const state = await readSign(sign);
    // A firewall may refuse connections too.
    if (state === "gone") return sign !== undefined && this.#reachable.has(sign);
    return state === "stopped" || state === "frozen" || state === "waking";
  }

  /** Returns whether this process has just come back from a stall. */
  async isWaking() {
    return (await readSign(this.own)) === "waking";
  }

  /**
   * Returns whether the process that has lost a room's claim is expected to take it back. Its copy of the room is newer
   * than the save.
   *
   * @param {Sign | undefined} sign
   */
  async isReturning(sign) {
    if (!sign || sign.node === this.own?.node) return false;
    const state = await readSign(sign);
    // If this process was hung too, the same job has probably held up both, and the owner is about to wake.
    return isStalled(state) || (state === "hung" && (await this.isWaking()));
  }
}

exports.Peers = Peers;
