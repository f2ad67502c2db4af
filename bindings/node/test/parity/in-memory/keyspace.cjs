// Keys in the memory of this process, for platforms without an addon.
// Owns: the commands that this package's own methods are made of, with the replies and errors of Redis. Does not own: who asks, and
// messages. Invariants: a command has its whole effect at once or fails without any; keys, fields and values are bytes, held as
// strings of one character for each.
"use strict";

const { Sorted } = require("./sorted.cjs");

const OK = Symbol("OK");
const SWEEP_MS = 10_000;
/** The range of Redis' integers. */
const [INTEGER_MIN, INTEGER_MAX] = [-(2n ** 63n), 2n ** 63n - 1n];

/** An error as Redis tells it: its first word is its code. */
const refused = (message) => Object.assign(new Error(message), { code: message.split(" ", 1)[0] });

/** The bytes of a word. */
const bytes = (word) => (typeof word === "string" ? Buffer.from(word) : Buffer.from(word.buffer, word.byteOffset, word.length)).toString("latin1");

function integer(text) {
  const isOne = /^(0|-?[1-9]\d*)$/.test(text) && text.length <= 20;
  const value = isOne ? BigInt(text) : undefined;
  if (!isOne || value < INTEGER_MIN || value > INTEGER_MAX) throw refused("ERR value is not an integer or out of range");
  return value;
}

function sum(text, by) {
  const value = integer(text) + by;
  if (value < INTEGER_MIN || value > INTEGER_MAX) throw refused("ERR increment or decrement would overflow");
  return value;
}

/** The score of a member. */
function score(text) {
  const isInfinite = /^([+-]?)inf(inity)?$/i.exec(text);
  if (isInfinite) return isInfinite[1] === "-" ? -Infinity : Infinity;
  const value = /^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i.test(text) ? Number(text) : NaN;
  if (Number.isNaN(value)) throw refused("ERR value is not a valid float");
  return value;
}

/** What two indexes of Redis mean in an array; those below 0 count from its end. */
function span(length, start, stop) {
  const at = (text) => {
    const index = Number(integer(text));
    return index < 0 ? Math.max(0, index + length) : index;
  };
  return Number(stop) < -length ? [0, 0] : [at(start), at(stop) + 1];
}

/** A whole time to live. */
function time(text, name) {
  const value = integer(text);
  if (value <= 0n && name !== undefined) throw refused(`ERR invalid expire time in '${name}' command`);
  return Number(value);
}

const isEmpty = (value) => (value.size ?? value.length) === 0;

