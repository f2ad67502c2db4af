// Hands a fleet's nodes over when the process ends without a leave: by `process.exit`, an uncaught exception, or a
// signal that the program does not handle. Other machines could not tell such an end from a network failure.
//
// A node has its own thread, so it can leave as usual while the main thread blocks for up to 2 s. If that time runs
// out, the other nodes see the exit as a kill.
//
// A node that is confined to one machine only flushes its messages, because the others learn of its end at once.
//
// Invariant: the process ends with the same code or signal as it would otherwise.
"use strict";

const { constants } = require("node:os");
const { isMainThread } = require("node:worker_threads");
const { interceptKill } = require("../internals/node/process.cjs");
const { closePorts } = require("../internals/node/sockets.cjs");
const { closeLog } = require("../log.cjs");

/** @type {NodeJS.Signals[]} */
const SIGNALS = ["SIGTERM", "SIGINT"];
/** A leave blocks for up to this long. In a process with several nodes, none begins later than this. */
const LEAVE_MAX_MS = 2_000;

/** @typedef {{ leaveNow(hasCrashed: boolean): void }} Leaver a native node */
/** @typedef {{ flushNow(): void }} Sender a native node */

class Exit {
  /** @type {Set<Leaver>} */
  #nodes = new Set();
  /** @type {Set<Sender>} */
  #senders = new Set();
  #isKillWrapped = false;
  #hasCrashed;
  #onExit = (/** @type {number} */ code) => this.#leave(code !== 0);

  /**
   * The listener for a signal that has no other. `shutdown.cjs` installs it.
   *
   * @param {NodeJS.Signals | undefined} signal undefined if the program has only called `process.emit`
   */
  onSignal = (signal) => {
    if (signal) process.kill(process.pid, signal);
  };

  /** @param {() => boolean} hasCrashed returns whether the process has recently had an uncaught exception */
  constructor(hasCrashed) {
    this.#hasCrashed = hasCrashed;
  }

  get hasNodes() {
    return this.#nodes.size > 0;
  }

  /** Returns whether anything else listens for `signal`. @param {NodeJS.Signals} signal */
  isHandled(signal) {
    return process.listeners(signal).some((listener) => listener !== this.onSignal);
  }

  /** @param {Leaver} node */
  add(node) {
    this.#nodes.add(node);
    this.#update();
  }

  /** Flushes the messages of `node` when the process ends. Returns the function that cancels this. @param {Sender} node */
  addSender(node) {
    this.#senders.add(node);
    this.#update();
    return () => {
      this.#senders.delete(node);
      this.#update();
    };
  }

  get #hasWork() {
    return this.hasNodes || this.#senders.size > 0;
  }

  #update() {
    process.off("exit", this.#onExit);
    if (!this.#hasWork) return;
    process.on("exit", this.#onExit);
    if (isMainThread && !this.#isKillWrapped) this.#wrapKill();
  }

  /**
   * Hands over before the process ends itself with a signal. Libraries such as signal-exit remove their listener and
   * raise the signal again, with no event in between.
   */
  #wrapKill() {
    this.#isKillWrapped = true;
    interceptKill(([pid, signal = "SIGTERM"], kill) => {
      const name = SIGNALS.find((one) => one === signal || constants.signals[one] === signal);
      if (!name || pid !== process.pid || !this.#hasWork || this.isHandled(name)) return kill(pid, signal);
      // Without the listener, a second signal ends the wait.
      process.off(name, this.onSignal);
      this.#leave(false);
      kill(pid, name);
      // The first process of a container survives a signal that it does not handle.
      return process.exit(128 + constants.signals[name]);
    });
  }

  /** @param {Leaver} node */
  delete(node) {
    this.#nodes.delete(node);
    this.#update();
  }

  /** Ends the process at once, without a hand-over. @param {number} code */
  force(code) {
    this.#nodes.clear();
    this.#senders.clear();
    process.exit(code);
  }

  /** @param {boolean} hasFailed */
  #leave(hasFailed) {
    closeLog();
    if (this.hasNodes) closePorts();
    for (const sender of this.#senders) sender.flushNow();
    this.#senders.clear();
    const end = performance.now() + LEAVE_MAX_MS;
    for (const node of this.#nodes) if (performance.now() < end) node.leaveNow(hasFailed || this.#hasCrashed());
    this.#nodes.clear();
  }
}

exports.Exit = Exit;
exports.SIGNALS = SIGNALS;
