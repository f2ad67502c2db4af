// Finds out when a committed save would survive the loss of this machine. In a fleet it does so at once. With one machine
// and a store, that takes an upload, which costs money.
//
// To let clients forget their inputs, a process asks for at most one upload every 10 s. A seat and its token cannot be
// repeated like an input, so the join of a reliable client waits for an upload. Joins share those uploads, of which
// there is at most one a second, unless the room holds its output.
//
// `node.durable()` gives up after 5 s even if no request to the store has failed, and rejects on a single machine without
// a store. Rooms use `await_slow_upload` in `src/cluster/durability.rs` of the workspace, which does neither.
//
// Invariant: only the node decides whether the store is down or merely slow.
"use strict";

const { sleep, within } = require("../wait.cjs");

/** How often a process asks for an upload for which no player waits. Clients only keep their inputs for longer. */
const LAZY_MS = 10_000;
/** The least time between two uploads for joins, and how long a join waits for one. */
const SOON_MS = 1_000;
const SOON_MAX_MS = 2_000;

/** @typedef {import("../room/status.cjs").RoomStatus} RoomStatus */

class Durability {
  /** The latest callback of each room. @type {Map<RoomStatus, () => void>} */
  #waiting = new Map();
  #isRunning = false;
  /** @type {Promise<boolean> | undefined} */
  #soon;
  #soonAt = -Infinity;

  /** @param {import("../../handle.cjs").Handle} handle that of the presence */
  constructor(handle) {
    this.handle = handle;
  }

  get needsUpload() {
    return this.handle.needsUpload();
  }

  /** Resolves when all committed saves are safe. It waits while the store is slow, and rejects while it fails. */
  confirm() {
    return this.handle.awaitSlowUpload();
  }

  /** Resolves to whether all committed saves have become safe. */
  async upload() {
    return (
      !this.needsUpload ||
      this.confirm().then(
        () => true,
        () => false,
      )
    );
  }

  /** Like `upload`, but does not wait for a slow store. @param {boolean} isPaced whether to ask for at most one a second */
  async uploadSoon(isPaced) {
    if (!this.needsUpload) return true;
    if (!isPaced) return Boolean(await within(this.upload(), SOON_MAX_MS));
    this.#soon ??= sleep(Math.max(0, this.#soonAt + SOON_MS - performance.now())).then(() => {
      [this.#soon, this.#soonAt] = [undefined, performance.now()];
      return this.upload();
    });
    return Boolean(await within(this.#soon, SOON_MAX_MS));
  }

  /** Calls `done` some time after all committed saves are safe, unless a later call for that room replaces it. @param {RoomStatus} status @param {() => void} done */
  eventually(status, done) {
    if (!this.needsUpload) return done();
    this.#waiting.set(status, done);
    if (!this.#isRunning) this.#run();
  }

  async #run() {
    this.#isRunning = true;
    while (this.#waiting.size > 0) {
      await sleep(LAZY_MS, undefined, { ref: false });
      const due = [...this.#waiting];
      // The node itself reports a store that is down.
      const isSafe = await this.upload();
      for (const [status, done] of due) {
        if (isSafe) done();
        if (status.stage !== "playing" || (isSafe && this.#waiting.get(status) === done)) this.#waiting.delete(status);
      }
    }
    this.#isRunning = false;
  }
}

exports.Durability = Durability;