/** Each command: how many words follow its name at least and at most, and what it does with them. */
const COMMANDS = {
  GET: [1, 1, (keys, [key]) => keys.find(key, "string") ?? null],
  SET: [2, 5, (keys, [key, value, ...rest]) => keys.set(key, value, rest)],
  SETEX: [3, 3, (keys, [key, seconds, value]) => {
    const ms = time(seconds, "setex") * 1_000;
    keys.put(key, value, ms);
    return OK;
  }],
  DEL: [1, Infinity, (keys, all) => all.filter((key) => keys.remove(key)).length],
  EXISTS: [1, Infinity, (keys, all) => all.filter((key) => keys.entry(key)).length],
  EXPIRE: [2, 2, (keys, [key, seconds]) => keys.expire(key, time(seconds) * 1_000)],
  PEXPIRE: [2, 2, (keys, [key, ms]) => keys.expire(key, time(ms))],
  PTTL: [1, 1, (keys, [key]) => keys.ttl(key)],
  INCR: [1, 1, (keys, [key]) => keys.add(key, 1n)],
  DECR: [1, 1, (keys, [key]) => keys.add(key, -1n)],
  INCRBY: [2, 2, (keys, [key, by]) => keys.add(key, integer(by))],
  DECRBY: [2, 2, (keys, [key, by]) => keys.add(key, -integer(by))],

  SADD: [2, Infinity, (keys, [key, ...members]) => {
    const set = keys.make(key, "set");
    const before = set.size;
    for (const member of members) set.add(member);
    return set.size - before;
  }],
  SREM: [2, Infinity, (keys, [key, ...members]) => keys.shrink(key, "set", (set) => members.filter((member) => set.delete(member)).length)],
  SMEMBERS: [1, 1, (keys, [key]) => [...(keys.find(key, "set") ?? [])]],
  SISMEMBER: [2, 2, (keys, [key, member]) => Number(keys.find(key, "set")?.has(member) ?? false)],
  SCARD: [1, 1, (keys, [key]) => keys.find(key, "set")?.size ?? 0],
  SINTER: [1, Infinity, (keys, all) => {
    const [first, ...others] = all.map((key) => keys.find(key, "set") ?? new Set());
    return [...first].filter((member) => others.every((set) => set.has(member)));
  }],

  HSET: [3, Infinity, (keys, [key, ...pairs]) => {
    if (pairs.length % 2 === 1) throw refused("ERR wrong number of arguments for 'hset' command");
    const hash = keys.make(key, "hash");
    const before = hash.size;
    for (let at = 0; at < pairs.length; at += 2) hash.set(pairs[at], pairs[at + 1]);
    return hash.size - before;
  }],
  HGET: [2, 2, (keys, [key, field]) => keys.find(key, "hash")?.get(field) ?? null],
  HKEYS: [1, 1, (keys, [key]) => [...(keys.find(key, "hash")?.keys() ?? [])]],
  HGETALL: [1, 1, (keys, [key]) => [...(keys.find(key, "hash") ?? [])].flat()],
  HDEL: [2, Infinity, (keys, [key, ...fields]) => keys.shrink(key, "hash", (hash) => fields.filter((field) => hash.delete(field)).length)],
  HLEN: [1, 1, (keys, [key]) => keys.find(key, "hash")?.size ?? 0],
  HINCRBY: [3, 3, (keys, [key, field, by]) => {
    const added = integer(by);
    const held = keys.find(key, "hash")?.get(field) ?? "0";
    if (!/^(0|-?[1-9]\d*)$/.test(held)) throw refused("ERR hash value is not an integer");
    const value = sum(held, added);
    keys.make(key, "hash").set(field, String(value));
    return Number(value);
  }],

  ZADD: [3, Infinity, (keys, [key, ...pairs]) => {
    if (pairs.length % 2 === 1) throw refused("ERR syntax error");
    const scores = pairs.filter((_, at) => at % 2 === 0).map(score);
    const set = keys.make(key, "sorted");
    return scores.filter((value, at) => set.set(pairs[2 * at + 1], value)).length;
  }],
  ZINCRBY: [3, 3, (keys, [key, by, member]) => {
    const value = (keys.find(key, "sorted")?.scores.get(member) ?? 0) + score(by);
    if (Number.isNaN(value)) throw refused("ERR resulting score is not a number (NaN)");
    keys.make(key, "sorted").set(member, value);
    return value;
  }],
  ZSCORE: [2, 2, (keys, [key, member]) => keys.find(key, "sorted")?.scores.get(member) ?? null],
  ZREVRANK: [2, 2, (keys, [key, member]) => {
    const rank = keys.find(key, "sorted")?.ranked().findIndex(([name]) => name === member) ?? -1;
    return rank < 0 ? null : rank;
  }],
  ZREVRANGE: [3, 4, (keys, [key, start, stop, option]) => {
    if (option !== undefined && option.toUpperCase() !== "WITHSCORES") throw refused("ERR syntax error");
    const all = keys.find(key, "sorted")?.ranked() ?? [];
    const some = all.slice(...span(all.length, start, stop));
    return option === undefined ? some.map(([member]) => member) : some.flat();
  }],
  ZREM: [2, Infinity, (keys, [key, ...members]) => keys.shrink(key, "sorted", (set) => members.filter((member) => set.delete(member)).length)],
  ZCARD: [1, 1, (keys, [key]) => keys.find(key, "sorted")?.size ?? 0],

  LPUSH: [2, Infinity, (keys, [key, ...values]) => keys.make(key, "list").unshift(...values.reverse())],
  RPUSH: [2, Infinity, (keys, [key, ...values]) => keys.make(key, "list").push(...values)],
  LPOP: [1, 1, (keys, [key]) => keys.shrink(key, "list", (list) => list.shift(), null)],
  RPOP: [1, 1, (keys, [key]) => keys.shrink(key, "list", (list) => list.pop(), null)],
  LLEN: [1, 1, (keys, [key]) => keys.find(key, "list")?.length ?? 0],
  LRANGE: [3, 3, (keys, [key, start, stop]) => {
    const list = keys.find(key, "list") ?? [];
    return list.slice(...span(list.length, start, stop));
  }],
};

