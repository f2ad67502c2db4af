// The calls that reach one room from outside, through `remoteRoomCall` or the matchmaker. During a hand-over they wait, and then go
// to whichever copy of the room goes on. Invariant: a call that both copies have received runs once.
"use strict";

const { framesBelow, outside } = require("./ambient.cjs");
const { REMOTE_METHODS } = require("./internals.cjs");
const { PAUSE_MAX_MS } = require("./listings.cjs");

/** Calls beyond this number time out. */
const HELD_MAX = 10_000;
/** How long a room that has arrived may get calls that its former owner passes on. */
const OVERLAP_MS = 10_000;
const LOCAL_TIMEOUT_MS = 5_000;

/** @typedef {import("./internals.cjs").Room} Room */

class Calls {
  #held = 0;
  #calledAt = -Infinity;
  /** The start of a pause that has not been announced. */
  #pausedAt = -Infinity;
  /** The ids of the calls that have run here. @type {Set<unknown> | undefined} */
  #seen;

  /** @param {import("./match.cjs").Match} match */
  constructor(match) {
    this.match = match;
  }

  /** Guards the methods that the room has from Colyseus. */
  watch() {
    /** @type {Room} */
    const room = this.match.room;
    for (const name of REMOTE_METHODS.filter((one) => room[one])) {
      /** @type {Function} */
      const method = room[name];
      /** @type {(...words: any[]) => any} */
      const guarded = (...words) => this.defer(guarded, name, words) ?? method.apply(room, words);
      room[name] = guarded;
    }
  }

  /**
   * Returns a promise if this is a `remoteRoomCall` from the same process that has to wait. Colyseus makes it a plain call.
   * Any other caller expects its result now, so the call runs, and the hand-over starts again.
   *
   * @param {Function} callee @param {string} name @param {any[]} words
   * @returns {Promise<unknown> | undefined}
   */
  defer(callee, name, words) {
    const { match } = this;
    if (!match.frozen) return undefined;
    if (framesBelow(callee)[0]?.getFunctionName() === "remoteRoomCall") {
      return match.frozen.then(() =>
        match.fleet.matchMaker.remoteRoomCall(match.room.roomId, name, words, LOCAL_TIMEOUT_MS),
      );
    }
    match.isDisturbed = true;
    return undefined;
  }

  notePause() {
    this.#pausedAt = performance.now();
    this.#announcePause();
  }

  /** The announcement goes to every process, so it is made only if a call may be waiting. */
  #announcePause() {
    if (performance.now() - Math.min(this.#calledAt, this.#pausedAt) > PAUSE_MAX_MS) return;
    this.#pausedAt = -Infinity;
    this.match.fleet.listings.announcePause(this.match.room.roomId);
  }

  /** Prepares a room that has arrived, and is still paused. */
  expectRepeats() {
    this.notePause();
    this.#seen = new Set();
    outside(() => setTimeout(() => (this.#seen = undefined), OVERLAP_MS).unref());
  }

  /** Takes a call from another process. @param {any} message @param {(message: unknown) => void} handle */
  receive(message, handle) {
    const { match } = this;
    this.#calledAt = performance.now();
    this.#announcePause();
    if (match.frozen) {
      if (this.#held >= HELD_MAX) return;
      this.#held++;
      match.frozen.then(() => {
        this.#held--;
        this.receive(message, handle);
      });
    } else if (match.stage === "moved") {
      match.fleet.matchMaker.presence.publish(`$${match.room.roomId}`, message).catch(() => {});
    } else if (!this.#seen?.has(message?.[1])) {
      if (this.#seen && this.#seen.size < 10 * HELD_MAX) this.#seen.add(message?.[1]);
      handle(message);
    }
  }
}

module.exports = { Calls };
