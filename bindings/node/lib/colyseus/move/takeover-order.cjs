// Computes a room's line: the order in which processes try to take it over.
//
// The processes form a ring sorted by id, and a hash of the room id picks the starting point. The first `FRONT`
// processes from there are ordered by rendezvous hashing, weighted by load. Invariant: once the ring is built, the cost
// of finding one process' position does not grow with the fleet.
"use strict";

const { createHash } = require("node:crypto");

/**
 * A row of the process table.
 *
 * @typedef {object} Row
 * @property {string} node
 * @property {string[]} kinds the digests of the room types that the process can restore
 * @property {string} [release] a digest of the code of its room types, if it takes rooms
 * @property {string} [deployment] the platform's name for the process' deploy
 * @property {number} rooms
 * @property {boolean} isLeaving
 * @property {boolean} [isStandalone]
 * @property {string} [namespace] the tag of its database and key prefix, unless these are the default
 * @property {import("../../client/life-sign.cjs").Sign} [sign] unless the process has none
 * @property {true} readsHeartbeats only for quorate 0.8.0, which otherwise saves even unchanged rooms in each round
 */

/** How many processes are ordered by load. */
const FRONT = 16;

/**
 * Hashes a string to a number in [0, 1).
 *
 * @param {string} text
 */
const fraction = (text) => createHash("sha256").update(text).digest().readUInt32BE() / 2 ** 32;

/** @type {WeakMap<Map<string, Row>, Map<string, Ring>>} */
const rings = new WeakMap();

/** The processes that can take one kind of room. Each process works out the same order by itself. */
class Ring {
  /** @param {Map<string, Row>} table which must not change afterwards @param {string} kind */
  static of(table, kind) {
    /** @type {Map<string, Ring>} */
    const known = rings.get(table) ?? new Map();
    const ring = known.get(kind) ?? new Ring(table, kind);
    rings.set(table, known.set(kind, ring));
    return ring;
  }

  /** @param {Map<string, Row>} table @param {string} kind */
  constructor(table, kind) {
    this.table = table;
    this.ids = [...table]
      .filter(([, row]) => !row.isLeaving && row.kinds.includes(kind))
      .map(([id]) => id)
      .sort();
    this.indexes = new Map(this.ids.map((id, at) => [id, at]));
  }

  /** @param {string} roomId */
  #start(roomId) {
    return Math.floor(fraction(roomId) * this.ids.length);
  }

  /** Returns the first processes in line. The fewer rooms one has, the more often it comes first. @param {string} roomId */
  #front(roomId) {
    const start = this.#start(roomId);
    const ids = this.ids.slice(0, FRONT).map((_, at) => this.ids[(start + at) % this.ids.length]);
    const loads = ids.map((id) => this.table.get(id)?.rooms ?? 0);
    const most = Math.max(...loads);
    const draws = ids.map((id, at) => ({
      id,
      draw: -Math.log(fraction(`${id} ${roomId}`) + 2 ** -32) / (most - loads[at] + 2),
    }));
    return draws.sort((a, b) => a.draw - b.draw).map(({ id }) => id);
  }

  /** Returns the ids of all processes, in the order in which they try to take the room over. @param {string} roomId */
  line(roomId) {
    const start = this.#start(roomId);
    return this.#front(roomId).concat(this.ids.slice(start).concat(this.ids.slice(0, start)).slice(FRONT));
  }

  /**
   * Returns a cheap lower bound of a process' position in line: 0 within the first `FRONT`, and otherwise exact. A
   * process outside the ring comes last.
   *
   * @param {string} id
   * @param {string} roomId
   */
  earliestPlace(id, roomId) {
    const at = this.indexes.get(id);
    const { length } = this.ids;
    if (at === undefined) return length;
    const place = length > FRONT ? (at - this.#start(roomId) + length) % length : 0;
    return place < FRONT ? 0 : place;
  }

  /**
   * Returns how many processes try to take a room before process `id`.
   *
   * @param {string} id
   * @param {string} roomId
   * @param {string[]} failed the processes that have failed to restore it, which go last
   */
  place(id, roomId, failed = []) {
    if (!this.indexes.has(id)) return this.ids.length;
    const placeOf = (/** @type {string} */ one) => this.earliestPlace(one, roomId) || this.#front(roomId).indexOf(one);
    const own = placeOf(id);
    const last = [...new Set(failed)].filter((one) => this.indexes.has(one));
    const ahead = last.filter((one) => placeOf(one) < own).length;
    return last.includes(id) ? this.ids.length - last.length + ahead : own - ahead;
  }
}

/**
 * Picks a random position in line, without reading the process table. About two processes get position 0, and each
 * further position doubles the number that have tried. So a room soon finds an owner even if few processes can take it.
 *
 * @param {number} count the number of processes
 */
const drawPlace = (count, lot = Math.random()) => Math.max(0, Math.floor(Math.log2(lot * count)));

exports.Ring = Ring;
exports.drawPlace = drawPlace;
