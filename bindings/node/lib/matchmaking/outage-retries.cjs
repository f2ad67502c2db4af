// Keeps an outage of the cluster from failing the start of a Colyseus server or its lobbies, or from holding up its shutdown.
//
// `listen` reads the other processes' statistics, and would end the process with an error after ten seconds. A shutdown
// removes this process' records, one call after the other, although they are bound state and go with it anyway.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { isOutage } = require("../client/bookkeeping.cjs");
const { warn } = require("../warnings.cjs");

const RETRY_MS = 250;

/** @type {WeakMap<object, Phases>} */
const ofNodes = new WeakMap();

class Phases {
  /** Set from the first call of `listen` until Colyseus writes the statistics of its process, which is the last. */
  isStarting = false;
  #isTellingLobbies = false;
  #isHalted = false;
  #hasWarned = false;
  /** Called when the node halts. @type {Set<() => void>} */
  #waiters = new Set();

  /** @param {any} shared */
  static of(shared) {
    if (!ofNodes.has(shared)) ofNodes.set(shared, new Phases(shared));
    return /** @type {Phases} */ (ofNodes.get(shared));
  }

  /** @param {any} shared */
  constructor(shared) {
    shared.events.on("event", (/** @type {string} */ name) => {
      if (name === "halted" || name === "resumed") this.#isHalted = name === "halted";
      if (name === "halted") this.#waiters.forEach((wake) => wake());
    });
  }

  get isHalted() {
    return this.#isHalted;
  }

  /** Runs the callbacks of lobbies, which look up a room and catch no error. @param {() => void} tell */
  tellLobbies(tell) {
    this.#isTellingLobbies = true;
    try {
      tell();
    } finally {
      this.#isTellingLobbies = false;
    }
  }

  /**
   * Makes a read. For a lobby, repeats it until the cluster is available.
   *
   * @template T
   * @param {() => Promise<T>} read
   * @returns {Promise<T>}
   */
  lookUp(read) {
    /** @returns {Promise<T>} */
    const insist = () =>
      read().catch((error) => (isOutage(error) ? sleep(RETRY_MS).then(insist) : Promise.reject(error)));
    return this.#isTellingLobbies ? insist() : read();
  }

  /**
   * Makes a call. While the server starts, repeats it until the cluster is available.
   *
   * @template T
   * @param {() => Promise<T>} call one that may be repeated
   * @returns {Promise<T>}
   */
  async patiently(call) {
    for (const isPatient = this.isStarting; ; await sleep(RETRY_MS)) {
      try {
        return await call();
      } catch (error) {
        if (!isPatient || !isOutage(error)) throw error;
        if (!this.#hasWarned) warn("QUORATE_CLUSTER_UNAVAILABLE", `listen() waits for the cluster: ${error.message}`);
        this.#hasWarned = true;
      }
    }
  }

  /**
   * Resolves like `removal`, or to `meanwhile` as soon as the node is halted.
   *
   * @template T
   * @param {Promise<T>} removal of bound state, during a shutdown
   * @param {T} meanwhile
   * @returns {Promise<T>}
   */
  unlessHalted(removal, meanwhile) {
    return new Promise((resolve, reject) => {
      const wake = () => resolve(meanwhile);
      this.#waiters.add(wake);
      removal
        .then(resolve, (error) => (isOutage(error) ? wake() : reject(error)))
        .then(() => this.#waiters.delete(wake));
      if (this.#isHalted) wake();
    });
  }
}

exports.Phases = Phases;
