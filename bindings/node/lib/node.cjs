// The cluster for servers that are not Colyseus: state, messages, requests, events.
// Owns: the names of the calls and how their replies look. Does not own: the node (`handle`). Invariant: a call either gives what
// Redis gives or rejects with an error whose `code` says what is known of its effect; nothing is tried twice behind one's back.
"use strict";

const { EventEmitter } = require("node:events");
const { checkCount, checkData, checkFunction, checkMessage, checkMilliseconds, checkName, limitArguments, optionsOf } = require("./client/arguments.cjs");
const { ask, claim, data, follow } = require("./client/claim.cjs");
const { followKey } = require("./client/follow.cjs");
const { BOUND, BUFFERS, Handle, word } = require("./handle.cjs");
const { Leaderboard } = require("./leaderboard.cjs");
const { Ports } = require("./client/ports.cjs");
const { ClusterPresence } = require("./presence.cjs");
const { openAlone } = require("./shared.cjs");
const { Singleton } = require("./client/singleton.cjs");
const { connect, listen } = require("./client/stream.cjs");

/** How long a request waits for its reply unless it is told otherwise. */
const REQUEST_MS = 2_000;

/** The names and details of the events of a node, as `src/listen.rs` tells them. */
const DETAILS = {
  sessionLost: ["session"],
  sessionRenewed: ["old", "session", "restored", "lost"],
  leaderChanged: ["leader"],
  halted: [],
  resumed: [],
  boundTaken: ["session", "node", "count"],
  notificationsLost: ["count"],
  missed: ["count"],
  stopped: ["reason", "wasStarted"],
};

/** A flat list of fields and values as an object without a prototype, so that any name is just a name. */
function record(list) {
  const fields = Object.create(null);
  for (let at = 0; at < list.length; at += 2) fields[list[at]] = list[at + 1];
  return fields;
}

/** Commands of Redis, each as a method. */
class Commands extends Leaderboard {
  constructor(handle, manner) {
    super();
    this.handle = handle;
    this.manner = manner;
  }

  /** Does any command of Redis on keys: `node.command("XADD", …)` fails as it does where it is not known. */
  command(...words) {
    return this.handle.command(words, this.manner);
  }

  /** Does several commands in one indivisible step; what one of them failed with stands in its place as `{ code, message }`. */
  transaction(commands) {
    return this.handle.transaction(commands, this.manner);
  }

  get(key) {
    return this.command("GET", key);
  }

  /** Gives whether it was set, which is always so without `if`. */
  async set(key, value, options) {
    const { ttlMs, if: condition } = optionsOf("set", options, "ttlMs", "if");
    if (![undefined, "absent", "present"].includes(condition)) throw new TypeError(`'if' must be "absent" or "present", not ${condition}`);
    const words = ["SET", key, value];
    if (ttlMs !== undefined) words.push("PX", ttlMs);
    if (condition !== undefined) words.push(condition === "absent" ? "NX" : "XX");
    // An `await` here would keep the value in memory until the answer comes.
    return this.command(...words).then((reply) => reply !== null);
  }

  del(...keys) {
    return this.command("DEL", ...keys);
  }

  async exists(key) {
    return (await this.command("EXISTS", key)) === 1;
  }

  async expire(key, ttlMs) {
    return (await this.command("PEXPIRE", key, ttlMs)) === 1;
  }

  /** Gives how long a key has yet, in milliseconds; -1 without a deadline, -2 when it is not there. */
  ttl(key) {
    return this.command("PTTL", key);
  }

  incr(key, by = 1) {
    return this.command("INCRBY", key, by);
  }

  decr(key, by = 1) {
    return this.command("DECRBY", key, by);
  }

  /** Sets a field, or all fields of an object; gives how many are new. */
  hset(key, field, value) {
    const isRecord = typeof field === "object" && field !== null && !(field instanceof Uint8Array) && value === undefined;
    // Within an array, a value that is itself an array is refused and not spread.
    return this.command("HSET", key, isRecord ? Object.entries(field).flat() : [field, value]);
  }

  hget(key, field) {
    return this.command("HGET", key, field);
  }

  async hgetall(key) {
    return record(await this.command("HGETALL", key));
  }

  hdel(key, ...fields) {
    return this.command("HDEL", key, ...fields);
  }

  hlen(key) {
    return this.command("HLEN", key);
  }

  hincrby(key, field, by = 1) {
    return this.command("HINCRBY", key, field, by);
  }

  sadd(key, ...members) {
    return this.command("SADD", key, ...members);
  }

  srem(key, ...members) {
    return this.command("SREM", key, ...members);
  }

  smembers(key) {
    return this.command("SMEMBERS", key);
  }

  async sismember(key, member) {
    return (await this.command("SISMEMBER", key, member)) === 1;
  }

  scard(key) {
    return this.command("SCARD", key);
  }

