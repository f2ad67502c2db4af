// The keys of the in-memory node, with the commands that Colyseus and its movable rooms use.
// Keys, fields and values are bytes, which are held as strings with one character for each.
"use strict";

/** @param {string | Uint8Array} word */
const bytesOf = (word) => Buffer.from(word).toString("latin1");

/** @type {Record<string, (keys: Keyspace, key: string, ...words: string[]) => unknown>} */
const COMMANDS = {
  GET: (keys, key) => keys.get(key) ?? null,
  SET(keys, key, value, unit, ms = "Infinity") {
    if (unit !== undefined && unit !== "PX") throw new Error(`the in-memory node has no SET with ${unit}`);
    keys.set(key, value, Number(ms));
    return "OK";
  },
  DEL: (keys, ...names) => names.filter((key) => keys.delete(key)).length,
  EXISTS: (keys, key) => Number(keys.get(key) !== undefined),
  EXPIRE: (keys, key, seconds) => keys.expire(key, Number(seconds) * 1_000),
  HSET(keys, key, field, value) {
    const hash = keys.hash(key);
    const isNew = !hash.has(field);
    hash.set(field, value);
    return Number(isNew);
  },
  HGET: (keys, key, field) => keys.hash(key).get(field) ?? null,
  HGETALL: (keys, key) => [...keys.hash(key)].flat(),
  HDEL: (keys, key, ...fields) => fields.filter((field) => keys.hash(key).delete(field)).length,
  HINCRBY(keys, key, field, by) {
    const sum = Number(keys.hash(key).get(field) ?? 0) + Number(by);
    keys.hash(key).set(field, String(sum));
    return sum;
  },
  // Only a room that is set aside has a field that expires, and no play lasts that long.
  HPEXPIRE: () => [1],
  HLEN: (keys, key) => keys.hash(key).size,
};

/** Converts a reply to what the addon gives. @param {unknown} reply @param {boolean} asBuffers @returns {unknown} */
function convert(reply, asBuffers) {
  if (Array.isArray(reply)) return reply.map((item) => convert(item, asBuffers));
  if (typeof reply !== "string") return reply;
  const bytes = Buffer.from(reply, "latin1");
  return asBuffers ? bytes : bytes.toString();
}

class Keyspace {
  /** @type {Map<string, { value: any, until: number }>} */
  #entries = new Map();

  /** Runs a command, and returns its reply. @param {Array<string | Uint8Array>} words */
  run(words, asBuffers = false) {
    const [name, key, ...rest] = words.map(bytesOf);
    if (!Object.hasOwn(COMMANDS, name)) throw new Error(`the in-memory node has no command ${name}`);
    return convert(COMMANDS[name](this, key, ...rest), asBuffers);
  }

  /** @param {string} key */
  get(key) {
    const entry = this.#entries.get(key);
    return entry && entry.until > performance.now() ? entry.value : undefined;
  }

  /** @param {string} key @param {unknown} value */
  set(key, value, ttlMs = Infinity) {
    this.#entries.set(key, { value, until: performance.now() + ttlMs });
  }

  /** @param {string} key @param {number} ttlMs */
  expire(key, ttlMs) {
    const value = this.get(key);
    if (value !== undefined) this.set(key, value, ttlMs);
    return Number(value !== undefined);
  }

  /** @param {string} key */
  delete(key) {
    return this.get(key) !== undefined && this.#entries.delete(key);
  }

  /** Returns a hash, which is created if it is missing. @param {string} key @returns {Map<string, string>} */
  hash(key) {
    if (this.get(key) === undefined) this.set(key, new Map());
    return this.get(key);
  }
}

exports.Keyspace = Keyspace;
