// Repeats the calls that reserve a seat in another process, after a link between nodes has broken. The link to a process
// breaks when that is stopped for a moment. Calls in flight are then lost if an end is a light node, as are those that
// follow the end of its session. Redis would deliver them late.
//
// Invariant: a call that arrives twice runs once.
"use strict";

const { isUnheard, reservationIdOf } = require("../../internals/colyseus/ipc.cjs");
const { isStalled } = require("../../client/life-sign.cjs");
const { sleep } = require("../wait.cjs");

/** For how long after a broken link calls are repeated. Colyseus has given up on them by then. */
const REPEAT_FOR_MS = 10_000;
const REPEAT_EVERY_MS = 250;
const SEEN_MAX = 4_096;
const OWNERS_MAX = 4_096;

/** @typedef {{ owner: string | undefined, sendAgain: () => Promise<unknown>, hasWaited?: boolean }} Call */

class Reservations {
  /** The calls that await a reply, by the topic of that reply. @type {Map<string, Call>} */
  #open = new Map();
  /** The process ids of the rooms that searches have found lately, by room id. @type {Map<string, string>} */
  #owners = new Map();
  /** The ids of the latest calls that have run here. @type {Set<string>} */
  #seen = new Set();
  #repeatUntil = -Infinity;
  #isRepeating = false;

  /**
   * @param {import("../../../index.js").Node} node
   * @param {any} presence
   * @param {import("../recovery/stalled-peers.cjs").Peers} peers
   */
  constructor(node, presence, peers) {
    this.presence = presence;
    this.peers = peers;
    const unsubscribe = presence.unsubscribe.bind(presence);
    presence.unsubscribe = (/** @type {string} */ topic, /** @type {unknown} */ callback) => {
      this.#open.delete(topic);
      return unsubscribe(topic, callback);
    };
    node.on("lost", ({ cause }) => cause === "link" && this.#repeat());
  }

  /** Notes the listing that a search has found. @param {{ roomId: string | number, processId: string }} row */
  noteFound({ roomId: id, processId }) {
    const roomId = String(id);
    this.#owners.delete(roomId);
    this.#owners.set(roomId, processId);
    if (this.#owners.size > OWNERS_MAX) this.#owners.delete(String(this.#owners.keys().next().value));
  }

  /** Notes a message to a room. @param {string} roomId @param {unknown} message @param {Call["sendAgain"]} sendAgain */
  noteSent(roomId, message, sendAgain) {
    const id = reservationIdOf(message);
    if (id && this.presence.subscriptions.listenerCount(`ipc:${id}`) > 0)
      this.#open.set(`ipc:${id}`, { owner: this.#owners.get(roomId), sendAgain });
  }

  /**
   * Wraps the handler of a call's reply. The node fails a call as soon as its target has lost its session. If the target
   * is only stopped, the call is repeated instead, until Colyseus gives up.
   *
   * @param {string} topic
   * @param {(reply: unknown) => void} handle
   */
  patient(topic, handle) {
    const judge = async (/** @type {Call} */ call, /** @type {string} */ owner, /** @type {unknown} */ reply) => {
      const state = await this.peers.stateOf(owner);
      if (this.#open.get(topic) !== call) return;
      // A process that runs again needs a moment until the others hear of its subscriptions.
      if (!isStalled(state) && !(call.hasWaited && state === "running")) return handle(reply);
      call.hasWaited = true;
      this.#repeat();
    };
    const listener = (/** @type {unknown} */ reply) => {
      const call = this.#open.get(topic);
      if (call?.owner && isUnheard(reply)) judge(call, call.owner, reply);
      else handle(reply);
    };
    return Object.assign(listener, { original: handle });
  }

  async #repeat() {
    this.#repeatUntil = performance.now() + REPEAT_FOR_MS;
    if (this.#isRepeating) return;
    this.#isRepeating = true;
    while (performance.now() < this.#repeatUntil) {
      const older = [...this.#open.keys()];
      await sleep(REPEAT_EVERY_MS, undefined, { ref: false });
      for (const topic of older)
        this.#open
          .get(topic)
          ?.sendAgain()
          .catch(() => {});
    }
    this.#isRepeating = false;
  }

  /** Wraps a room's handler of calls, so that it ignores repeats. @param {(message: unknown) => void} handle */
  once(handle) {
    const listener = (/** @type {unknown} */ message) => {
      const id = reservationIdOf(message);
      if (id && this.#seen.has(id)) return;
      if (id) this.#seen.add(id);
      if (this.#seen.size > SEEN_MAX) this.#seen.delete(String(this.#seen.values().next().value));
      handle(message);
    };
    return Object.assign(listener, { original: handle });
  }
}

exports.Reservations = Reservations;
