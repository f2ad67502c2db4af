// Delays writes of Colyseus' process statistics that change only the player count, so that they can share a Raft log
// entry with a later write.
//
// Colyseus stores `<rooms>,<players>` for each process, and places new rooms by the room count. So a change of the room
// count is never held back. It shares the entry of the listing that causes it, where `seating.cjs` is in use.
// Invariant: a held value is written within `HOLD_MAX_MS`, unless a newer write replaces it.
"use strict";

const { warnOfWrite } = require("../client/bookkeeping.cjs");
const { BACKGROUND, PATIENT } = require("../handle.cjs");

/** The hash in which Colyseus counts the rooms of each process. */
const ROOM_COUNTS = "roomcount";
const HOLD_MAX_MS = 5_000;

/**
 * Writes the statistics of a process, if need be after an outage.
 *
 * @param {any} handle
 * @param {string} processId
 * @param {unknown} value
 * @param {number} manner
 * @returns {Promise<boolean>}
 */
function writeCount(handle, processId, value, manner) {
  const written = handle
    .command(["HSET", ROOM_COUNTS, processId, value], manner)
    .then((/** @type {number} */ count) => count > 0);
  return handle.books.keep(`count ${processId}`, written, false, () => writeCount(handle, processId, value, manner));
}

/** Returns the number of rooms in Colyseus' statistics. @param {unknown} value */
const roomsIn = (value) => /^(\d+),\d+$/.exec(String(value))?.[1];

class RoomCounts {
  /** Whether the fleet, when last checked, was too large to read every process' counts for each new room. */
  isLarge = false;
  /** Resolves to whether this process creates each new room itself. `attach` sets it. @type {(() => Promise<boolean>) | undefined} */
  createsOwnRooms;
  /** The fields and values of the hash, while `withKnown` runs. @type {string[] | null | undefined} */
  known;
  /** The number of rooms in the last write. @type {string | undefined} */
  #rooms;
  /** The write that is under way with one of the driver. @type {Promise<unknown> | undefined} */
  #shared;
  /** @type {(() => void) | undefined} */
  #held;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /**
   * Writes the statistics of this process, now or later. Resolves to whether they are new.
   *
   * @param {any} handle
   * @param {string} processId
   * @param {unknown} value
   * @returns {Promise<boolean>}
   */
  write(handle, processId, value) {
    const writeLater = () => writeCount(handle, processId, value, PATIENT | BACKGROUND).catch(warnOfWrite);
    return this.#hold(value, writeLater) ? Promise.resolve(false) : writeCount(handle, processId, value, PATIENT);
  }

  /**
   * Calls `write` later if `value` has the same number of rooms as the last one. Returns false if the caller must
   * write it now.
   *
   * @param {unknown} value
   * @param {() => void} write
   */
  #hold(value, write) {
    const rooms = roomsIn(value);
    if (rooms === undefined || rooms !== this.#rooms) {
      this.forget();
      this.#rooms = rooms;
      return false;
    }
    this.#held = write;
    if (!this.#timer) (this.#timer = setTimeout(() => this.flush(), HOLD_MAX_MS)).unref?.();
    return true;
  }

  /**
   * Runs a write of the driver that changes the number of rooms, and lets the statistics share its log entry. If that is
   * not possible, Colyseus writes them soon afterwards.
   *
   * @template T
   * @param {any} handle that of the driver
   * @param {string} processId
   * @param {string} value
   * @param {() => T} write
   */
  writeWith(handle, processId, value, write) {
    // A process that has withdrawn its statistics must get no new rooms.
    if (this.#rooms === undefined || this.#shared) return write();
    this.forget();
    this.#rooms = roomsIn(value);
    const [shared, written] = handle.commandWithDriver(["HSET", ROOM_COUNTS, processId, value], write);
    const end = () => (this.#shared = undefined);
    // After a failure, Colyseus' next write must not be held back.
    this.#shared = shared.catch(() => (this.#rooms &&= "")).then(end);
    return written;
  }

  /** Notes that the statistics are being removed. Calls `again` if a write of the driver may bring them back. @param {() => void} again */
  withdraw(again) {
    this.forget();
    this.#shared?.then(() => this.#rooms === undefined && again());
  }

  /**
   * Runs `create`, and answers the reads that it makes at once with counts that have just been read.
   *
   * @template T
   * @param {string[] | null | undefined} counts
   * @param {() => T} create
   */
  withKnown(counts, create) {
    this.known = counts;
    try {
      return create();
    } finally {
      this.known = undefined;
    }
  }

  /** Writes the held value, if there is one. */
  flush() {
    const write = this.#held;
    clearTimeout(this.#timer);
    this.#held = this.#timer = undefined;
    write?.();
  }

  /** Drops the held value. The next one is written at once. */
  forget() {
    this.#held = this.#rooms = undefined;
    this.flush();
  }
}

exports.ROOM_COUNTS = ROOM_COUNTS;
exports.RoomCounts = RoomCounts;
exports.writeCount = writeCount;
