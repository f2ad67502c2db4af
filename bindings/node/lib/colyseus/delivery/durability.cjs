// Finds out when a committed save would survive the loss of this machine. In a fleet it does so at once. With one machine
// and a store, that takes an upload, which costs money.
//
// To let clients forget their inputs, a process asks for at most one upload every 10 s. A seat and its token cannot be
// repeated like an input, so a join waits for an upload. Joins share those uploads, of which there is at most one a
// second.
//
// `node.durable()` gives up after 5 s even if no request to the store has failed. This file goes on waiting in that
// case, through `await_slow_upload` in `src/cluster/durability.rs` of the workspace.
//
// Invariant: only the node decides whether the store is down or merely slow.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { sleep, within } = require("../wait.cjs");

/** How often a process asks for an upload for which no player waits. Clients only keep their inputs for longer. */
const LAZY_MS = 10_000;
/** The least time between two uploads for joins, and how long a join waits for one. */
const SOON_MS = 1_000;
const SOON_MAX_MS = 2_000;
/** How long a room that has to move waits for a slow store, and how often a longer wait looks for that. */
const MOVE_WAIT_MS = 5_000;
const LOOK_MS = 200;

/** @typedef {import("../room/status.cjs").RoomStatus} RoomStatus */

class Durability {
  /** The latest callback of each room. @type {Map<RoomStatus, () => void>} */
  #waiting = new Map();
  #isRunning = false;
  /** @type {Promise<boolean> | undefined} */
  #soon;
  #soonAt = -Infinity;

  /**
   * @param {import("../../handle.cjs").Handle} handle that of the presence
   * @param {import("../lifecycle.cjs").Lifecycle} lifecycle
   */
  constructor(handle, lifecycle) {
    this.handle = handle;
    this.lifecycle = lifecycle;
  }

  get needsUpload() {
    return this.handle.needsUpload();
  }

  /**
   * Like `node.durable()`, but goes on waiting while the upload is only slow.
   *
   * @param {RoomStatus} [status] that of the room that waits. It stops when it has to move, because a deploy has a deadline.
   */
  async confirm(status) {
    const stored = this.handle.awaitSlowUpload().then(() => true);
    for (let ms = MOVE_WAIT_MS; !(await within(stored, ms)); ms = LOOK_MS) {
      if (this.lifecycle.isLeaving || status?.isAboutToMove)
        throw new QuorateError("NOTSTORED", "NOTSTORED the room has to move before a slow upload has ended");
    }
  }

  /** Resolves to whether all committed saves have become safe. @param {RoomStatus} [status] */
  async upload(status) {
    return (
      !this.needsUpload ||
      this.confirm(status).then(
        () => true,
        () => false,
      )
    );
  }

  /** Like `upload`, but asks for at most one a second, and does not wait for a slow store. */
  async uploadSoon() {
    if (!this.needsUpload) return true;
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