const KINDS = { set: Set, hash: Map, list: Array, sorted: Sorted };

class Keyspace {
  constructor() {
    this.entries = new Map();
    /** Who waits for an element, in their order: `{ keys, give }`. */
    this.waits = new Set();
    this.sweeper = setInterval(() => this.sweep(), SWEEP_MS).unref();
  }

  end() {
    clearInterval(this.sweeper);
    this.entries.clear();
    this.waits.clear();
  }

  /** Does a command; gives its reply or throws its error. */
  do(words) {
    const [name = "", ...rest] = words.map(bytes);
    const command = Object.hasOwn(COMMANDS, name.toUpperCase()) ? COMMANDS[name.toUpperCase()] : undefined;
    if (!command) throw refused(`ERR unknown command '${name}': without its addon quorate has only those of its own methods`);
    const [least, most, act] = command;
    if (rest.length < least || rest.length > most) {
      throw refused(`ERR wrong number of arguments for '${name.toLowerCase()}' command`);
    }
    const reply = act(this, rest);
    if (this.waits.size > 0) this.serve();
    return reply;
  }

  /** Takes the last element of the first list that has one, now or later; `give` is called with the list's name and the element. */
  wait(words, give) {
    const wait = { keys: words.map(bytes), give };
    this.waits.add(wait);
    this.serve();
    return () => this.waits.delete(wait);
  }

  serve() {
    for (const wait of this.waits) {
      const key = wait.keys.find((key) => this.entry(key)?.value instanceof Array);
      if (key === undefined) continue;
      this.waits.delete(wait);
      wait.give([key, this.shrink(key, "list", (list) => list.pop())]);
    }
  }

  entry(key) {
    const entry = this.entries.get(key);
    if (entry === undefined || entry.until > performance.now()) return entry;
    this.entries.delete(key);
    return undefined;
  }

  /** The value of a key if it is there; one of another kind is an error. */
  find(key, kind) {
    const value = this.entry(key)?.value;
    const isRight = value === undefined || (kind === "string" ? typeof value === kind : value instanceof KINDS[kind]);
    if (!isRight) throw refused("WRONGTYPE Operation against a key holding the wrong kind of value");
    return value;
  }

  /** The same, made if it is not there. */
  make(key, kind) {
    const found = this.find(key, kind);
    if (found !== undefined) return found;
    const value = new KINDS[kind]();
    this.put(key, value);
    return value;
  }

  /** Takes something out of a collection, which is gone with its last element. */
  shrink(key, kind, take, none = 0) {
    const value = this.find(key, kind);
    if (value === undefined) return none;
    const taken = take(value);
    if (isEmpty(value)) this.entries.delete(key);
    return taken;
  }

  put(key, value, ttlMs = Infinity) {
    this.entries.set(key, { value, until: performance.now() + ttlMs });
  }

  remove(key) {
    return this.entry(key) !== undefined && this.entries.delete(key);
  }

  set(key, value, options) {
    let [ttl, condition] = [Infinity, undefined];
    for (let at = 0; at < options.length; at += 1) {
      const option = options[at].toUpperCase();
      if (option === "PX" && at + 1 < options.length) ttl = time(options[(at += 1)], "set");
      else if (option === "NX" || option === "XX") condition = option;
      else throw refused("ERR syntax error");
    }
    const isThere = this.entry(key) !== undefined;
    if ((condition === "NX" && isThere) || (condition === "XX" && !isThere)) return null;
    this.put(key, value, ttl);
    return OK;
  }

  add(key, by) {
    const value = sum(this.find(key, "string") ?? "0", by);
    this.entries.set(key, { until: Infinity, ...this.entries.get(key), value: String(value) });
    return Number(value);
  }

  expire(key, ms) {
    const entry = this.entry(key);
    if (entry === undefined) return 0;
    if (ms <= 0) this.entries.delete(key);
    else entry.until = performance.now() + ms;
    return 1;
  }

  ttl(key) {
    const entry = this.entry(key);
    if (entry === undefined) return -2;
    return entry.until === Infinity ? -1 : Math.ceil(entry.until - performance.now());
  }

  sweep() {
    for (const key of this.entries.keys()) this.entry(key);
  }
}

exports.Keyspace = Keyspace;
exports.OK = OK;
exports.refused = refused;
