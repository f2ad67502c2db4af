// The database and the key prefix of a presence or a driver, with the meaning that they have in ioredis.
//
// Invariant: both apply to keys only. Channels are shared by all databases and prefixes, as in Redis.
"use strict";

const { inspect } = require("node:util");
const { QuorateError } = require("./error.cjs");

const DATABASES = 16;
/** Leaves most of the default `cluster.key_max` to the keys. */
const PREFIX_BYTES_MAX = 256;
/** The commands of a presence with several keys, and how many arguments follow those. Any other has its key first. */
const TRAILING_ARGUMENTS = new Map([
  ["BRPOP", 1],
  ["DEL", 0],
  ["EXISTS", 0],
  ["SINTER", 0],
]);

/** @param {string} name @param {string} wanted @param {unknown} value */
const refuse = (name, wanted, value) =>
  new QuorateError("CONFIG", `${name} must be ${wanted}, and not ${inspect(value, { maxStringLength: 40 })}`);

class Namespace {
  static DEFAULT = new Namespace({});

  /** @param {{ db?: unknown, keyPrefix?: unknown }} options */
  constructor(options) {
    const [db, keyPrefix] = [options.db ?? 0, options.keyPrefix || ""];
    // ioredis takes the number as text too, as it comes from a variable.
    const number = typeof db === "string" && /^\d+$/.test(db) ? Number(db) : db;
    if (typeof number !== "number" || !Number.isInteger(number) || number < 0 || number >= DATABASES)
      throw refuse("db", `a whole number from 0 to ${DATABASES - 1}`, db);
    if (typeof keyPrefix !== "string" || Buffer.byteLength(keyPrefix) > PREFIX_BYTES_MAX)
      throw refuse("keyPrefix", `a string of at most ${PREFIX_BYTES_MAX} bytes`, keyPrefix);
    this.db = number;
    this.keyPrefix = keyPrefix;
    /** Tells this namespace from others in the names that all of them share. Empty for the default one. */
    this.tag = number === 0 && keyPrefix === "" ? "" : `@${number}/${keyPrefix}`;
  }

  /**
   * Separates `db` and `keyPrefix` from the options of the node. If they are the only options, those of the node are
   * undefined, as for a presence without any.
   *
   * @param {any} options
   * @returns {[Namespace, any]}
   */
  static split(options) {
    const hasOne = typeof options === "object" && options !== null && ("db" in options || "keyPrefix" in options);
    if (!hasOne) return [Namespace.DEFAULT, options];
    const { db, keyPrefix, ...ofNode } = options;
    return [new Namespace({ db, keyPrefix }), Object.keys(ofNode).length > 0 ? ofNode : undefined];
  }

  /** Returns a command with the prefix before each key. @param {Array<string | Uint8Array>} words its name and arguments */
  prefixKeys(words) {
    const { keyPrefix } = this;
    if (keyPrefix === "") return words;
    const trailing = TRAILING_ARGUMENTS.get(String(words[0]));
    const end = trailing === undefined ? 2 : words.length - trailing;
    const prefixed = (/** @type {string | Uint8Array} */ key) =>
      key instanceof Uint8Array ? Buffer.concat([Buffer.from(keyPrefix), key]) : keyPrefix + key;
    return words.map((word, at) => (at > 0 && at < end ? prefixed(word) : word));
  }
}

exports.Namespace = Namespace;
