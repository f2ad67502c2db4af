// Admission control for Colyseus joins: starts them only as fast as the fleet completes them. Colyseus times a seat
// reservation out after two seconds and retries the join up to five times, so a fleet that accepts every join at once
// completes almost none. Each join begins with a search for a room, so that is where joins are queued.
//
// The *steps* of joins are searches, writes of listings and counts, and calls to other processes. The limit on
// concurrent steps is the number that completed within the last `TARGET_MS`. By Little's law, that keeps the latency of
// a step near `TARGET_MS`.
//
// Only work counts, and waiting does not. A step that runs the game's `onCreate`, or asks for the lock of a filter, may
// only be waiting for a database, so it counts only while the event loop is late. Any other step is waiting if it is
// overdue while the event loop is idle and no step ends, as with a call to a blocked process. The queued searches may
// be about to wait for the same thing, so one search of each filter then goes ahead of them.
//
// A join into a room of this process needs no I/O, so a crowd could be seated in one turn of the event loop, while no room
// ticks. So each turn takes only `TURN_SEARCHES_MAX` searches.
//
// Node.js accepts one connection in each turn of its event loop. When joins make the turns long, players who have a
// seat wait in the kernel's accept queue behind those who are still asking for one, until the seat expires. So searches
// also wait until that queue is empty.
//
// A short burst of joins is only delayed. Searches are refused if their queue is full, or during an overload. Overload
// means that the event loop lags, the oldest search has waited for `PATIENCE_MS`, the queue keeps growing, and either
// players hang up or the queue is long.
//
// Invariant: only searches are delayed or refused, never the other steps of a join.
"use strict";

const { subscribe, unsubscribe } = require("node:diagnostics_channel");
const { performance } = require("node:perf_hooks");
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { warn } = require("../warnings.cjs");

const TARGET_MS = 150;
/**
 * The target latency is at least this multiple of the fastest recent search, so that a process far from the leader is
 * not throttled for its network delay.
 */
const TARGET_SEARCHES = 4;
/**
 * How much the recorded time of the fastest search grows per millisecond. Old measurements must fade, because the
 * leader can change.
 */
const DRIFT = 0.002;
const WINDOW_MIN = 16;
const TURN_SEARCHES_MAX = 32;
/** A step is overdue after this multiple of the target latency. */
const OVERDUE = 2;
/**
 * A step that takes longer than this stops counting against the limit, so that one unresponsive room or process does
 * not block all joins.
 */
const STEP_MAX_MS = 2_000;
/**
 * Once a search has waited this long, or the queue keeps growing, the newest search goes first: its player is the most
 * likely to be still there.
 */
const PATIENCE_MS = 8_000;
/** During an overload, a search is refused after waiting for this fraction of `PATIENCE_MS`. */
const OVERLOAD_WAIT = 0.5;
/**
 * The queue counts as growing after it has grown in this many consecutive intervals, each an eighth of `PATIENCE_MS`.
 */
const GROWTH_INTERVALS = 3;
/** The event loop counts as late if a tick is `LATE_MS` overdue, or if its utilization exceeds `BUSY_SHARE`. */
const [LATE_MS, BUSY_SHARE] = [25, 0.8];
const [WAITING_LONG, WAITING_MAX] = [4_096, 16_384];
const TICK_MS = 100;
/**
 * A tick is split into this many timers. A CPU quota suspends a process for a part of every 100 ms, and a single 100 ms
 * timer would always fire while the process runs, and so miss the lag.
 */
const TICK_PARTS = 5;
const REQUESTS = "http.server.request.start";
/**
 * If more than this many consecutive event loop turns each accept a connection, the kernel's accept queue is assumed to
 * be backed up.
 */
const BACKLOG_TURNS = 3;

/** Detects a backlog in the kernel's accept queue, by watching the connections that this thread's servers accept. */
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

/**
 * Samples the signs of overload while searches are queued: event loop lag, growth of the queue, and players that hang
 * up.
 */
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

