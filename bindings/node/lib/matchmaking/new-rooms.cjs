// The rooms that this process is creating, from the point of view of the joins that wait for them.
//
// Other processes see a new listing before Colyseus has finished the room here, and before the player for whom it was
// created has heard of it. So calls to a new room wait until it is finished, and searches until that player has a seat.
//
// A join that creates a room holds the lock of its filter. The first listing that fits the filter releases that lock, in
// the same log entry.
"use strict";

const { nextTick } = require("node:process");
const { clearTimeout, setImmediate, setTimeout } = require("node:timers");

/** How long other players wait for the join that has created a room, whose process may have died. */
const JOIN_WAIT_MS = 500;
/** The same for any other room. The game may have created it for nobody. */
const CREATOR_WAIT_MS = 100;

/**
 * A room that a join wants.
 *
 * @typedef {object} Order
 * @property {(row: any) => boolean} fits
 * @property {object} [lock] as the addon takes it
 * @property {boolean} [isListed] whether a room that fits the search was listed
 * @property {boolean | null} [isLockFree] false if joins of Colyseus wait for the lock, and null if that is unknown
 */

/** Holds callbacks back until it opens. */
class Gate {
  /** @type {Array<() => void> | undefined} */
  #waiting = [];

  /** @param {() => void} run */
  pass(run) {
    if (this.#waiting) this.#waiting.push(run);
    else run();
  }

  open() {
    const waiting = this.#waiting ?? [];
    this.#waiting = undefined;
    for (const run of waiting) run();
  }
}

/** @typedef {{ calls: Gate, searches: Gate, isOrdered: boolean, timer?: NodeJS.Timeout }} NewRoom */

class NewRooms {
  /** @type {Set<Order>} */
  orders = new Set();
  /** By room id. @type {Map<string, NewRoom>} */
  #rooms = new Map();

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
    if (this.#rooms.has(roomId)) return write();
    // Rooms are finished in any order, and a listing does not name its join. So an order stays until its own room is done.
    const served = [...this.orders].filter(({ isListed, fits }) => !isListed && fits(row));
    const isOrdered = served.length > 0 || this.orders.values().some(({ fits }) => fits(row));
    for (const order of served) order.isListed = true;
    const holder = served.find(({ lock }) => lock);
    /** @type {NewRoom} */
    const room = { calls: new Gate(), searches: new Gate(), isOrdered };
    this.#rooms.set(roomId, room);
    try {
      if (!holder?.lock) return await write();
      const [result, isLockFree] = await writeAndUnlock(holder.lock);
      holder.isLockFree = isLockFree;
      return result;
    } finally {
      // Colyseus finishes the room in the promise callbacks that follow.
      setImmediate(() => room.calls.open());
      const end = () => this.#rooms.get(roomId) === room && this.noteFirstSeat(roomId);
      room.timer = setTimeout(end, isOrdered ? JOIN_WAIT_MS : CREATOR_WAIT_MS);
    }
  }

  /** Returns whether a room was just created for a join. @param {string} roomId */
  isOrdered(roomId) {
    return this.#rooms.get(roomId)?.isOrdered === true;
  }

  /** Calls `run` as soon as a room takes calls. @param {string} roomId @param {() => void} run */
  whenFinished(roomId, run) {
    const room = this.#rooms.get(roomId);
    if (room) room.calls.pass(run);
    else run();
  }

  /** Calls `run` as soon as a room takes the players of searches. @param {string} roomId @param {() => void} run */
  whenOpen(roomId, run) {
    const room = this.#rooms.get(roomId);
    if (room) room.searches.pass(run);
    else run();
  }

  /** Lets the searches through, once Colyseus has reserved that seat. @param {string} roomId */
  noteFirstSeat(roomId) {
    const room = this.#rooms.get(roomId);
    if (!room) return;
    this.#rooms.delete(roomId);
    clearTimeout(room.timer);
    nextTick(() => [room.calls, room.searches].forEach((gate) => gate.open()));
  }
}

exports.NewRooms = NewRooms;
