// Finds out when a committed save would survive the loss of this machine. In a fleet it does so at once. With one machine
// and a store, that takes an upload, which costs money.
"use strict";

const { sleep } = require("../wait.cjs");

/** How often a process asks for an upload for which no player waits. Clients only keep their inputs for longer. */
const LAZY_MS = 10_000;

class Durability {
  /** The latest callback of each room. @type {Map<object, () => void>} */
  #waiting = new Map();
  /** @type {Promise<void> | undefined} */
  #running;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  get needsUpload() {
    return Boolean(this.fleet.presence.handle.shared.native.needsUpload?.());
  }

  /** Resolves to whether all committed saves have become safe. */
  async upload() {
    return (
      !this.needsUpload ||
      this.fleet.node.durable().then(
        () => true,
        () => false,
      )
    );
  }

  /** Calls `done` some time after all committed saves are safe, unless a later call with that `key` replaces it. @param {object} key @param {() => void} done */
  eventually(key, done) {
    if (!this.needsUpload) return done();
    this.#waiting.set(key, done);
    this.#running ??= this.#run();
  }

  async #run() {
    while (this.#waiting.size > 0) {
      await sleep(LAZY_MS, undefined, { ref: false });
      const due = [...this.#waiting.values()];
      this.#waiting.clear();
      // The node reports a store that is down, and each room's next save asks again.
      if (await this.upload()) for (const done of due) done();
    }
    this.#running = undefined;
  }
}

module.exports = { Durability };
