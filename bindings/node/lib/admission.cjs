// Lets joins begin only as fast as the fleet ends them. Colyseus gives a reservation two seconds and then starts the join again, up to
// five times, so a fleet that takes every join at once ends almost none. A join begins with a search for a seat, and waits there.
//
// The *steps* of joins are searches, writes of listings and counts, and calls to other processes. As many may be under way as have ended
// within the last `TARGET_MS`, which by Little's law keeps each near that time. A step that runs the game's `onCreate` may only be waiting
// for a database, so it counts only while the event loop is late.
//
// Node.js accepts one connection in each turn of its event loop. When joins make the turns long, players who have a seat wait in the
// kernel behind all who ask for one, until the seat expires. So searches also wait until that queue is empty.
//
// A burst only waits. Searches are refused if the queue is full, or in an overload: the event loop is late, an old queue keeps growing,
// and either players hang up or the queue is long.
//
// Invariant: only a search waits or is refused.
"use strict";

const { subscribe, unsubscribe } = require("node:diagnostics_channel");
const { performance } = require("node:perf_hooks");
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");

const TARGET_MS = 150;
/** A process far from the leader has a higher target: so many times its fastest search. */
const TARGET_SEARCHES = 4;
/** How fast the time of the fastest search rises, since the leader can move. */
const DRIFT = 0.002;
const WINDOW_MIN = 16;
/** A step that takes longer no longer counts, so that one silent room or process does not stop all joins. */
const STEP_MAX_MS = 2_000;
/** Once the queue is so old, or keeps growing, the newest search goes first: its player is the most likely to be still there. */
const PATIENCE_MS = 8_000;
/** During an overload, a search waits this share of the patience. */
const OVERLOAD_WAIT = 0.5;
/** A queue keeps growing if it has grown in so many intervals in a row, each an eighth of the patience. */
const GROWTH_INTERVALS = 3;
/** The event loop is late if a tick is so much overdue, or the loop is busy for this share of the time. */
const [LATE_MS, BUSY_SHARE] = [25, 0.8];
const [WAITING_LONG, WAITING_MAX] = [4_096, 16_384];
const TICK_MS = 100;
/** A CPU quota stops a process for a part of every 100 ms. One timer of that length would always fire in the other part. */
const TICK_PARTS = 5;
const REQUESTS = "http.server.request.start";
/** So many turns in a row that each accept a connection show a queue in the kernel. */
const BACKLOG_TURNS = 3;

/** Watches the connections that the servers of this thread accept. */
class Backlog {
  /** Called when the queue has become empty. @type {Set<() => void>} */
  listeners = new Set();
  #turns = 0;
  #hasAccepted = false;

  constructor() {
    subscribe("net.server.socket", () => {
      this.#hasAccepted = true;
      if (this.#turns === 0) this.#count();
    });
  }

  get exists() {
    return this.#turns > BACKLOG_TURNS;
  }

  async #count() {
    for (this.#turns = 1; await nextTurn().then(() => this.#hasAccepted); this.#turns++) this.#hasAccepted = false;
    this.#turns = 0;
    for (const listener of this.listeners) listener();
  }
}

/** Made by the first search. @type {Backlog | undefined} */
let backlog;

/** Watches the event loop, the length of the queue and the players in it, while there is one. */
class Trend {
  /** Whether a player has closed its request for a seat before the answer. */
  hasHangUps = false;
  /** Whether the last tick was on time. */
  isCalm = true;
  #onRequest = (/** @type {any} */ { request, response }) => {
    if (request.url?.includes("/matchmake/"))
      response.once("close", () => (this.hasHangUps ||= !response.writableEnded));
  };
  #intervalMs;
  #lateAt = -Infinity;
  #sample = { length: 0, at: performance.now() };
  #growths = 0;

