// The joins of one process that wait for a room of one filter. They share one search and one attempt at the lock, and
// each room goes to as many of them as it has seats.
//
// The lock lets the fleet create one room at a time, so that players of several processes meet in it. The joins of a
// queue take turns in the same way, because one room shows nothing about the next: it may fail, or be private, or have
// a size that only its creator has asked for.
//
// Colyseus lets a player wait for three turns, which end with its lock, and then gives each player a room of their own.
// From the same point on, the queue creates rooms at once too, but only as many as its joins fill. Those need no lock.
//
// Invariant: a room is created only after a current read has found none.
"use strict";

const { AsyncResource } = require("node:async_hooks");
const { performance } = require("node:perf_hooks");
const { clearTimeout, setTimeout } = require("node:timers");

/** A join stops taking turns after this many rooms and failed creations have given it no seat. */
const TURNS = 3;
/** Makes up for the error of a sum of fractions. */
const ROUNDING = 1e-6;

/** @typedef {import("./seating.cjs").Join} Join */
/**
 * A room for a join to try. `isCurrent` says that a linearizable read has found it after the join asked, and
 * `isRemembered` that it is the result of an earlier search.
 *
 * @typedef {{ row?: any, isCurrent?: boolean, isRemembered?: boolean, isCreator?: boolean, isUnsupported?: boolean }} Offer
 */
/** @typedef {Offer & { holdsLock?: boolean, counts?: string[] | null }} Found */
/**
 * `context` lets `onCreate` see the `AsyncLocalStorage` of its own player's request.
 *
 * @typedef {{ join: Join, resolve: (offer: Offer) => void, reject: (error: unknown) => void, context: AsyncResource }} Waiter
 */
/**
 * @typedef {object} Steps
 * @property {(join: Join, refused: string[], wantsLock: boolean) => Promise<Found>} seek
 * @property {(join: Join, found: Found) => Promise<{ row: any, fits: boolean }>} create releases the lock too
 * @property {() => Promise<void>} admit resolves when the fleet can take one more creation
 * @property {() => void} onEmpty
 */

/** JSON writes an unlimited room's `maxClients` as null. @param {any} row */
const seatsOf = ({ maxClients }) => (maxClients >= 1 ? Math.floor(maxClients) : Infinity);

class RoomQueue {
  /** @type {Waiter[]} */
  #waiting = [];
  #isRunning = false;
  /** How many creations are under way. */
  #creating = 0;
  /** How many players the last room could take. @type {number | undefined} */
  #seats;
  /** The last room whose seats have all been offered. Its listing may not show that yet. @type {string[]} */
  #filled = [];

  /** @param {Steps} steps @param {number} patienceMs how long joins wait for a room that is being created */
  constructor(steps, patienceMs) {
    this.steps = steps;
    this.patienceMs = patienceMs;
  }

  /** @param {Join} join @returns {Promise<Offer>} */
  add(join) {
    return new Promise((resolve, reject) => {
      join.wait ??= { since: performance.now(), turns: 0 };
      this.#waiting.push({ join, resolve, reject, context: new AsyncResource("quorate.join") });
      if (!this.#isRunning) this.#run();
    });
  }

  async #run() {
    this.#isRunning = true;
    while (this.#waiting.length > 0) {
      const asking = new Set(this.#waiting);
      try {
        await this.#serve(asking);
      } catch (error) {
        for (const { reject } of this.#take(Infinity, (waiter) => asking.has(waiter))) reject(error);
      }
    }
    this.steps.onEmpty();
  }

  /** @param {Set<Waiter>} asking those that wait when the search begins */
  async #serve(asking) {
    const [{ join }] = this.#waiting;
    const filledRooms = this.#countFilledRooms();
    const found = await this.steps.seek(join, [...join.refused, ...this.#filled.splice(0)], filledRooms === 0);
    if (found.row) {
      this.#endTurn(seatsOf(found.row));
      return this.#offer(found.row, seatsOf(found.row), found.isCurrent ? asking : undefined);
    }
    const creators = this.#waiting.splice(0, Math.max(filledRooms === 0 ? 1 : 0, this.#countFilledRooms()));
    const holdsLock = (/** @type {number} */ at) => at === 0 && filledRooms === 0;
    await Promise.all(creators.map((waiter, at) => this.#start(waiter, { ...found, holdsLock: holdsLock(at) })));
  }

  /** Returns how many further rooms the waiting joins would fill, or 0 while they take turns. */
  #countFilledRooms() {
    const overdue = performance.now() - this.patienceMs;
    const seatsFor = (/** @type {Join} */ join) => join.seatsOfRefusal ?? this.#seats;
    // Time alone ends no turns, because an outage or a slow first room says nothing about the rooms.
    const hasHadTurns = (/** @type {Waiter} */ { join }) =>
      join.wait && (join.wait.turns >= TURNS || (seatsFor(join) && join.wait.since <= overdue));
    if (!this.#waiting.some(hasHadTurns)) return 0;
    const needed = this.#waiting.reduce((rooms, { join }) => rooms + 1 / (seatsFor(join) ?? 1), 0);
    const coming = this.#creating * (1 - 1 / (this.#seats ?? 1));
    return Math.max(0, Math.floor(needed - coming + ROUNDING));
  }

  /** @param {number} [seats] how many players the turn's room could take, if there is one */
  #endTurn(seats) {
    this.#seats = seats ?? this.#seats;
    for (const { join } of this.#waiting) if (join.wait) join.wait.turns++;
  }

  /** Creates a room, and waits for that only so long that one `onCreate` cannot hold up all players. @param {Waiter} creator @param {Found} found */
  async #start(creator, found) {
    try {
      if (!found.holdsLock) await this.steps.admit();
    } catch (error) {
      return creator.reject(error);
    }
    await new Promise((resolve) => {
      const timer = setTimeout(resolve, this.patienceMs);
      this.#create(creator, found).then(() => resolve(clearTimeout(timer)));
    });
  }

  /** @param {Waiter} creator @param {Found} found */
  async #create({ join, resolve, reject, context }, found) {
    this.#creating++;
    try {
      const { row, fits } = await context.runInAsyncScope(() => this.steps.create(join, found));
      resolve({ row, isCreator: true });
      this.#endTurn(fits ? seatsOf(row) : 1);
      if (fits) this.#offer(row, seatsOf(row) - 1);
    } catch (error) {
      reject(error);
      this.#endTurn();
    }
    this.#creating--;
  }

  /** @param {any} row @param {number} seats @param {Set<Waiter>} [current] those for whom the row is current */
  #offer(row, seats, current) {
    const roomId = String(row.roomId);
    const takers = this.#take(seats, ({ join }) => !join.refused.includes(roomId));
    for (const waiter of takers) waiter.resolve({ row, isCurrent: current?.has(waiter) });
    if (takers.length === seats && this.#waiting.length > 0) this.#filled.push(roomId);
  }

  /** Removes the first `count` waiters that fit. @param {number} count @param {(waiter: Waiter) => boolean} fits */
  #take(count, fits) {
    /** @type {Waiter[]} */
    const taken = [];
    this.#waiting = this.#waiting.filter((waiter) => !(taken.length < count && fits(waiter) && taken.push(waiter)));
    return taken;
  }
}

exports.RoomQueue = RoomQueue;
