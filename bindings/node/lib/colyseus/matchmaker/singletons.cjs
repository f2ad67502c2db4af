// Implements `singleton: true`: room types with only one room in the fleet. Creating a second room returns the listing
// of the first, and runs none of the game's hooks.
// Invariant: a claim (a cluster-wide lock) ensures that only one process at a time can decide to create the room.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { PREFIX, unpack } = require("../save/format.cjs");
const { releaseClaim } = require("../save/release-claim.cjs");
const { backOff, sleep } = require("../wait.cjs");
const { messageOf, warn } = require("../../warnings.cjs");

/** The key of the replicated hash that maps each singleton room type to its room id. */
const KEY = "colyseus:singletons";
const WAIT_MAX_MS = 60_000;
const LOOK_MS = 50;

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */

/**
 * @typedef {object} SingletonsOptions
 * @property {import("../../internals/colyseus/core.cjs").Internals} internals
 * @property {import("../../../index.js").Node} node
 * @property {import("../../namespace.cjs").Namespace} namespace
 * @property {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @property {import("./listings.cjs").Listings} listings
 * @property {import("../room/room-types.cjs").RoomTypes} types
 * @property {import("../recovery/vacant-rooms.cjs").VacantRooms} vacantRooms
 */

class Singletons {
  /**
   * The ids of duplicate rooms that Colyseus is still creating, each with the listing of the existing room.
   *
   * @type {Map<string, object>}
   */
  #surplus = new Map();

  /** @param {SingletonsOptions} options */
  constructor({ internals, node, namespace, lifecycle, listings, types, vacantRooms }) {
    this.internals = internals;
    this.node = node;
    this.lifecycle = lifecycle;
    this.listings = listings;
    this.types = types;
    this.vacantRooms = vacantRooms;
    this.key = KEY + namespace.tag;
  }

  /**
   * Calls `build`, or `discard` if a room of this type exists.
   *
   * @param {Room} room
   * @param {() => Promise<void>} build
   * @param {() => void} discard
   */
  async create(room, build, discard) {
    const { node, listings } = this;
    const name = room.roomName;
    const end = performance.now() + WAIT_MAX_MS;
    for (let pause = LOOK_MS; performance.now() < end; pause = await sleep(pause, backOff(pause))) {
      const lock = await node.claim(`${this.key}:${name}`);
      try {
        const listing = await listings.find({ name });
        if (listing) {
          discard();
          return void this.#surplus.set(room.roomId, listing);
        }
        if (!lock || (await this.#isComing(name))) continue;
        await build();
        return void (await node.hset(this.key, name, room.roomId));
      } finally {
        if (lock) await releaseClaim(lock, undefined, this.lifecycle);
      }
    }
    throw new QuorateError("TIMEOUT", `the room '${name}' exists, but has had no owner for ${WAIT_MAX_MS} ms`);
  }

  /** Returns whether the room is about to be listed. @param {string} name */
  async #isComing(name) {
    const { node, vacantRooms } = this;
    const roomId = await node.hget(this.key, name);
    if (roomId === null) return false;
    if (await node.owner(PREFIX + roomId)) return true;
    if (!(await vacantRooms.canBeRestored(unpack(await node.saved(PREFIX + roomId))))) return false;
    // Start the restore here. The game may create the room before its server listens, when nothing watches for
    // ownerless rooms yet.
    vacantRooms.restoreInTurn(PREFIX + roomId);
    return true;
  }

  /** @param {string} roomId */
  isSurplus(roomId) {
    return this.#surplus.has(roomId);
  }

  /**
   * Stops a duplicate room, and makes its creation return the existing room's listing.
   *
   * @param {Room} room
   */
  dismiss(room) {
    const { internals } = this;
    internals.stop(room, 0);
    internals.answerWith(room, /** @type {object} */ (this.#surplus.get(room.roomId)));
    this.#surplus.delete(room.roomId);
  }

  /**
   * Recreates a singleton room whose save could not be restored. Games usually create it at startup, so it would
   * otherwise be missing until a process starts.
   *
   * @param {import("../save/format.cjs").Saved} saved
   */
  async replace({ name, options }) {
    if (!this.types.all().some((type) => type.name === name && type.plan.isSingleton)) return;
    await this.internals
      .createHere(name, options)
      .catch((/** @type {unknown} */ error) =>
        warn("QUORATE_SINGLETON_NOT_CREATED", `the room '${name}' is not created anew: ${messageOf(error)}`),
      );
  }
}

exports.Singletons = Singletons;
