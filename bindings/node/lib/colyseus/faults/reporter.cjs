// Writes a room's fault to the cluster from the monitor's thread, with a node that the game's thread has lent it.
//
// Invariant: only the owner of a room's claim reports it. Reports take effect in the order of their calls.
"use strict";

const { INTERNAL } = require("../../handle.cjs");
const { writeSync } = require("node:fs");
const addon = require("../../native.cjs");
const { PREFIX } = require("../save/format.cjs");
const { EVIDENCE_MS, accusationKey, explanationKey, setAside, writeAll } = require("./set-aside.cjs");
const { messageOf } = require("../../warnings.cjs");

/** The kind of an item that resolves a call. See `src/port.rs`. */
const ANSWER = 0;

/** @typedef {import("./set-aside.cjs").Fault} Fault */

/** Prints a warning. The usual way would need the game's thread. @param {`QUORATE_${string}`} code @param {string} text */
function warn(code, text) {
  try {
    writeSync(2, `(node:${process.pid}) [${code}] QuorateWarning: ${text}\n`);
  } catch {
    // Standard error is closed or full.
  }
}

class Reporter {
  /** The addon's number for the claim of each room. @type {Map<string, number>} */
  claims = new Map();
  /** @type {Map<number, { resolve: (value: any) => void, reject: (error: unknown) => void }>} */
  #calls = new Map();
  #number = 0;
  /** @type {Promise<unknown>} */
  #last = Promise.resolve();
  #queue;

  /** @param {string} ticket @param {string} id the node's id */
  constructor(ticket, id) {
    this.id = id;
    this.native = addon.borrowNode(ticket, () => this.#pump());
    this.#queue = this.native.lane(0, false);
  }

  #pump() {
    const items = this.native.take();
    for (let at = 0; at < items.length; at += 3) {
      const [kind, number, value] = items.slice(at, at + 3);
      this.#calls.get(number)?.[kind === ANSWER ? "resolve" : "reject"](value);
      this.#calls.delete(number);
    }
  }

  /** @param {any} target @param {string} method @param {unknown[]} words @returns {Promise<any>} */
  #ask(target, method, ...words) {
    return new Promise((resolve, reject) => {
      target[method](++this.#number, ...words);
      this.#calls.set(this.#number, { resolve, reject });
    });
  }

  /** @param {unknown[][]} commands */
  transaction(commands) {
    const encode = (/** @type {unknown} */ word) => (Buffer.isBuffer(word) ? word : String(word));
    const encoded = commands.map((words) => words.map(encode));
    return this.#ask(this.#queue, "transaction", encoded, INTERNAL);
  }

  /** Resolves when the writes of `work` would survive this machine, or have failed. @param {string} roomId @param {() => Promise<void>} work */
  #report(roomId, work) {
    const written = this.#last.then(work);
    this.#last = written.catch(() => {});
    return written
      .then(() => this.#ask(this.native, "awaitSlowUpload"))
      .catch((error) =>
        warn("QUORATE_FAULT_NOT_RECORDED", `a report about the room ${roomId} may be lost: ${messageOf(error)}`),
      );
  }

  /** Returns false if this process does not own the room. @param {string} roomId @param {Fault} fault */
  async #accuse(roomId, fault) {
    const owner = await this.#ask(this.native, "owner", PREFIX + roomId);
    if (owner?.[0] !== this.id) return false;
    await writeAll(this, [
      ["SET", accusationKey(roomId), JSON.stringify({ ...fault, node: this.id }), "PX", EVIDENCE_MS],
      ["SET", explanationKey(this.id), roomId, "PX", EVIDENCE_MS],
    ]);
    return true;
  }

  /** Makes the next owner set a room aside, unless `withdraw` comes first. @param {string} roomId @param {Fault} fault */
  accuse(roomId, fault) {
    return this.#report(roomId, async () => void (await this.#accuse(roomId, fault)));
  }

  /** @param {string} roomId */
  withdraw(roomId) {
    return this.#report(roomId, () => writeAll(this, [["DEL", accusationKey(roomId), explanationKey(this.id)]]));
  }

  /** Sets a room aside, because this process is about to end. @param {string} roomId @param {Fault} fault */
  convict(roomId, fault) {
    return this.#report(roomId, async () => {
      const bytes = (await this.#accuse(roomId, fault)) && (await this.#ask(this.native, "saved", PREFIX + roomId));
      const claim = this.claims.get(roomId);
      if (!bytes || claim === undefined) return;
      await this.#ask(this.native, "useClaim", claim, "release", await setAside(this, roomId, bytes, fault));
    });
  }
}

exports.Reporter = Reporter;
exports.warn = warn;
