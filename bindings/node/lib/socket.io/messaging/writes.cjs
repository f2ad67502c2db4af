// A queue of writes to the replicated state, which coalesces and retries them. Each write is keyed by its `part`: the
// record that it replaces, such as one session. Writes must be idempotent, because a retry may apply one twice.
//
// Invariants: only the latest write for each part is queued. A record that is created and ended while still queued is
// never written. So an outage builds up no backlog of outdated writes.
"use strict";

const { setImmediate: nextTurn } = require("node:timers/promises");
const { PASSING, backOff } = require("./backoff.cjs");

const TOGETHER_MAX = 1024;

/** @typedef {{ write: () => Promise<unknown>, isNew: boolean, tried: Promise<void>, resolve: () => void }} Entry */

class Writes {
  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    /** @type {Map<string, Entry>} */
    this.waiting = new Map();
    /**
     * The write loop while it runs. Resolves when the queue is empty.
     *
     * @type {Promise<void> | undefined}
     */
    this.running = undefined;
    this.flushes = 0;
  }

  /**
   * Queues a write, replacing any queued one for the same part. Resolves after its first attempt, or as soon as the
   * queue has to back off. Never rejects.
   *
   * @param {string} part
   * @param {Entry["write"]} write
   * @param {boolean} [isNew] whether the write creates the record
   */
  put(part, write, isNew = false) {
    let entry = this.waiting.get(part);
    if (!entry) {
      /** @type {PromiseWithResolvers<void>} */
      const { promise: tried, resolve } = Promise.withResolvers();
      entry = { write, isNew, tried, resolve };
      this.waiting.set(part, entry);
    }
    entry.write = write;
    this.running ??= this.run();
    return entry.tried;
  }

  /**
   * Queues the final write for a part. If the write that creates the record is still queued, drops both and returns
   * undefined.
   *
   * @param {string} part
   * @param {Entry["write"]} write
   */
  end(part, write) {
    const entry = this.waiting.get(part);
    if (!entry?.isNew) return this.put(part, write);
    this.waiting.delete(part);
    return entry.resolve();
  }

  /** Resolves when the writes so far have been tried. */
  flush() {
    return this.running && this.put(`flush ${(this.flushes += 1)}`, () => this.fleet.writer.flush().catch(() => {}));
  }

  async run() {
    await nextTurn();
    for (let failures = 0; this.waiting.size > 0;) {
      const attempts = [];
      for (const [part, entry] of this.waiting) {
        this.waiting.delete(part);
        if (attempts.push(this.attempt(part, entry)) === TOGETHER_MAX) break;
      }
      const results = await Promise.all(attempts);
      if (results.some(Boolean)) failures = 0;
      if (results.every(Boolean)) continue;
      for (const entry of this.waiting.values()) entry.resolve();
      await backOff(failures++);
    }
    this.running = undefined;
  }

  /**
   * Runs one write. After a transient error, requeues it and returns false.
   *
   * @param {string} part
   * @param {Entry} entry
   */
  async attempt(part, entry) {
    try {
      await entry.write();
      return true;
    } catch (/** @type {any} */ error) {
      this.fleet.report("the state of the cluster was not updated", error);
      if (!PASSING.has(error.code) || this.fleet.isOver) return true;
      this.waiting.set(part, Object.assign(this.waiting.get(part) ?? entry, { isNew: false }));
      return false;
    } finally {
      entry.resolve();
    }
  }
}

exports.Writes = Writes;
