// The rooms that this process is creating, from the point of view of the joins that wait for them.
//
// Other processes see a new listing before Colyseus has finished the room here, and before the player for whom it was
// created has heard of it. So calls to a new room wait until it is finished and that player has a seat.
//
// A join that creates a room holds the lock of its filter. The first listing that fits the filter releases that lock, in
// the same log entry.
"use strict";

const { clearTimeout, setImmediate, setTimeout } = require("node:timers");

/** How long other players wait for the creator of a room, whose process may have died. */
const CREATOR_WAIT_MS = 500;

/**
 * A room that a join wants.
 *
 * @typedef {object} Order
 * @property {(row: any) => boolean} fits
 * @property {object} [lock] as the addon takes it
 * @property {boolean} [isListed] whether a room that fits the search was listed
 * @property {boolean | null} [isLockFree] false if joins of Colyseus wait for the lock, and null if that is unknown
 */

class NewRooms {
  /** @type {Set<Order>} */
  orders = new Set();
  /** What waits for each new room, by room id. @type {Map<string, { waiting: Array<() => void>, isOrdered: boolean, timer?: NodeJS.Timeout }>} */
  #gates = new Map();

  /**
   * Writes the first listing of a room.
   *
   * @template T
   * @param {any} row
   * @param {() => Promise<T>} write
   * @param {(lock: object) => Promise<[T, boolean | null]>} writeAndUnlock
   * @returns {Promise<T>}
   */
  async list(row, write, writeAndUnlock) {
    const roomId = String(row.roomId);
    if (this.#gates.has(roomId)) return write();
    const order = [...this.orders].find(({ fits }) => fits(row));
    /** @type {{ waiting: Array<() => void>, isOrdered: boolean, timer?: NodeJS.Timeout }} */
    const gate = { waiting: [], isOrdered: order !== undefined };
    const open = () => this.#gates.get(roomId) === gate && this.open(roomId);
    this.#gates.set(roomId, gate);
    try {
      if (!order) return await write();
      this.orders.delete(order);
      order.isListed = true;
      if (!order.lock) return await write();
      const [result, isLockFree] = await writeAndUnlock(order.lock);
      order.isLockFree = isLockFree;
      return result;
    } finally {
      // Colyseus finishes the room in the promise callbacks that follow.
      if (order) gate.timer = setTimeout(open, CREATOR_WAIT_MS).unref();
      else setImmediate(open);
    }
  }

  /** Returns whether a room was just created for a join. @param {string} roomId */
  isOrdered(roomId) {
    return this.#gates.get(roomId)?.isOrdered === true;
  }

  /** Calls `run` as soon as a room takes calls. @param {string} roomId @param {() => void} run */
  whenOpen(roomId, run) {
    const gate = this.#gates.get(roomId);
    if (gate) gate.waiting.push(run);
    else run();
  }

  /** Lets the calls to a room through. @param {string} roomId */
  open(roomId) {
    const gate = this.#gates.get(roomId);
    this.#gates.delete(roomId);
    clearTimeout(gate?.timer);
    for (const run of gate?.waiting ?? []) run();
  }
}

module.exports = { NewRooms };
