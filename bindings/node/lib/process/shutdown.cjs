// Detects the start of a process shutdown: SIGTERM, SIGINT or an uncaught exception.
//
// Invariant: the effect of the first signal never changes. Adding a listener disables a signal's default action, so
// this module listens only while the application does too. Its listener runs first and removes itself, because some
// libraries count listeners. While the application does not listen, a node of a fleet needs the listener of `exit.cjs`.
//
// While a node is still draining or leaving, a second signal prints a message and exits with code 1.
"use strict";

const { writeSync } = require("node:fs");
const { DUPLICATE_MS, DuplicateSignals } = require("./duplicate-signals.cjs");
const { Exit, SIGNALS } = require("./exit.cjs");

/** If a node leaves the cluster within this time after an uncaught exception, the process counts as crashed. */
const CRASH_MS = 60_000;
/**
 * The signals whose duplicates are ignored. Colyseus also shuts down at SIGUSR2, but other programs go on after it, so
 * only `SIGNALS` begin a drain.
 *
 * @type {NodeJS.Signals[]}
 */
const WATCHED = [...SIGNALS, "SIGUSR2", "SIGHUP"];
const SECOND_SIGNAL_TEXT =
  "quorate: a second signal ended the process while it was handing over; the cluster may halt or lose its state\n";

/** @typedef {{ beginDrain(): void }} Drainable */

class Shutdown {
  /** @type {Set<Drainable>} */
  #nodes = new Set();
  #exit = new Exit(() => this.hasCrashed);
  #crashedAt = -Infinity;
  #crashedBefore = -Infinity;
  #isListening = false;
  #hasSignal = false;
  /** The drains and leaves that have not ended. @type {Set<object>} */
  #handOvers = new Set();
  /**
   * The timer that installs `#onSecondSignal`. It stays set until that listener is removed.
   *
   * @type {NodeJS.Timeout | undefined}
   */
  #secondSignalTimer;
  #duplicates = new DuplicateSignals(() => SIGNALS.forEach((signal) => this.#updateExitListener(signal)));
  #listeners = Object.fromEntries(WATCHED.map((signal) => [signal, () => this.#onSignal(signal)]));
  #onSecondSignal = () => {
    if (this.#duplicates.ignored.size > 0) return;
    try {
      writeSync(2, SECOND_SIGNAL_TEXT);
    } finally {
      this.#exit.force(1);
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

  /** Stops counting the current uncaught exception as a crash, because it ends only one room and not the process. */
  noteContained() {
    this.#crashedAt = this.#crashedBefore;
  }

  /** Drains `node` at the next signal that the program handles. @param {Drainable} node */
  add(node) {
    this.#nodes.add(node);
    WATCHED.forEach((signal) => this.#listenFirst(signal));
    if (this.#isListening) return;
    this.#isListening = true;
    /** @type {NodeJS.EventEmitter} */
    const events = process;
    events.on(
      "uncaughtExceptionMonitor",
      () => ([this.#crashedBefore, this.#crashedAt] = [this.#crashedAt, performance.now()]),
    );
    events.on("newListener", (name, listener) => {
      // Defer, because `newListener` fires before the application's listener is added.
      if (WATCHED.includes(name) && listener !== this.#listeners[name] && listener !== this.#exit.onSignal)
        Promise.resolve().then(() => this.#listenFirst(name));
    });
    events.on("removeListener", (name) => {
      if (!WATCHED.includes(name)) return;
      if (events.listenerCount(name) === 1) events.off(name, this.#listeners[name]);
      // Defer, because a listener that has removed itself may go on to count the others.
      Promise.resolve().then(() => this.#updateExitListener(name));
    });
  }

  /**
   * Hands `node` over if the process ends before the node has left. Returns the function to call when it has.
   *
   * @param {import("./exit.cjs").Leaver} node
   * @returns {() => void}
   */
  leaveAtExit(node) {
    const update = () => SIGNALS.forEach((signal) => this.#updateExitListener(signal));
    this.#exit.add(node);
    update();
    return () => {
      this.#exit.delete(node);
      update();
    };
  }

  /**
   * Flushes the messages of `node` when the process ends. Returns the function that cancels this.
   *
   * @param {import("./exit.cjs").Sender} node
   * @returns {() => void}
   */
  flushAtExit(node) {
    return this.#exit.addSender(node);
  }

  /** Lets a second signal end a wait that blocks the event loop, unless it could be a duplicate of the first. */
  endAtNextSignal() {
    if (this.#duplicates.ignored.size === 0) SIGNALS.forEach((signal) => process.removeAllListeners(signal));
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

  /** @param {NodeJS.Signals} signal */
  #onSignal(signal) {
    const isSecond = process.listeners(signal).includes(this.#onSecondSignal);
    if (!isSecond) this.#duplicates.ignore(signal);
    if (!SIGNALS.includes(signal)) return;
    this.#hasSignal = true;
    this.#nodes.forEach((node) => node.beginDrain());
    this.#updateSecondSignal();
  }

  #updateSecondSignal() {
    if (this.#hasSignal && this.#handOvers.size > 0) {
      const listen = () => SIGNALS.forEach((signal) => process.prependListener(signal, this.#onSecondSignal));
      this.#secondSignalTimer ??= setTimeout(listen, DUPLICATE_MS).unref();
    } else {
      clearTimeout(this.#secondSignalTimer);
      this.#secondSignalTimer = undefined;
      SIGNALS.forEach((signal) => process.off(signal, this.#onSecondSignal));
    }
  }

  /** @param {NodeJS.Signals} signal */
  #listenFirst(signal) {
    process.off(signal, this.#listeners[signal]);
    this.#updateExitListener(signal);
    if (this.#exit.isHandled(signal)) process.prependOnceListener(signal, this.#listeners[signal]);
  }

  /** @param {NodeJS.Signals} signal */
  #updateExitListener(signal) {
    if (!SIGNALS.includes(signal) || this.#duplicates.ignored.has(signal)) return;
    if (this.#exit.isHandled(signal) || !this.#exit.hasNodes) process.off(signal, this.#exit.onSignal);
    else if (process.listenerCount(signal) === 0) process.on(signal, this.#exit.onSignal);
  }
}

/** @type {Record<symbol, any>} */
const globals = globalThis;

/**
 * The instance shared by all copies of this package in the process. Separate instances would mistake each other's
 * signal listeners for the application's. An instance of quorate 0.8.0 lacks `flushAtExit` and `endAtNextSignal`.
 *
 * @type {Shutdown}
 */
const shutdown = (globals[Symbol.for("quorate.shutdown")] ??= new Shutdown());

module.exports = { shutdown };
