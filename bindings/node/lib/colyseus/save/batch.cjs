// Holds back the saves that a round captures in several turns of the event loop, so that they share a log entry. An entry
// costs the cluster more than capturing a small room does.
//
// Invariant: the calls of each claim keep their order.
"use strict";

const { delayClaim } = require("../../client/claim.cjs");
const { signal } = require("../wait.cjs");

/** After this time, a batch is sent at the end of the slice. */
const HOLD_MS = 20;

class Batch {
  #handle;
  /** @type {ReturnType<typeof signal> | undefined} */
  #sent;
  #dueAt = Infinity;

  /** @param {import("../../handle.cjs").Handle} handle that of the driver */
  constructor(handle) {
    this.#handle = handle;
  }

  /**
   * Makes a room's next save a part of the batch.
   *
   * @param {import("../../../index.js").Claim | undefined} claim
   * @param {boolean} isAwaited whether players wait for the save, as with held output, so that it must not be delayed
   */
  add(claim, isAwaited) {
    if (!claim || isAwaited) return this.#handle.batchWithSaves();
    if (!this.#sent) this.#dueAt = performance.now() + HOLD_MS;
    delayClaim(claim, (this.#sent ??= signal()).promise);
  }

  /** @param {number} now */
  sendIfDue(now) {
    if (now >= this.#dueAt) this.send();
  }

  send() {
    if (!this.#sent) return;
    this.#sent.resolve();
    this.#sent = undefined;
    this.#dueAt = Infinity;
    this.#handle.batchWithSaves();
  }
}

exports.Batch = Batch;
