// Finds out when a committed save would survive the loss of this machine. In a fleet it does so at once. With one machine
// and a store, that takes an upload, which costs money.
//
// Invariant: a store that is only slow does not count as down, unless the room has to leave or `SLOW_MAX_MS` have passed.
"use strict";

const { sleep, within } = require("../wait.cjs");
const { messageOf } = require("../../warnings.cjs");

/** How often a process asks for an upload for which no player waits. Clients only keep their inputs for longer. */
const LAZY_MS = 10_000;
/** The least time between two uploads for joins, and how long a join waits for one. */
const SOON_MS = 1_000;
const SOON_MAX_MS = 2_000;
/** The reasons of `NOTSTORED` that mean no failed request. The node counts a request as failed after 10 s without an answer. */
const ONLY_SLOW = /an upload takes more than|first snapshot is not stored yet/;
/** The node does not report every failure to its callers, for example that of a snapshot. */
const SLOW_MAX_MS = 120_000;
const LOOK_MS = 200;

/** @typedef {import("../room/match.cjs").Match} Match */

/** @param {unknown} error */
const isOnlySlow = (error) => Object(error).code === "NOTSTORED" && ONLY_SLOW.test(messageOf(error));

class Durability {
  /** The latest callback of each room. @type {Map<Match, () => void>} */
  #waiting = new Map();
  #isRunning = false;
  /** @type {Promise<boolean> | undefined} */
  #soon;
  #soonAt = -Infinity;
  /** The last failure. The store counts as down until it has all from before that. @type {{ at: number, error: unknown } | undefined} */
  #failure;
  /** The store is known to have all that was committed before this time. */
  #storedUpTo = -Infinity;
  /** @type {Promise<void> | undefined} */
  #looking;
  /** @type {Promise<unknown> | undefined} */
  #asking;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  get needsUpload() {
    return this.fleet.presence.handle.needsUpload();
  }

  /**
   * Like `node.durable()`, but goes on waiting while the upload is only slow.
   *
   * @param {Match} [match] the room that waits. It stops when it has to move, because a deploy has a deadline.
   */
  async confirm(match) {
    const since = performance.now();
    const error = await this.#ask();
    if (!error) return;
    if (!isOnlySlow(error)) throw error;
    while (!this.fleet.isLeaving && !match?.isAboutToMove) {
      await (this.#looking ??= this.#look());
      if (this.#storedUpTo > since) return;
      if (performance.now() - since >= SLOW_MAX_MS) this.#failure = { at: performance.now(), error };
      const failure = this.#failure;
      if (failure && failure.at > this.#storedUpTo) throw failure.at >= since ? failure.error : error;
    }
    throw error;
  }

  /** Asks the node for an upload, and resolves to its error, if any. */
  async #ask() {
    const askedAt = performance.now();
    try {
      await this.fleet.node.durable();
      this.#storedUpTo = Math.max(this.#storedUpTo, askedAt);
      return undefined;
    } catch (error) {
      if (!isOnlySlow(error)) this.#failure = { at: performance.now(), error };
      return error;
    }
  }

  /** Finds out how far a slow upload is, once for all who wait. */
  async #look() {
    if (!this.#asking) this.#asking = this.#ask().finally(() => (this.#asking = undefined));
    await sleep(LOOK_MS);
    // Each request is for the newest writes, so on a busy node none may succeed. The age of the stored copy is proof too.
    const askedAt = performance.now();
    const status = await this.fleet.presence.handle.status({ withMembers: false }).catch(() => undefined);
    // The age is in whole milliseconds. A light node does not know it.
    this.#storedUpTo = Math.max(this.#storedUpTo, askedAt - (status?.store?.copy_age_ms ?? Infinity) - 1);
    this.#looking = undefined;
  }

  /** Resolves to whether all committed saves have become safe. @param {Match} [match] */
  async upload(match) {
    return (
      !this.needsUpload ||
      this.confirm(match).then(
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

  /** Calls `done` some time after all committed saves are safe, unless a later call for that room replaces it. @param {Match} match @param {() => void} done */
  eventually(match, done) {
    if (!this.needsUpload) return done();
    this.#waiting.set(match, done);
    if (!this.#isRunning) this.#run();
  }

  async #run() {
    this.#isRunning = true;
    while (this.#waiting.size > 0) {
      await sleep(LAZY_MS, undefined, { ref: false });
      const due = [...this.#waiting];
      // The node itself reports a store that is down.
      const isSafe = await this.upload();
      for (const [match, done] of due) {
        if (isSafe) done();
        if (match.stage !== "playing" || (isSafe && this.#waiting.get(match) === done)) this.#waiting.delete(match);
      }
    }
    this.#isRunning = false;
  }
}

module.exports = { Durability };
