// `node.singleton`: a job that runs in one process of the fleet at a time. `src/api/singleton.rs` does the same for Rust,
// and decides for both whether a process gets the claim.
//
// Invariants: the job's signal aborts as soon as this process knows that its claim has ended; two runs never overlap in
// one process.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { ask, claimSingleton, follow } = require("./claim.cjs");
const { QuorateError } = require("../error.cjs");
const { messageOf, warn } = require("../warnings.cjs");

const RESTART_MS = 1_000;
/** How often the owner is looked up. One that dies before its first save leaves no vacancy. */
const CHECK_MS = 10_000;
/** How long a job may take to end after its signal has aborted. */
const END_MAX_MS = 5_000;

/** @typedef {NonNullable<Awaited<ReturnType<typeof claimSingleton>>>} Claim */
/** @typedef {(claim: Claim, signal: AbortSignal) => unknown} Job */

/** Waits for `ms`, or until one of `signals` aborts. @param {number} ms @param {...AbortSignal} signals */
const pause = (ms, ...signals) => sleep(ms, undefined, { signal: AbortSignal.any(signals) }).catch(() => {});

/** Waits until one of `signals` aborts, and keeps the process alive meanwhile. @param {...AbortSignal} signals */
async function untilAborted(...signals) {
  while (!signals.some((signal) => signal.aborted)) await pause(CHECK_MS, ...signals);
}

/** Returns a signal that aborts when `promise` has settled. @param {Promise<unknown>} promise */
function endOf(promise) {
  const end = new AbortController();
  promise.finally(() => end.abort());
  return end.signal;
}

class Singleton {
  #shared;
  #name;
  #job;
  #stop = new AbortController();
  /** Aborts when the name may have become free. */
  #vacancy = new AbortController();
  /** Resolves when this process has given up the claim that it has got last. @type {Promise<void> | undefined} */
  #term;

  /** @param {any} shared @param {string} name @param {Job} job */
  constructor(shared, name, job) {
    this.#shared = shared;
    this.#name = name;
    this.#job = job;
    /** Resolves once this process competes for the name. */
    this.started = ask(shared, "checkSingleton", name).then(() =>
      follow(shared, "vacant", name, (vacant) => vacant === name && this.#vacancy.abort()),
    );
    /** Resolves once it no longer does. */
    this.ended = this.started.then(
      (unfollow) => this.#compete().finally(unfollow),
      () => {},
    );
  }

  /** Aborts the job, and resolves when this process has given the name up. */
  async stop() {
    this.#stop.abort();
    await this.#term;
  }

  async #compete() {
    const stop = this.#stop.signal;
    const onEvent = (/** @type {string} */ event) => event === "stopped" && this.#stop.abort();
    this.#shared.events.on("event", onEvent);
    // An outage gives only one warning.
    let isFailing = false;
    while (!stop.aborted) {
      this.#vacancy = new AbortController();
      try {
        const claim = await claimSingleton(this.#shared, this.#name);
        isFailing = false;
        await (claim ? this.#run(claim) : pause(CHECK_MS, stop, this.#vacancy.signal));
      } catch (error) {
        if (stop.aborted || this.#shared.left) break;
        if (!isFailing) this.#warn(`cannot be claimed: ${messageOf(error)}`);
        isFailing = true;
        await pause(RESTART_MS, stop);
      }
    }
    this.#shared.events.off("event", onEvent);
  }

  /** Runs the job once, and resolves when it has ended and the claim too. @param {Claim} claim */
  async #run(claim) {
    // The job begins after `#term` is set, because it may call `stop` at once.
    const job = Promise.resolve()
      .then(() => signal.aborted || this.#job(claim, signal))
      .catch((error) => {
        const isAbort = signal.aborted && (error?.name === "AbortError" || error?.code === "LOST");
        if (!isAbort) this.#warn(`has failed: ${error?.stack ?? messageOf(error)}`);
      });
    const end = endOf(job);
    /** @type {AbortSignal} */
    const signal = AbortSignal.any([claim.lost, this.#stop.signal, end]);
    this.#term = this.#giveUp(claim, signal, end);
    await Promise.all([job, this.#term]);
  }

  /** Gives the claim up after the job's `end`. @param {Claim} claim @param {AbortSignal} signal @param {AbortSignal} end */
  async #giveUp(claim, signal, end) {
    await untilAborted(signal);
    await pause(END_MAX_MS, end);
    if (!end.aborted) this.#warn(`still runs ${END_MAX_MS / 1000} s after its signal has aborted`);
    await pause(RESTART_MS, this.#stop.signal);
    const released = endOf(this.#release(claim));
    await untilAborted(released, this.#stop.signal);
    await pause(END_MAX_MS, released);
  }

  /** Keeps trying, or the name would stay with a process that does not run the job. @param {Claim} claim */
  async #release(claim) {
    while (!claim.lost.aborted && !this.#shared.left) {
      try {
        return await claim.release();
      } catch (error) {
        if (error instanceof QuorateError && error.code === "LOST") return;
        await sleep(RESTART_MS, undefined, { ref: false });
      }
    }
  }

  /** @param {string} text */
  #warn(text) {
    warn("QUORATE_SINGLETON_FAILED", `the singleton '${this.#name}' ${text}`);
  }
}

exports.Singleton = Singleton;
