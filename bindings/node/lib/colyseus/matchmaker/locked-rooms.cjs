// The matchmaker's side of `held-seats.cjs`: finds the locked room that a request means, and asks it to make way.
"use strict";

const { LATER, WAIT_MAX_MS, identityOf } = require("../players/held-seats.cjs");
const { MAKE_WAY, OFFER_WAY } = require("../../internals/colyseus/core.cjs");
const { findOnly } = require("./only-room.cjs");
const { until } = require("../wait.cjs");

/** The channel on which locked rooms announce the seats that they hold. */
const CHANNEL = "colyseus:held";
const LOOK_MS = 20;
const ANNOUNCED_MAX = 10_000;

/**
 * @typedef {object} LockedRoomsOptions
 * @property {import("../../../index.js").Node} node
 * @property {any} driver
 * @property {any} matchMaker
 * @property {import("../room/room-types.cjs").RoomTypes} types
 */

class LockedRooms {
  /** The announced seats, by room type and options of their player. @type {Map<string, { roomId: string, end: number }>} */
  #announced = new Map();

  /** @param {LockedRoomsOptions} options */
  constructor({ node, driver, matchMaker, types }) {
    this.node = node;
    this.driver = driver;
    this.matchMaker = matchMaker;
    this.types = types;
    this.channel = CHANNEL + driver.handle.namespace.tag;
  }

  listen() {
    return this.node.subscribe(this.channel, (text) => {
      const [ms, key, roomId] = text.split("\n");
      this.#announced.delete(key);
      this.#announced.set(key, { roomId, end: performance.now() + Number(ms) });
      for (const [oldest, { end }] of this.#announced) {
        if (end > performance.now() && this.#announced.size <= ANNOUNCED_MAX) break;
        this.#announced.delete(oldest);
      }
    });
  }

  /** @param {import("../../internals/colyseus/core.cjs").Room} room @param {string} identity that of the absent player @param {number} ms */
  announce({ roomName, roomId }, identity, ms) {
    const [ofOptions] = identity.split(" ");
    if (ofOptions) this.node.send(this.channel, `${ms}\n${roomName} ${ofOptions}\n${roomId}`).catch(() => {});
  }

  /**
   * Asks a room, in any process, to give up held seats. Returns whether a player can then get in.
   *
   * @param {string} roomId
   * @param {string} method `OFFER_WAY` if a reservation follows without another look at the listing, or `MAKE_WAY`
   */
  async #ask(roomId, method) {
    /** @type {unknown} */
    let answer;
    // Without arguments, Colyseus answers with undefined for a room that lacks the method.
    const ask = () => this.matchMaker.remoteRoomCall(roomId, method).catch(() => false);
    await until(async () => (answer = await ask()) !== LATER, WAIT_MAX_MS, LOOK_MS);
    return answer === true;
  }

  /** Returns a locked room's listing as unlocked, if held seats give way. @param {any} row */
  async open(row, method = OFFER_WAY) {
    const isOpen = this.types.isMovable(row.name) && (await this.#ask(row.roomId, method));
    return isOpen ? Object.assign(row, { locked: false }) : undefined;
  }

  /** Like `open`, for a search that fits exactly one locked room. @param {string} name @param {object} filters */
  async openOnly(name, filters, method = OFFER_WAY) {
    const row = await findOnly(this.driver, this.types, { name, private: false, ...filters, locked: true });
    return row && this.open(row, method);
  }

  /** Unlocks the room that holds a seat for a player with these options. Returns undefined if none does. @param {any} name @param {any} options */
  beforeSearch(name, options) {
    if (this.#announced.size === 0) return undefined;
    const key = `${name} ${identityOf(options, undefined)}`;
    const seat = this.#announced.get(key);
    this.#announced.delete(key);
    return seat && seat.end > performance.now() ? this.#ask(seat.roomId, MAKE_WAY) : undefined;
  }

  /** Resolves to whether a `join` that has found no room would find one now. @param {any} name @param {any} options */
  async afterMiss(name, options) {
    const filters = this.matchMaker.getHandler(name).getFilterOptions(options ?? {});
    return this.openOnly(name, filters, MAKE_WAY).then(Boolean, () => false);
  }
}

exports.LockedRooms = LockedRooms;
