// Notices that the process begins to shut down: by SIGTERM or SIGINT, or after an uncaught exception.
// Invariant: it never changes whether or when the process exits. A listener would switch a signal's default action off, so this
// one exists only beside a listener of the program. It runs first and removes itself, because some libraries count the listeners.
"use strict";

/** @type {NodeJS.Signals[]} */
const SIGNALS = ["SIGTERM", "SIGINT"];
/** A leave within this time after an uncaught exception counts as a crash. */
const CRASH_MS = 60_000;

/** @typedef {{ beginDrain(): void }} Drainable */

class Shutdown {
  /** @type {Set<Drainable>} */
  #nodes = new Set();
  #crashedAt = -Infinity;
  #crashedBefore = -Infinity;
  #isListening = false;
  #onSignal = () => this.#nodes.forEach((node) => node.beginDrain());

  /** Whether the process has recently had an uncaught exception. @returns {boolean} */
  get hasCrashed() {
    return performance.now() - this.#crashedAt < CRASH_MS;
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

module.exports = { shutdown };
