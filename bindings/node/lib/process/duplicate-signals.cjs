// Keeps the duplicate of a handled signal from ending the process. A supervisor may signal a whole process group while a
// wrapper such as npm forwards the signal too, and a `once` listener, like that of Colyseus, is gone by then.
//
// A listener of our own would mislead the programs that count listeners, or come too late for a duplicate that arrives
// while theirs runs. So this suspends the hook by which Node.js restores a signal's default action.
//
// Invariant: a signal that the process sends to itself is never ignored.
"use strict";

const { interceptKill, suspendSignalHooks } = require("../internals/node/process.cjs");

/** For how long after a signal another one counts as its duplicate. */
const DUPLICATE_MS = 500;

class DuplicateSignals {
  /** The signals whose duplicates are ignored now. @type {Set<NodeJS.Signals>} */
  ignored = new Set();
  #onEnd;

  /** @param {() => void} onEnd is called when signals have their usual effect again */
  constructor(onEnd) {
    this.#onEnd = onEnd;
  }

  /** Must be called before the program's listeners get the signal. @param {NodeJS.Signals} signal */
  ignore(signal) {
    if (this.ignored.size === 0) this.#begin();
    this.ignored.add(signal);
  }

  #begin() {
    const resumeHooks = suspendSignalHooks();
    let hasEnded = false;
    const end = () => {
      if (hasEnded) return;
      hasEnded = true;
      endWatch();
      this.ignored.clear();
      this.#onEnd();
      resumeHooks();
    };
    const endWatch = interceptKill(([pid, signal], kill) => {
      if (signal !== 0 && [0, process.pid].includes(Math.abs(pid))) end();
      return kill(pid, signal);
    });
    // After a blocked event loop, the timer fires before a waiting duplicate is read.
    setTimeout(() => setImmediate(end), DUPLICATE_MS).unref();
  }
}

exports.DUPLICATE_MS = DUPLICATE_MS;
exports.DuplicateSignals = DuplicateSignals;
