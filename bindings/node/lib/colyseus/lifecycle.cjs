// Where a Colyseus server is between its start and the end of its shutdown, and how much time that shutdown has left.
// `fleet.cjs` takes the steps. The other parts read this state, and register the work for which a shutdown must wait.
"use strict";

const { RateLimit } = require("./move/rate-limit.cjs");

/** With less time than this before the deadline, a room could not move. */
const MOVE_MIN_MS = 500;

class Lifecycle {
  /**
   * Set from when the server listens until this process knows which rooms have no owner.
   *
   * @type {Promise<unknown> | undefined}
   */
  starting;
  /** Whether this process plays copies of rooms for `quorate rehearse`. */
  isRehearsing = false;
  isLeaving = false;
  hasEnded = false;
  /** Whether the process leaves because of an uncaught error. */
  hasCrashed = false;
  /** The shutdown deadline, as a `performance.now()` time. Rooms that have not moved by then are closed. */
  deadline = Infinity;
  /** The time beyond which the deadline is not put off, because the platform kills the process soon after. */
  deadlineMax = Infinity;
  /** The promises that were given to `track`, and have not settled. @type {Set<Promise<unknown>>} */
  underWay = new Set();
  #drainMs = 0;
  #rateLimit = new RateLimit();

  /** Prepares for another start of a server that has shut down. */
  reset() {
    this.isLeaving = this.hasEnded = false;
    this.deadline = Infinity;
    this.#rateLimit = new RateLimit();
  }

  /**
   * Sets the deadline and the rate limit of a shutdown that begins now.
   *
   * @param {{ drainMs: number, crashMs: number, drainMaxMs: number }} times
   * @param {number} players how many will be disconnected
   */
  startDrain({ drainMs, crashMs, drainMaxMs }, players) {
    this.#drainMs = drainMs;
    this.deadline = performance.now() + (this.hasCrashed ? crashMs : drainMs);
    this.deadlineMax = performance.now() + (this.hasCrashed ? 2 * crashMs : drainMaxMs);
    this.#rateLimit = new RateLimit(players, this.deadline);
  }

  /** Restarts the drain deadline if the server's own `onBeforeShutdown` has used up the time. */
  allowTimeToMove() {
    const now = performance.now();
    if (this.deadline - now < MOVE_MIN_MS) this.deadline = Math.min(now + this.#drainMs, this.deadlineMax);
  }

  /**
   * Runs `work`, which disconnects `players` players, under the shutdown's rate limit. After a crash it runs at once.
   *
   * @param {number} players
   * @param {() => unknown} work
   */
  async inTurn(players, work) {
    await (this.hasCrashed ? work() : this.#rateLimit.inTurn(players, work));
  }

  /**
   * Makes shutdown wait until `promise` settles.
   *
   * @template T
   * @param {Promise<T>} promise
   */
  track(promise) {
    this.underWay.add(promise);
    return promise.finally(() => this.underWay.delete(promise));
  }
}

exports.Lifecycle = Lifecycle;
