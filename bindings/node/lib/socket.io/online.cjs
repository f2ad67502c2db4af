// The room membership of one namespace, as replicated sets. Members are bound state: the cluster removes them when
// their process dies.
//
// Invariant: a member is a server id followed by a socket id. So a server removes only its own members, even while a
// recovered socket is briefly on two servers.
"use strict";

const { BOUND } = require("../handle.cjs");
const { UID_LENGTH } = require("./messaging/channels.cjs");
const { nameOf } = require("./messaging/wire.cjs");

class Online {
  /** @param {import("./fleet.cjs").Fleet} fleet @param {string} nsp */
  constructor(fleet, nsp) {
    this.fleet = fleet;
    this.nsp = nsp;
  }

  /** @param {string} [room] omit it for the whole namespace */
  keyOf(room) {
    return `${this.fleet.key}:online:${nameOf(this.nsp, room)}`;
  }

  /**
   * @param {string} id
   * @param {string | undefined} room
   * @param {boolean} isIn
   * @param {boolean} [isNew] whether the socket is known not to be in the set yet
   */
  set(id, room, isIn, isNew = true) {
    const { uid, writer, writes } = this.fleet;
    const key = this.keyOf(room);
    const write = () => writer.command([isIn ? "SADD" : "SREM", key, uid + id], BOUND);
    if (isIn) writes.put(`${id} ${key}`, write, isNew);
    else writes.end(`${id} ${key}`, write);
  }

  /** Resolves when the change that `set` has just noted is written. @param {string} id @param {string} room */
  written(id, room) {
    return this.fleet.writes.waiting.get(`${id} ${this.keyOf(room)}`)?.tried;
  }

  /** @param {string} [room] */
  async members(room) {
    /** @type {string[]} */
    const members = await this.fleet.reader.command(["SMEMBERS", this.keyOf(room)], 0);
    return [...new Set(members.map((member) => member.slice(UID_LENGTH)))];
  }

  /** @param {string} [room] @returns {Promise<number>} */
  size(room) {
    return this.fleet.reader.command(["SCARD", this.keyOf(room)], 0);
  }
}

exports.Online = Online;
