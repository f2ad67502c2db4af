// Rate-limits room moves during a shutdown. Simultaneous moves would queue at the receiving processes, and each room
// would be paused for longer.
//
// Invariant: the schedule stretches when moves are slow, but not into the last `RESERVE_MS` before the deadline.
"use strict";

const { sleep, until } = require("../wait.cjs");

/** The time slot per disconnected player, if moves finish on schedule. */
const PLAYER_MS = 20;
/** The maximum total of all time slots. With many players, the slots shrink to fit. */
const ALL_MS = 3_000;
/** While this many moves are in progress, the next one waits beyond its scheduled time. */
const UNDER_WAY_MAX = 2;
/** The longest total wait of a move, as a multiple of its scheduled delay. */
const STRETCH_MAX = 4;
const RESERVE_MS = 4_000;

class RateLimit {
  #nextAt = 0;
  #underWay = 0;
  #stepMs;
  #allMs;
  #deadline;

  /** @param {number} players how many will be disconnected @param {number} deadline by `performance.now()` */
  constructor(players = 0, deadline = Infinity) {
    this.#stepMs = players > 0 ? Math.min(PLAYER_MS, ALL_MS / players) : 0;
    this.#allMs = Math.max(1, players * this.#stepMs);
    this.#deadline = deadline;
  }

  /**
   * Waits for the next time slot, then runs `work`. The slot's length is proportional to `players`, the number that
   * `work` disconnects.
   *
   * @param {number} players
   * @param {() => unknown} work
   */
  async inTurn(players, work) {
    const now = performance.now();
    const delay = Math.max(0, this.#nextAt - now);
    this.#nextAt = now + delay + players * this.#stepMs;
    const stretch = Math.min(STRETCH_MAX, (this.#deadline - RESERVE_MS - now) / Math.max(this.#allMs, delay));
    await sleep(delay);
    await until(() => this.#underWay < UNDER_WAY_MAX, delay * (stretch - 1));
    this.#underWay++;
    try {
      await work();
    } finally {
      this.#underWay--;
    }
  }
}

exports.RateLimit = RateLimit;
