// Lets suspected rooms go on one group at a time, so that the next crash shows which group has the culprit.
//
// Invariant: a turn is stored before it begins, and its end is stored before the next one begins.
"use strict";

const { randomInt } = require("node:crypto");
const { signal, sleep, until } = require("../wait.cjs");

/** More groups would save crashes, but the last one would wait longer. */
const GROUPS_MAX = 8;
/** How long the first suspect waits for the others of the same crash. */
const GATHER_MS = 500;
/** How long the turns wait for other restored rooms, which could cause a crash in the middle of one. */
const QUIET_MAX_MS = 20_000;
/** Before a turn that may decide, the process must survive a random time in this range without the suspect. */
const CONTROL_MS = [3_000, 15_000];
const LOOK_MS = 50;

/**
 * @typedef {object} Entrant
 * @property {boolean} needsControl
 * @property {boolean} isBrief whether its turn is so short that it needs no group
 * @property {(isAlone: boolean) => Promise<void>} play
 */

class Turns {
  /** How many restored rooms are on probation, or not yet ready for their turn. */
  unsettled = 0;
  /** The restored rooms whose players have not had their chance to reconnect yet. @type {Set<object>} */
  returning = new Set();
  /** Resolves when a room that waits for its turn may run, by its id. @type {Map<string, ReturnType<typeof signal>>} */
  starts = new Map();
  /** @type {Array<Entrant & { done: ReturnType<typeof signal> }>} */
  #waiting = [];
  #isRunning = false;

  /** @param {() => boolean} isLeaving */
  constructor(isLeaving) {
    this.isLeaving = isLeaving;
  }

  /** Settles like `entrant.play`, which is called in its turn. @param {Entrant} entrant @returns {Promise<void>} */
  take(entrant) {
    const done = signal();
    this.#waiting.splice(randomInt(this.#waiting.length + 1), 0, { ...entrant, done });
    if (!this.#isRunning) this.#run();
    return done.promise;
  }

  async #run() {
    this.#isRunning = true;
    while (this.#waiting.length > 0) {
      await sleep(GATHER_MS);
      await until(() => this.unsettled === 0 || this.isLeaving(), QUIET_MAX_MS, LOOK_MS);
      const round = this.#waiting.splice(0);
      if (round.some(({ needsControl }) => needsControl))
        await until(this.isLeaving, randomInt(CONTROL_MS[0], CONTROL_MS[1]), LOOK_MS);
      const size = round.every(({ isBrief }) => isBrief) ? 1 : Math.ceil(round.length / GROUPS_MAX);
      while (round.length > 0) {
        const group = round.splice(0, this.isLeaving() ? Infinity : size);
        await Promise.all(group.map(({ play, done }) => play(group.length === 1).then(done.resolve, done.reject)));
      }
    }
    this.#isRunning = false;
  }
}

module.exports = { Turns };
