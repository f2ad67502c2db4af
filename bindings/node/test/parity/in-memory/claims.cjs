// The claims of the in-memory node. They answer the same calls as `src/claims.rs`.
//
// Invariant: a name has at most one owner, and each new claim gets a higher epoch than all earlier ones.
"use strict";

/** The id and name of the node, as `owner` reports them. */
const LOCAL = "local";

/** @typedef {string | Uint8Array} Data */
/** @typedef {{ name: string, saved: Buffer | null, epoch?: number, keepMs: number, timer?: NodeJS.Timeout }} Entry */

function refuseDurability() {
  throw Object.assign(new Error("NOTSTORED the writes are in effect, but only this process has them"), {
    code: "NOTSTORED",
  });
}

/** @param {Data} name */
const keyOf = (name) => Buffer.from(name).toString();

class Claims {
  /** @type {Map<string, Entry>} */
  #entries = new Map();
  /** @type {Map<number, Entry>} */
  #owned = new Map();
  /** The prefix of each listener for vacant names. @type {Map<number, string>} */
  watchers = new Map();
  #epoch = 0;

  /** @param {(listener: number, ...values: unknown[]) => void} tell */
  constructor(tell) {
    this.tell = tell;
  }

  /** @param {Data} name @param {number | undefined} keepMs @param {number} number */
  claim(name, keepMs = Infinity, number) {
    const old = this.#entries.get(keyOf(name));
    if (old?.epoch) return null;
    clearTimeout(old?.timer);
    this.#epoch = Math.max(this.#epoch + 1, Date.now() * 1000);
    const entry = { name: keyOf(name), saved: old?.saved ?? null, epoch: this.#epoch, keepMs };
    this.#entries.set(entry.name, entry);
    this.#owned.set(number, entry);
    return [entry.epoch, this.saved(name), false];
  }

  /** Returns false if the claim has ended. @param {number} number @param {string} verb @param {Data | undefined} state */
  useClaim(number, verb, state) {
    const entry = this.#owned.get(number);
    if (!entry) return false;
    if (state !== undefined) entry.saved = Buffer.from(state);
    if (verb === "save-durable") refuseDurability();
    if (verb === "save") return true;
    this.#owned.delete(number);
    this.tell(number);
    entry.epoch = undefined;
    if (verb === "finish" || !entry.saved) return this.#entries.delete(entry.name);
    entry.timer = setTimeout(() => this.#entries.delete(entry.name), Math.min(entry.keepMs, 2 ** 31 - 1)).unref();
    for (const [watcher, prefix] of this.watchers) if (entry.name.startsWith(prefix)) this.tell(watcher, entry.name);
    return true;
  }

  /** @param {Data} name */
  owner(name) {
    const epoch = this.#entries.get(keyOf(name))?.epoch;
    return epoch ? [LOCAL, LOCAL, epoch] : null;
  }

  /** @param {Data} name */
  saved(name) {
    const saved = this.#entries.get(keyOf(name))?.saved;
    return saved ? Buffer.from(saved) : null;
  }

  /** @param {Data[]} names */
  survey(names) {
    return names.map((name) => [this.owner(name) !== null, this.saved(name)]);
  }

  /** @param {Data} prefix @param {number} number */
  vacant(prefix, number) {
    this.watchers.set(number, keyOf(prefix));
    for (const { name, epoch } of this.#entries.values())
      if (!epoch && name.startsWith(keyOf(prefix))) this.tell(number, name);
    return null;
  }
}

exports.Claims = Claims;
exports.LOCAL = LOCAL;
exports.refuseDurability = refuseDurability;
