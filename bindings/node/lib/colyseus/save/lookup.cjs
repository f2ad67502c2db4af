// Looks up whether rooms have an owner and a save, without fetching the whole saves. Concurrent lookups are batched
// into one read.
"use strict";

const { setImmediate: nextTurn } = require("node:timers/promises");
const { SUMMARY_LENGTH, summaryOf } = require("./format.cjs");
const { signal } = require("../wait.cjs");

const NAMES_MAX = 1_024;

/** @typedef {{ isOwned: boolean, isSaved: boolean, summary?: import("./format.cjs").Summary }} Finding */

class Survey {
  /** @type {Map<string, ReturnType<typeof signal>>} */
  #waiting = new Map();
  #isReading = false;

  /** @param {(names: string[], tailLength: number) => Promise<Array<[isOwned: boolean, tail: Buffer | null]>>} read */
  constructor(read) {
    this.read = read;
  }

  /**
   * Looks up one room's claim. The read starts after this call, so the result is never older than the call.
   *
   * @param {string} name the claim's name
   * @returns {Promise<Finding>}
   */
  of(name) {
    const answer = this.#waiting.get(name) ?? signal();
    this.#waiting.set(name, answer);
    if (!this.#isReading) this.#run();
    return answer.promise;
  }

  async #run() {
    this.#isReading = true;
    while (this.#waiting.size > 0) {
      await nextTurn();
      const batch = [...this.#waiting].slice(0, NAMES_MAX);
      const names = batch.map(([name]) => name);
      for (const name of names) this.#waiting.delete(name);
      try {
        const found = await this.read(names, SUMMARY_LENGTH);
        batch.forEach(([, answer], at) => {
          const [isOwned, tail] = found[at];
          answer.resolve({ isOwned, isSaved: tail !== null, summary: tail ? summaryOf(tail) : undefined });
        });
      } catch (error) {
        for (const [, answer] of batch) answer.reject(error);
      }
    }
    this.#isReading = false;
  }
}

exports.Survey = Survey;