/** @typedef {{ since: number, filter: unknown, begin: () => void, reject: (error: Error) => void }} Waiter */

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
  /** The searches since the last wait for a turn of the event loop. */
  #searches = 0;
  /** Is set while searches must wait for the next turn. @type {Promise<void> | undefined} */
  #nextTurn;
  /** Once set, `#isNewestFirst` and `#isOverloaded` stay true until `#waiting` is empty. */
  #isNewestFirst = false;
  #isOverloaded = false;
  /**
   * The error that all refused searches share until the queue is empty, because capturing a stack trace is slow.
   *
   * @type {Error | undefined}
   */
  #refusal;

  constructor(patienceMs = PATIENCE_MS) {
    this.#patienceMs = patienceMs;
  }

  /**
   * Runs a search when there is room for another join.
   *
   * @template T
   * @param {() => Promise<T>} search
   * @param {unknown} [filter] equal for searches that look for the same rooms
   * @returns {Promise<T>}
   */
  admit(search, filter) {
    backlog ??= new Backlog();
    if (this.#waiting.length === 0 && this.#hasRoom()) return this.#search(search);
    return new Promise((resolve, reject) => {
      if (this.#waiting.length >= WAITING_MAX) {
        this.#isNewestFirst = true;
        this.#refuseOldest();
      }
      this.#waiting.push({ since: performance.now(), filter, begin: () => resolve(this.#search(search)), reject });
      if (!this.#isTicking) this.#tick();
    });
  }

  /** Resolves when a join that was admitted earlier may try a further room. Such joins go ahead of the queue. */
  async awaitTurn() {
    while (this.#nextTurn) await this.#nextTurn;
    this.#countSearch();
  }

  #countSearch() {
    if (++this.#searches !== TURN_SEARCHES_MAX) return;
    this.#nextTurn = nextTurn().then(() => {
      this.#searches = 0;
      this.#nextTurn = undefined;
      process.nextTick(() => this.#release());
    });
  }

  /** Counts a promise as a step, and returns it. @template T @param {Promise<T>} step */
  track(step, mayWait = false) {
    this.begin(step, mayWait);
    step.then(
      () => this.end(step, true),
      () => this.end(step, false),
    );
    return step;
  }

  /** @param {unknown} step @param {boolean} [mayWait] whether it depends on code of the game */
  begin(step, mayWait = false) {
    this.#steps.set(step, { since: performance.now(), mayWait });
  }

  /** Does nothing for an unknown step. @param {unknown} step @param {boolean} hasSucceeded */
  end(step, hasSucceeded) {
    if (!this.#steps.delete(step)) return;
    if (hasSucceeded) [this.#ended, this.#endedAt] = [this.#endedLately() + 1, performance.now()];
    // Admit queued searches on the next tick, so that this step's join can use the free slot for its next step first.
    if (this.#waiting.length > 0) process.nextTick(() => this.#release());
  }

  /** @template T @param {() => Promise<T>} search */
  async #search(search) {
    const begin = performance.now();
    this.#countSearch();
    const found = await this.track(search());
    const at = performance.now();
    this.#fastest = { ms: Math.min(at - begin, this.#fastest.ms + DRIFT * (at - this.#fastest.at)), at };
    return found;
  }

  get #targetMs() {
    return Math.max(TARGET_MS, TARGET_SEARCHES * this.#fastest.ms);
  }

  #endedLately() {
    return this.#ended * Math.exp(Math.min(0, this.#endedAt - performance.now()) / this.#targetMs);
  }

  #hasRoom() {
    if (this.#nextTurn) return false;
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
      warn(
        "QUORATE_JOINS_REFUSED",
        `joins are refused: ${this.#waiting.length} wait in this process, which is more than the fleet can take. Add processes or CPU`,
      );
    }
    this.#waiting.shift()?.reject(this.#refusal);
  }

  /**
   * Handles a queue that is old or growing: switches to newest first, and refuses old searches during an overload.
   *
   * @param {Trend} trend
   */
  #judge(trend) {
    const isOld = () => this.#oldestMs() > this.#patienceMs;
    this.#isNewestFirst ||= isOld() || trend.isGrowing;
    if (!trend.isLate) {
      // No step has succeeded lately although the event loop keeps up, which suggests a cluster outage. Run the old
      // searches, so that they fail with the real error.
      while (isOld() && performance.now() - this.#endedAt > STEP_MAX_MS) this.#waiting.shift()?.begin();
      return;
    }
    this.#isOverloaded ||= isOld() && trend.isGrowing && (trend.hasHangUps || this.#waiting.length > WAITING_LONG);
    while (this.#isOverloaded && this.#oldestMs() > this.#patienceMs * OVERLOAD_WAIT) this.#refuseOldest();
  }

  /** Stops counting the steps that only wait. @param {boolean} isIdle whether the event loop is */
  #dropWaitingSteps(isIdle) {
    const now = performance.now();
    const isStill = isIdle && now - this.#endedAt > TICK_MS / 2;
    const limitMs = isStill ? Math.min(STEP_MAX_MS, OVERDUE * this.#targetMs) : STEP_MAX_MS;
    const count = this.#steps.size;
    for (const [step, { since, mayWait }] of this.#steps)
      if (now - since >= limitMs || (mayWait && isIdle)) this.#steps.delete(step);
    if (!isStill || this.#steps.size === count || backlog?.exists) return;
    const firsts = new Set(new Map(this.#waiting.toReversed().map((waiter) => [waiter.filter, waiter])).values());
    const ahead = this.#waiting.filter((waiter) => firsts.has(waiter));
    this.#waiting = this.#waiting.filter((waiter) => !firsts.has(waiter));
    for (const waiter of ahead) waiter.begin();
  }

  async #tick() {
    const release = () => this.#release();
    const trend = new Trend(this.#patienceMs / 8);
    backlog?.listeners.add(release);
    for (this.#isTicking = true; this.#waiting.length > 0; release()) {
      await trend.observe(() => this.#waiting.length);
      this.#judge(trend);
      // One punctual tick does not prove that the process is idle, because an overloaded process has some too.
      this.#dropWaitingSteps(trend.isCalm && !(this.#isNewestFirst && trend.isLate));
    }
    trend.close();
    backlog?.listeners.delete(release);
    this.#isTicking = this.#isNewestFirst = this.#isOverloaded = false;
    this.#refusal = undefined;
  }
}

exports.Admission = Admission;
