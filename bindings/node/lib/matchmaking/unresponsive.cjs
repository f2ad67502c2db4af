// The processes that have failed a health check of Colyseus, but are alive: blocked, or cut off from this one. Their
// rooms stay listed, so a join by id or a lobby still finds them. A search for a seat passes them over, or one endless
// loop would fail such joins everywhere.
//
// Invariant: a process is passed over until it answers again, or until every node has said that it is gone.
"use strict";

const { randomUUID } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { Handle } = require("../handle.cjs");

/**
 * How much longer a search with `filterBy` values insists on its room. Those may be the code of a party, which a second
 * room would split.
 */
const INSIST_MS = 6_000;
/** How often the health check is repeated, in case it was lost. */
const CHECK_EVERY_MS = 2_000;
/** The conditions of every search for a seat. */
const COMMON = new Set(["name", "locked", "private"]);

/** Returns whether a search has `filterBy` values. @param {object} conditions */
const isFiltered = (conditions) => Object.keys(conditions).some((name) => !COMMON.has(name));

/** @type {WeakMap<object, Unresponsive>} */
const byNode = new WeakMap();

class Unresponsive {
  /** When each process failed its health check, by process id. @type {Map<string, number>} */
  #since = new Map();
  #prefix = `ipc:${randomUUID()}:`;
  /** @type {Handle | undefined} */
  #handle;

  /** @param {any} shared */
  constructor(shared) {
    this.shared = shared;
  }

  /** Returns the list that the presences and the drivers of a node share. @param {any} shared */
  static of(shared) {
    return shared ? byNode.getOrInsertComputed(shared, () => new Unresponsive(shared)) : new Unresponsive(shared);
  }

  get isEmpty() {
    return this.#since.size === 0;
  }

  /** Returns how long ago a process has failed its health check, unless it has answered or ended. @param {string} processId */
  silentMsOf(processId) {
    const since = this.#since.get(processId);
    return since === undefined ? undefined : performance.now() - since;
  }

  /** Returns whether a search for a seat should not take a room. @param {{ processId: string }} row @param {object} conditions */
  passesOver({ processId }, conditions) {
    const silentMs = this.silentMsOf(processId);
    return silentMs !== undefined && (!isFiltered(conditions) || silentMs >= INSIST_MS);
  }

  /** Repeats the health check until the process answers or is gone. Never rejects. @param {string} processId */
  async add(processId) {
    if (this.#since.has(processId)) return;
    const since = performance.now();
    const handle = (this.#handle ??= this.#openHandle());
    const replies = this.#prefix + processId;
    const check = JSON.stringify(["healthcheck", replies.slice("ipc:".length), []]);
    const isOpen = () => this.#since.get(processId) === since;
    this.#since.set(processId, since);
    try {
      await handle.subscribe(replies);
      // The count is null while a node is out of reach, and that may be the process' node.
      while (isOpen() && (await handle.publish(`p:${processId}`, check, true, true)) !== 0)
        await sleep(CHECK_EVERY_MS, undefined, { ref: false });
    } catch {
      // The node has stopped, or is overloaded. The next failed health check starts again.
    }
    if (isOpen()) this.#since.delete(processId);
    if (!this.#since.has(processId)) handle.unsubscribe(replies).catch(() => {});
  }

  #openHandle() {
    const handle = new Handle(this.shared);
    // This handle must not keep the node from leaving.
    handle.isMarked = true;
    const onMessage = (/** @type {string} */ topic) => this.#since.delete(topic.slice(this.#prefix.length));
    handle.onMessage = /** @type {any} */ (onMessage);
    return handle;
  }
}

exports.Unresponsive = Unresponsive;
exports.isFiltered = isFiltered;