  lpush(key, ...values) {
    return this.command("LPUSH", key, ...values);
  }

  rpush(key, ...values) {
    return this.command("RPUSH", key, ...values);
  }

  lpop(key) {
    return this.command("LPOP", key);
  }

  rpop(key) {
    return this.command("RPOP", key);
  }

  llen(key) {
    return this.command("LLEN", key);
  }

  lrange(key, start = 0, stop = -1) {
    return this.command("LRANGE", key, start, stop);
  }
}

limitArguments(Commands.prototype, {
  ...{ transaction: 1, get: 1, set: 3, del: Infinity, exists: 1, expire: 2, ttl: 1, incr: 2, decr: 2 },
  ...{ hset: 3, hget: 2, hgetall: 1, hdel: Infinity, hlen: 1, hincrby: 3 },
  ...{ sadd: Infinity, srem: Infinity, smembers: 1, sismember: 2, scard: 1 },
  ...{ lpush: Infinity, rpush: Infinity, lpop: 1, rpop: 1, llen: 1, lrange: 3 },
});

class Node extends Commands {
  #singletons = new Set();

  /** Begins to start a node, or takes that of a presence. Calls wait until it is ready. */
  constructor(options) {
    checkCount("a Node", arguments, 1);
    const handle =
      options instanceof ClusterPresence ? new Handle(options.handle.shared, true) : openAlone(options);
    super(handle, 0);
    handle.isStrict = true;
    this.events = new EventEmitter();
    this.listeners = { channel: new EventEmitter(), pattern: new EventEmitter() };
    for (const emitter of Object.values(this.listeners)) emitter.setMaxListeners(0);
    handle.onMessage = (channel, payload, pattern) => this.deliver(channel, payload, pattern);
    handle.onLost = (cause, count) => this.events.emit("lost", { cause, count });
    handle.onEvent = (name, ...details) => {
      this.events.emit(name, Object.fromEntries(DETAILS[name].map((detail, at) => [detail, details[at]])));
    };
  }

  /** Starts a node and gives it when it is ready. */
  static async start(options) {
    checkCount("start", arguments, 1);
    const node = new Node(options);
    await node.ready();
    return node;
  }

  ready() {
    return this.handle.ready();
  }

  status() {
    return this.handle.status();
  }

  /** Whether this process has a copy of the state now. */
  get hasCopy() {
    return this.handle.shared.native.hasCopy;
  }

  /** Offers the lead and the vote to processes that stay, and keeps serving. @returns {Promise<void>} */
  async drain() {
    const { shared } = this.handle;
    shared.isDrainExplicit = true;
    await shared.ask((call) => shared.native.drain(call));
    // A drain that a signal has begun is over too, but its own answer may come later.
    shared.drain?.end();
  }

  /** Ends a drain, so that this process is a full member again. @returns {void} */
  cancelDrain() {
    this.handle.shared.cancelDrain();
  }

