// Notices that the process begins to shut down: by SIGTERM or SIGINT, or after an uncaught exception.
// Invariant: it never changes what the first signal does. A listener would switch a signal's default action off, so this one exists
// only beside a listener of the program. It runs first and removes itself, because some libraries count the listeners.
// While a long hand-over holds the shutdown up, a second signal ends the process with a message and the exit code 1.
"use strict";

const { writeSync } = require("node:fs");

/** @type {NodeJS.Signals[]} */
const SIGNALS = ["SIGTERM", "SIGINT"];
/** A leave within this time after an uncaught exception counts as a crash. */
const CRASH_MS = 60_000;
/** A signal that follows the first sooner than this is left to the program: npm, for one, passes Ctrl-C on a second time. */
const SECOND_SIGNAL_MS = 500;
const SECOND_SIGNAL_TEXT =
  "quorate: a second signal ended the process while it was handing over; the cluster may halt or lose its state\n";

/** @typedef {{ beginDrain(): void }} Drainable */

class Shutdown {
  /** @type {Set<Drainable>} */
  #nodes = new Set();
  #crashedAt = -Infinity;
  #crashedBefore = -Infinity;
  #isListening = false;
  #hasSignal = false;
  /** The drains and leaves that have not ended. @type {Set<object>} */
  #handOvers = new Set();
  /** Set while a second signal is, or is about to be, listened for. @type {NodeJS.Timeout | undefined} */
  #secondSignalTimer;
  #onSignal = () => {
    this.#hasSignal = true;
    this.#nodes.forEach((node) => node.beginDrain());
    this.#updateSecondSignal();
  };
  #onSecondSignal = () => {
    try {
      writeSync(2, SECOND_SIGNAL_TEXT);
    } finally {
      process.exit(1);
    }
  };

  /** Whether the process has recently had an uncaught exception. @returns {boolean} */
  get hasCrashed() {
    return performance.now() - this.#crashedAt < CRASH_MS;
  }

  /** Whether a signal has begun the shutdown. @returns {boolean} */
  get hasSignal() {
    return this.#hasSignal;
  }

  /** Takes back the exception that is being handled now, because it ends only one room. */
  noteContained() {
    this.#crashedAt = this.#crashedBefore;
  }

  /** Drains `node` at the next signal that the program handles. @param {Drainable} node */
  add(node) {
    this.#nodes.add(node);
    SIGNALS.forEach((signal) => this.#listenFirst(signal));
    if (this.#isListening) return;
    this.#isListening = true;
    /** @type {NodeJS.EventEmitter} */
    const events = process;
    events.on(
      "uncaughtExceptionMonitor",
      () => ([this.#crashedBefore, this.#crashedAt] = [this.#crashedAt, performance.now()]),
    );
    events.on("newListener", (name, listener) => {
      // The program's listener is added after this event.
      if (SIGNALS.includes(name) && listener !== this.#onSignal) Promise.resolve().then(() => this.#listenFirst(name));
    });
    events.on("removeListener", (name) => {
      if (SIGNALS.includes(name) && events.listenerCount(name) === 1) events.off(name, this.#onSignal);
    });
  }

  /** @param {Drainable} node */
  delete(node) {
    this.#nodes.delete(node);
  }

  /** Notes that a node has begun to drain or to leave. Returns the function to call when that has ended. @returns {() => void} */
  beginHandOver() {
    const handOver = {};
    this.#handOvers.add(handOver);
    this.#updateSecondSignal();
    return () => {
      this.#handOvers.delete(handOver);
      this.#updateSecondSignal();
    };
  }

  #updateSecondSignal() {
    if (this.#hasSignal && this.#handOvers.size > 0) {
      const listen = () => SIGNALS.forEach((signal) => process.prependListener(signal, this.#onSecondSignal));
      this.#secondSignalTimer ??= setTimeout(listen, SECOND_SIGNAL_MS).unref();
    } else {
      clearTimeout(this.#secondSignalTimer);
      this.#secondSignalTimer = undefined;
      SIGNALS.forEach((signal) => process.off(signal, this.#onSecondSignal));
    }
  }

  /** @param {NodeJS.Signals} signal */
  #listenFirst(signal) {
    process.off(signal, this.#onSignal);
    if (process.listenerCount(signal) > 0) process.prependOnceListener(signal, this.#onSignal);
  }
}

/** @type {Record<symbol, any>} */
const globals = globalThis;

/** One for all copies of the package, which would otherwise take each other's listeners for the program's. @type {Shutdown} */
const shutdown = (globals[Symbol.for("quorate.shutdown")] ??= new Shutdown());
// A copy of an earlier release may have made it.
shutdown.beginHandOver ??= () => () => {};

module.exports = { shutdown };
