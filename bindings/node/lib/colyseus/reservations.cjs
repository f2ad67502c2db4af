// Repeats the calls that reserve a seat in another process, after a link between nodes has broken. The link to a process
// breaks when that is stopped for a moment, and loses the calls in flight. Redis would deliver them late.
//
// Invariant: a call that arrives twice runs once.
"use strict";

const { sleep } = require("./wait.cjs");

/** For how long after a broken link calls are repeated. Colyseus has given up on them by then. */
const REPEAT_FOR_MS = 10_000;
const REPEAT_EVERY_MS = 250;
const SEEN_MAX = 4_096;

/** Returns the request id of a call that reserves a seat. @param {any} message @returns {string | undefined} */
const idOf = (message) => (Array.isArray(message) && message[0] === "_reserveSeat" ? String(message[1]) : undefined);

class Reservations {
  /** The calls that await a reply, by the topic of that reply. @type {Map<string, () => Promise<unknown>>} */
  #open = new Map();
  /** The ids of the latest calls that have run here. @type {Set<string>} */
  #seen = new Set();
  #repeatUntil = -Infinity;
  #isRepeating = false;

  /** @param {import("./fleet.cjs").Fleet} fleet @param {any} presence */
  constructor(fleet, presence) {
    this.fleet = fleet;
    this.presence = presence;
    const unsubscribe = presence.unsubscribe.bind(presence);
    presence.unsubscribe = (/** @type {string} */ topic, /** @type {unknown} */ callback) => {
      this.#open.delete(topic);
      return unsubscribe(topic, callback);
    };
    fleet.node.on("lost", ({ cause }) => cause === "link" && this.#repeat());
  }

  /** Notes a message to a room. @param {unknown} message @param {() => Promise<unknown>} sendAgain */
  noteSent(message, sendAgain) {
    const id = idOf(message);
    if (id && this.presence.subscriptions.listenerCount(`ipc:${id}`) > 0) this.#open.set(`ipc:${id}`, sendAgain);
  }

  async #repeat() {
    this.#repeatUntil = performance.now() + REPEAT_FOR_MS;
    if (this.#isRepeating) return;
    this.#isRepeating = true;
    while (performance.now() < this.#repeatUntil) {
      const older = [...this.#open.keys()];
      await sleep(REPEAT_EVERY_MS, undefined, { ref: false });
      // A process of quorate 0.5 would reserve the seat again.
      if (this.fleet.peers.hasOlder) continue;
      for (const topic of older)
        this.#open
          .get(topic)?.()
          .catch(() => {});
    }
    this.#isRepeating = false;
  }

  /** Wraps a room's handler of calls, so that it ignores repeats. @param {(message: unknown) => void} handle */
  once(handle) {
    return (/** @type {unknown} */ message) => {
      const id = idOf(message);
      if (id && this.#seen.has(id)) return;
      if (id) this.#seen.add(id);
      if (this.#seen.size > SEEN_MAX) this.#seen.delete(String(this.#seen.values().next().value));
      handle(message);
    };
  }
}

module.exports = { Reservations };
