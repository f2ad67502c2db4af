// Holds a process' messages back until its earlier changes of room listings are in effect.
//
// Games often call `unlock()` or `setMetadata()` without `await`, and then reply or publish. With Redis, the change arrives
// first. Here it goes through the log, in the driver's own queue, while a message goes straight to its subscribers.
//
// Invariants: messages leave in the order in which they were given. No write holds one for longer than `WAIT_MAX_MS`.
"use strict";

const { performance } = require("node:perf_hooks");
const { clearTimeout, setTimeout } = require("node:timers");

/** Messages must flow without a majority too. A call and its reply may both wait, within Colyseus' timeout of 2 s. */
const WAIT_MAX_MS = 750;
/** With more held messages than this, all leave at once. */
const HELD_MAX = 32_768;

/** @type {WeakMap<object, ListingOrder>} */
const orders = new WeakMap();

class ListingOrder {
  /** The numbers of the writes that are under way, oldest first. @type {Set<number>} */
  #writes = new Set();
  #lastWrite = 0;
  #lastWriteAt = -Infinity;
  /** Each message waits for the writes up to the number `write`. @type {{ write: number, until: number, send: () => void }[]} */
  #held = [];
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /** Returns the order of a node, since a driver need not share the handle of the presence. @param {object} shared */
  static of(shared) {
    if (!orders.has(shared)) orders.set(shared, new ListingOrder());
    return /** @type {ListingOrder} */ (orders.get(shared));
  }

  get isHolding() {
    return this.#held.length > 0;
  }

  /** @param {Promise<unknown>} written */
  noteWrite(written) {
    const number = ++this.#lastWrite;
    this.#lastWriteAt = performance.now();
    this.#writes.add(number);
    const end = () => {
      this.#writes.delete(number);
      if (this.isHolding) this.#release();
    };
    written.then(end, end);
  }

  /**
   * Calls `send` after the messages that are held, and returns its result.
   *
   * @template T
   * @param {boolean} followsWrites whether it also waits for the writes that are under way
   * @param {() => T} send
   * @returns {T | Promise<Awaited<T>>}
   */
  run(followsWrites, send) {
    const waits = followsWrites && this.#writes.size > 0;
    if (!waits && !this.isHolding) return send();
    return new Promise((resolve) => {
      const [write, until] = [waits ? this.#lastWrite : 0, this.#lastWriteAt + WAIT_MAX_MS];
      this.#held.push({ write, until, send: () => resolve(Promise.try(send)) });
      if (this.#held.length === 1 || this.#held.length > HELD_MAX) this.#release();
    });
  }

  #release() {
    const now = performance.now();
    const [oldest = Infinity] = this.#writes;
    const isFull = this.#held.length > HELD_MAX;
    const first = isFull ? -1 : this.#held.findIndex(({ write, until }) => write >= oldest && until > now);
    for (const { send } of this.#held.splice(0, first < 0 ? Infinity : first)) send();
    clearTimeout(this.#timer);
    this.#timer = this.isHolding ? setTimeout(() => this.#release(), this.#held[0].until - now) : undefined;
  }
}

exports.ListingOrder = ListingOrder;