  /** Ends what is under way, hands over, and leaves; a node that others in this process use goes on. */
  leave() {
    if (this.#singletons.size === 0) return this.handle.leave();
    return Promise.all([...this.#singletons].map((singleton) => singleton.stop())).then(() => this.handle.leave());
  }

  on(event, listener) {
    this.events.on(event, listener);
    return this;
  }

  once(event, listener) {
    this.events.once(event, listener);
    return this;
  }

  off(event, listener) {
    this.events.off(event, listener);
    return this;
  }

  /** The same commands, whose writes are gone on all nodes as soon as this process is. */
  get bound() {
    return new Commands(this.handle, this.manner | BOUND);
  }

  /** The page for the game's own server, and options for Redis clients. */
  get ports() {
    return new Ports(this.handle.shared, this.handle.namespace);
  }

  /** The same commands, whose replies are buffers in place of strings. */
  get buffers() {
    return new Commands(this.handle, this.manner | BUFFERS);
  }

  /** Publishes a string or bytes; gives how many subscriptions in the whole cluster received it. */
  publish(channel, payload) {
    return this.handle.publish(channel, payload, true);
  }

  /** Publishes and does not ask how many received it: resolves as soon as it is on its way. */
  async send(channel, payload) {
    return this.handle.publish(channel, payload, false).then(() => {});
  }

  /** Calls `listener(payload, channel)` for each message to a channel; gives a function that ends it. */
  subscribe(channel, listener, options) {
    return this.listenTo("channel", channel, listener, options);
  }

  /** The same for all channels that match a pattern of Redis. */
  psubscribe(pattern, listener, options) {
    return this.listenTo("pattern", pattern, listener, options);
  }

  async listenTo(kind, name, listener, options) {
    checkName(`a ${kind}`, name);
    checkFunction("a listener", listener);
    const { buffers } = optionsOf("a subscription", options, "buffers");
    const isPattern = kind === "pattern";
    const listeners = this.listeners[kind];
    const call = (payload, channel) => listener(buffers ? payload : payload.toString(), channel);
    listeners.on(name, call);
    await this.handle.subscribe(name, isPattern).catch((error) => {
      listeners.off(name, call);
      throw error;
    });
    return async () => {
      listeners.off(name, call);
      if (listeners.listenerCount(name) === 0) await this.handle.unsubscribe(name, isPattern);
    };
  }

  deliver(channel, payload, pattern) {
    if (pattern === null) this.listeners.channel.emit(channel, payload, channel);
    else this.listeners.pattern.emit(pattern, payload, channel);
  }

  /** Gives the channels that somebody in the cluster subscribes to. */
  async channels(pattern = "*") {
    checkName("a pattern", pattern);
    return this.handle.channels(pattern);
  }

  /** Asks one responder, wherever it is; rejects at once when there is none, or when its process dies. */
  async request(channel, payload, options) {
    const { timeoutMs = REQUEST_MS, buffers } = optionsOf("request", options, "timeoutMs", "buffers");
    checkMessage(channel, payload);
    checkMilliseconds("timeoutMs", timeoutMs);
    return this.handle.request(channel, payload, timeoutMs, buffers ? BUFFERS : 0);
  }

  /** Replies to requests with what `responder(payload)` gives or resolves with; gives a function that ends it. A request for
   * which it throws is declined, and the event `responderError` tells. */
  async respond(channel, responder, options) {
    checkName("a channel", channel);
    checkFunction("a responder", responder);
    const { buffers } = optionsOf("respond", options, "buffers");
    const { shared } = this.handle;
    const number = shared.next();
    shared.responders.set(number, async (request, payload) => {
      try {
        const reply = await responder(buffers ? payload : payload.toString(), channel);
        checkData("a reply", reply);
        shared.native.reply(request, word(reply));
      } catch (error) {
        shared.native.reply(request);
        this.events.emit("responderError", { channel, error });
      }
    });
    await shared.ask((call) => shared.native.respond(call, word(channel), number));
    return () => {
      shared.responders.delete(number);
      shared.native.endRespond(number);
    };
  }

  /** Returns an async iterator over a hash or a set: a snapshot, then each change. */
  follow(key, options) {
    checkCount("follow", arguments, 2);
    checkName("a key", key);
    return followKey(this.handle.shared, word(key), optionsOf("follow", options, "buffers", "signal"));
  }

  /** Claims a name; gives null if it has an owner. In a trial it always does, because the real fleet may have one. */
  async claim(name, options) {
    return claim(this.handle.shared, name, optionsOf("claim", options, "keepMs").keepMs, this.handle.isInternal);
  }

  /** Runs `job(claim, signal)` in one of the processes that call this with `name`; gives a function that ends it here. */
  async singleton(name, job) {
    if (typeof name !== "string") throw new TypeError(`the name of a singleton must be a string, not ${typeof name}`);
    checkFunction("a job", job);
    const singleton = new Singleton(this.handle.shared, name, job);
    for (const all of [this.#singletons, this.handle.shared.singletons]) {
      all.add(singleton);
      singleton.ended.then(() => all.delete(singleton));
    }
    await singleton.started;
    return () => singleton.stop();
  }

  /** Tells where a name lives; null if it has no owner. */
  async owner(name) {
    const owner = await ask(this.handle.shared, "owner", data("a name", name));
    return owner && { node: owner[0], name: owner[1], epoch: owner[2] };
  }

  /** Gives what was saved last for a name, without claiming it. */
  async saved(name) {
    return ask(this.handle.shared, "saved", data("a name", name));
  }

  /** Resolves once all that this node has seen committed would survive the loss of this machine. */
  async durable() {
    await ask(this.handle.shared, "durable");
  }

  /** Calls `listener(name)` for each name with a saved state and no owner; gives a function that ends it. */
  async vacant(prefix, listener, options) {
    checkFunction("a listener", listener);
    return follow(this.handle.shared, "vacant", data("a prefix", prefix), listener, optionsOf("vacant", options, "delay").delay === false);
  }

  /** Calls `listener(stream)` for each byte stream that a node opens to a service; gives a function that ends it. */
  async listen(service, listener) {
    checkFunction("a listener", listener);
    return listen(this.handle.shared, service, listener);
  }

  /** Opens a byte stream to a service of a node. */
  async connect(node, service) {
    checkName("the id of a node", node);
    return connect(this.handle.shared, String(node), service);
  }
}

// `leave`, `drain` and `cancelDrain` ignore arguments, because they serve as the listeners of signals.
limitArguments(Node.prototype, {
  ...{ ready: 0, status: 0, publish: 2, send: 2, subscribe: 3, psubscribe: 3, channels: 1, request: 3, respond: 3 },
  ...{ claim: 2, singleton: 2, owner: 1, saved: 1, durable: 0, vacant: 3, listen: 2, connect: 2 },
});

exports.Node = Node;
