// Limits the options of movable rooms. Colyseus forgets options after the join. A movable room keeps those of its
// creation in every save, for the next `onCreate`, and those of a reservation until the player connects.
//
// Invariant: a refusal fails one request, before the room's `onCreate` or `onJoin` runs. A restore is never refused.
"use strict";

const { ClonedData } = require("../../graph/serialize/cloned-data.cjs");
const { isRecord } = require("../../graph/reflect/values.cjs");
const { showBytes } = require("../save/cluster-limits.cjs");
const { warnOnce } = require("../../warnings.cjs");

const DEPTH_MAX = 100;
/** Options of this size are always accepted. They are smaller than the rest of a save. */
const ORDINARY_BYTES = 8 * 1024;
/** The share of `cluster.state_max` for the larger options of one process' rooms. A process has several copies of each. */
const STATE_SHARE = 1 / 4;
/** About how much of the heap an object takes, beyond its size in a save. */
const OBJECT_BYTES = 32;
/** The HTTP status "Content Too Large". Colyseus answers with the code of an error. */
const TOO_LARGE = 413;

/** @typedef {import("../room/status.cjs").RoomStatus} RoomStatus */

/** @param {string} name the room type @param {string} why @param {string} remedy */
function refusal(name, why, remedy) {
  const text = `the options for the room '${name}' are refused: ${why}`;
  warnOnce("QUORATE_OPTIONS_REFUSED", `${text}. ${remedy}`);
  return Object.assign(new Error(text), { code: TOO_LARGE });
}

class OptionsLimit {
  /** The rooms that were created with more than ordinary options, with their size. @type {Map<RoomStatus, number>} */
  #large = new Map();

  /**
   * @param {any} driver
   * @param {import("../room/room-types.cjs").RoomTypes} types
   * @param {import("../save/cluster-limits.cjs").ClusterLimits} limits
   */
  constructor(driver, types, limits) {
    this.driver = driver;
    this.types = types;
    this.limits = limits;
  }

  /**
   * Checks a client's matchmaking request. Returns undefined for ordinary options, and otherwise a promise that rejects
   * if they are refused.
   *
   * @param {unknown[]} words the method, the room's name or id, and the options
   */
  checkRequest([method, target, options]) {
    const { bytes, depth } = new ClonedData(ORDINARY_BYTES).add(options);
    if (method === "reconnect" || (bytes <= ORDINARY_BYTES && depth <= DEPTH_MAX)) return undefined;
    return this.#checkFor(String(target), method === "joinById", options);
  }

  /** @param {string} target @param {boolean} isId @param {unknown} options */
  async #checkFor(target, isId, options) {
    const { driver, types } = this;
    const name = isId ? (await driver.findOne({ roomId: target }))?.name : target;
    const bytesMax = types.all().find((type) => type.name === name)?.plan.maxOptionsBytes;
    if (!bytesMax) return;
    const { bytes, depth } = new ClonedData(bytesMax).add(options);
    if (depth > DEPTH_MAX)
      throw refusal(name, `they are nested more than ${DEPTH_MAX} levels deep`, "Send such data as a string");
    if (bytes > bytesMax)
      throw refusal(name, `they take more than ${showBytes(bytesMax)}`, "To allow that, raise 'maxOptionsBytes'");
  }

  /**
   * Returns a copy of the options that a room must keep. Throws if a new room's do not fit into this process.
   *
   * @param {string} roomName
   * @param {RoomStatus} status
   * @param {object} options those of `onCreate`
   * @param {() => void} discard stops the room without its hooks
   */
  keep(roomName, status, options, discard) {
    const { limits, types } = this;
    const defaults = types.all().find(({ name }) => name === roomName)?.defaults ?? {};
    const entries = Object.entries(options).filter(([key]) => !Object.hasOwn(defaults, key));
    // Colyseus copies options by assignment, so one of this name has become the prototype.
    if (!isRecord(options)) entries.push(["__proto__", Object.getPrototypeOf(options)]);
    const given = Object.fromEntries(entries);
    const data = new ClonedData().add(given);
    const bytes = data.bytes + data.objects * OBJECT_BYTES;
    if (bytes > ORDINARY_BYTES) {
      limits.refresh();
      const bytesMax = limits.stateMax * STATE_SHARE;
      if (status.stage === "creating" && [...this.#large.values()].reduce((sum, one) => sum + one, bytes) > bytesMax) {
        // Keep Colyseus from calling the `onDispose` of a room whose `onCreate` has not run.
        discard();
        throw refusal(
          roomName,
          `the rooms of this process would keep more than ${showBytes(bytesMax)} of options`,
          "Pass the id of large data instead, or raise cluster.state_max",
        );
      }
      this.#large.set(status, bytes);
    }
    return structuredClone(given);
  }

  /** @param {RoomStatus} status that of a room that has left this process, or was not created */
  forget(status) {
    this.#large.delete(status);
  }
}

exports.ORDINARY_BYTES = ORDINARY_BYTES;
exports.OptionsLimit = OptionsLimit;