  /** @param {number} intervalMs */
  constructor(intervalMs) {
    this.#intervalMs = intervalMs;
    subscribe(REQUESTS, this.#onRequest);
  }

  close() {
    unsubscribe(REQUESTS, this.#onRequest);
  }

  get isLate() {
    return performance.now() - this.#lateAt < 2 * this.#intervalMs;
  }

  get isGrowing() {
    return this.#growths >= GROWTH_INTERVALS;
  }

  /** Waits for one tick. @param {() => number} length */
  async observe(length) {
    const due = performance.now() + TICK_MS;
    const before = performance.eventLoopUtilization?.();
    for (let part = 0; part < TICK_PARTS; part++) await sleep(TICK_MS / TICK_PARTS, undefined, { ref: true });
    const at = performance.now();
    this.isCalm = !(at - due > LATE_MS || performance.eventLoopUtilization?.(before).utilization > BUSY_SHARE);
    if (!this.isCalm) this.#lateAt = at;
    if (at - this.#sample.at < this.#intervalMs) return;
    this.#growths = length() > this.#sample.length ? this.#growths + 1 : 0;
    this.#sample = { length: length(), at };
  }
}

/** @typedef {{ since: number, begin: () => void, reject: (error: Error) => void }} Waiter */

class Admission {
  /** The steps under way, the oldest first. @type {Map<unknown, { since: number, mayWait: boolean }>} */
  #steps = new Map();
  /** @type {Waiter[]} */
  #waiting = [];
  /** A count of the steps that have succeeded, which decays from `#endedAt` on. */
  #ended = 0;
  #endedAt = -Infinity;
  #fastest = { ms: 0, at: -Infinity };
  #patienceMs;
  #isTicking = false;
  /** Once set, `#isNewestFirst` and `#isOverloaded` stay true until `#waiting` is empty. */
  #isNewestFirst = false;
  #isOverloaded = false;
  /** Shared by all refusals until the queue is empty, because a stack is costly. @type {Error | undefined} */
  #refusal;

  constructor(patienceMs = PATIENCE_MS) {
    this.#patienceMs = patienceMs;
  }

  /** Runs a search when there is room for another join. @template T @param {() => Promise<T>} search @returns {Promise<T>} */
  admit(search) {
    backlog ??= new Backlog();
    if (this.#waiting.length === 0 && this.#hasRoom()) return this.#search(search);
    return new Promise((resolve, reject) => {
      if (this.#waiting.length >= WAITING_MAX) {
        this.#isNewestFirst = true;
        this.#refuseOldest();
      }
      this.#waiting.push({ since: performance.now(), begin: () => resolve(this.#search(search)), reject });
      if (!this.#isTicking) this.#tick();
    });
  }

  /** Counts a promise as a step, and returns it. @template T @param {Promise<T>} step */
  track(step) {
    this.begin(step);
    step.then(
      () => this.end(step, true),
      () => this.end(step, false),
    );
    return step;
  }

  /** @param {unknown} step @param {boolean} [mayWait] whether it runs code of the game */
  begin(step, mayWait = false) {
    this.#steps.set(step, { since: performance.now(), mayWait });
  }

  /** Does nothing for an unknown step. @param {unknown} step @param {boolean} hasSucceeded */
  end(step, hasSucceeded) {
    if (!this.#steps.delete(step)) return;
    if (hasSucceeded) [this.#ended, this.#endedAt] = [this.#endedLately() + 1, performance.now()];
    // The join whose step has ended gets the room for its next one first.
    if (this.#waiting.length > 0) process.nextTick(() => this.#release());
  }

  /** @template T @param {() => Promise<T>} search */
  async #search(search) {
    const begin = performance.now();
    const found = await this.track(search());
    const at = performance.now();
    this.#fastest = { ms: Math.min(at - begin, this.#fastest.ms + DRIFT * (at - this.#fastest.at)), at };
    return found;
  }

  #endedLately() {
    return (
      this.#ended *
      Math.exp(Math.min(0, this.#endedAt - performance.now()) / Math.max(TARGET_MS, TARGET_SEARCHES * this.#fastest.ms))
    );
  }

  #hasRoom() {
    // While the kernel's accept queue is backed up, admit one join at a time, so that joins are never starved.
    if (backlog?.exists) return this.#steps.size === 0;
    return this.#steps.size < Math.max(WINDOW_MIN, this.#endedLately());
  }

  #oldestMs() {
    return performance.now() - (this.#waiting[0]?.since ?? Infinity);
  }

  #release() {
    while (this.#waiting.length > 0 && this.#hasRoom())
      (this.#isNewestFirst ? this.#waiting.pop() : this.#waiting.shift())?.begin();
  }

  #refuseOldest() {
    if (!this.#refusal) {
      // Colyseus makes the code the status of its HTTP response.
      this.#refusal = Object.assign(new Error("the servers get more joins than they can take; try again later"), {
        code: 503,
      });
      process.emitWarning(
        `joins are refused: ${this.#waiting.length} wait in this process, which is more than the fleet can take. Add processes or CPU`,
        "QuorateWarning",
      );
    }
    this.#waiting.shift()?.reject(this.#refusal);
  }

  /** Decides about the searches that have waited long. @param {Trend} trend */
  #judge(trend) {
    const isOld = () => this.#oldestMs() > this.#patienceMs;
    this.#isNewestFirst ||= isOld() || trend.isGrowing;
    if (!trend.isLate) {
      // If no step succeeds, the cause is an outage. The search then gets the error that says so.
      while (isOld() && performance.now() - this.#endedAt > STEP_MAX_MS) this.#waiting.shift()?.begin();
      return;
    }
    this.#isOverloaded ||= isOld() && trend.isGrowing && (trend.hasHangUps || this.#waiting.length > WAITING_LONG);
    while (this.#isOverloaded && this.#oldestMs() > this.#patienceMs * OVERLOAD_WAIT) this.#refuseOldest();
  }

  async #tick() {
    const release = () => this.#release();
    const trend = new Trend(this.#patienceMs / 8);
    backlog?.listeners.add(release);
    for (this.#isTicking = true; this.#waiting.length > 0; release()) {
      await trend.observe(() => this.#waiting.length);
      this.#judge(trend);
      const now = performance.now();
      // Even an overloaded process has a tick on time now and then.
      const isIdle = trend.isCalm && !(this.#isNewestFirst && trend.isLate);
      for (const [step, { since, mayWait }] of this.#steps)
        if (now - since >= STEP_MAX_MS || (mayWait && isIdle)) this.#steps.delete(step);
    }
    trend.close();
    backlog?.listeners.delete(release);
    this.#isTicking = this.#isNewestFirst = this.#isOverloaded = false;
    this.#refusal = undefined;
  }
}

module.exports = { Admission };
