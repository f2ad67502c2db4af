// Measures how long a room's async calls take. It stands still while the game awaits `save(room)`, because a call that
// waits for a slow store would otherwise be taken for game logic, which can be neither saved nor moved.
"use strict";

class CallClock {
  #waits = 0;
  #stoppedAt = 0;
  #stoppedMs = 0;

  get now() {
    return this.at(performance.now());
  }

  /** Like `now`, for a caller that has just read the time. @param {number} time */
  at(time) {
    return (this.#waits > 0 ? this.#stoppedAt : time) - this.#stoppedMs;
  }

  /** Stops the clock until a promise has settled. @param {Promise<unknown>} promise */
  async stopFor(promise) {
    if (this.#waits++ === 0) this.#stoppedAt = performance.now();
    try {
      await promise;
    } finally {
      if (--this.#waits === 0) this.#stoppedMs += performance.now() - this.#stoppedAt;
    }
  }
}

exports.CallClock = CallClock;
