// Delays writes of Colyseus' process statistics that change only the player count, so that they can share a Raft log
// entry with a later write.
//
// Colyseus stores `<rooms>,<players>` for each process, and places new rooms by the room count. So a change of the room
// count is never held back.
// Invariant: a held value is written within `HOLD_MAX_MS`, unless a newer write replaces it.
"use strict";

const HOLD_MAX_MS = 1_000;

class RoomCounts {
  /** Whether the fleet, when last checked, was too large to read every process' counts for each new room. */
  isLarge = false;
  /** Resolves to whether this process creates each new room itself. `attach` sets it. @type {(() => Promise<boolean>) | undefined} */
  createsOwnRooms;
  /** The number of rooms in the last write. @type {string | undefined} */
  #rooms;
  /** @type {(() => void) | undefined} */
  #held;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /**
   * Calls `write` later if `value` has the same number of rooms as the last one. Returns false if the caller must
   * write it now.
   *
   * @param {unknown} value
   * @param {() => void} write
   */
  hold(value, write) {
    const rooms = /^(\d+),\d+$/.exec(String(value))?.[1];
    if (rooms === undefined || rooms !== this.#rooms) {
      this.forget();
      this.#rooms = rooms;
      return false;
    }
    this.#held = write;
    if (!this.#timer) (this.#timer = setTimeout(() => this.flush(), HOLD_MAX_MS)).unref?.();
    return true;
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

module.exports = { RoomCounts };
