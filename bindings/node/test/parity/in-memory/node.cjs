// A node of this process alone, for platforms without an addon: what `src/classes.rs` is where there is one.
// Owns: calls, messages and requests between the objects of one process. Does not own: keys and rooms. Invariants: calls have their
// effect in the order in which they are made; answers and messages come on a later tick, in order; no option that needs
// other processes is passed over.
"use strict";

const { Claims, refuseDurability } = require("./claims.cjs");
const { Keyspace, OK, refused } = require("./keyspace.cjs");
const { CALLS } = require("./rooms.cjs");
const { warn } = require("../../../lib/warnings.cjs");

/** The kinds of items, as `src/port.rs` numbers them. */
const [ANSWER, FAILURE, MESSAGE, REQUEST] = [0, 1, 2, 5];
/** The bit of `Manner` for buffers; the others make no difference here. */
const BUFFERS = 1;

/** Options that a node without others can do without, and what they may be. */
const LABEL = /^[a-z0-9-]{1,63}$/;
const OPTIONS = {
  cluster: (value) => LABEL.test(value),
  name: (value) => LABEL.test(value),
  host: (value) => typeof value === "string",
  project: (value) => typeof value === "string",
  zone: (value) => typeof value === "string",
  keepStateMs: (value, { alone }) => Number.isSafeInteger(value) && value >= 0 && !alone,
  hangTimeoutMs: (value) => Number.isSafeInteger(value) && value >= 0,
  alone: (value) => typeof value === "boolean",
  oneMachine: (value) => typeof value === "boolean",
  isolateTests: (value) => typeof value === "boolean",
};

/** A pattern of Redis as one of JavaScript. */
function matcher(pattern) {
  const escaped = (text) => text.replace(/[\\^$.*+?()[\]{}|/-]/g, "\\$&");
  const parts = pattern.match(/\\[^]|\[\^?(?:\\[^]|[^\]\\])*\]?|[^]/g) ?? [];
  const source = parts.map((part) => {
    if (part === "*") return "[^]*";
    if (part === "?") return "[^]";
    if (part.length === 1) return escaped(part);
    if (part[0] === "\\") return escaped(part[1]);
    const isOther = part[1] === "^";
    const inside = part.slice(isOther ? 2 : 1).replace(/\]$/, "");
    const members = inside.replace(/\\([^])|([\\^[\]])/g, (_, quoted, plain) => escaped(quoted ?? plain));
    return members === "" ? (isOther ? "[^]" : "[]") : `[${isOther ? "^" : ""}${members}]`;
  });
  return new RegExp(`^${source.join("")}$`);
}

const text = (word) => (typeof word === "string" ? word : Buffer.from(word).toString());

/** A payload as a listener takes it. */
const payloadOf = (word, asBuffers) => (asBuffers ? Buffer.from(word) : text(word));

/** A reply of the keyspace as JavaScript gets it. */
function value(reply, asBuffers) {
  if (reply === OK) return "OK";
  if (Array.isArray(reply)) return reply.map((item) => value(item, asBuffers));
  if (typeof reply !== "string") return reply;
  const bytes = Buffer.from(reply, "latin1");
  return asBuffers ? bytes : bytes.toString();
}

/** A class of nodes that tell once, when the first is made, that `missing` is. */
function localNode(missing) {
  let isTold = false;
  return class NativeNode {
    constructor(options, wake) {
      check(JSON.parse(options), missing);
      if (!isTold) {
        isTold = true;
        const text = `${missing}: state, rooms and messages stay within this process, and other processes do not see them`;
        warn("QUORATE_NO_ADDON", text);
      }
      this.hasCopy = true;
      this.wake = wake;
      this.items = [];
      /** The keyspaces by database number, each made at its first use. */
      this.databases = new Map();
      this.lanes = new Map();
      this.responders = new Map();
      this.asked = new Map();
      this.requests = 0;
      this.claims = new Claims((listener, ...values) => this.put(REQUEST, listener, values));
      for (const name of ["claim", "useClaim", "owner", "saved", "vacant"]) this[name] = (call, ...words) => this.answer(call, () => this.claims[name](...words));
    }

    put(kind, to, value) {
      if (this.items.length === 0) setImmediate(this.wake);
      this.items.push(kind, to, value);
    }

    durable(call) {
      this.answer(call, refuseDurability);
    }

    /** There is no store to wait for. */
    awaitSlowUpload(call) {
      this.put(ANSWER, call, null);
    }

    needsUpload() {
      return false;
    }

    take() {
      return this.items.splice(0);
    }

    /** Answers a call with what `act` gives, or with what it throws. */
    answer(call, act) {
      try {
        this.put(ANSWER, call, act());
      } catch ({ code = "ERR", message }) {
        this.put(FAILURE, call, { code, message });
      }
    }

    lane(number, asBuffers, database = 0, keyPrefix = "") {
      if (!this.databases.has(database)) this.databases.set(database, new Keyspace());
      return new Lane(this, number, asBuffers, this.databases.get(database), keyPrefix);
    }

    ready(call) {
      this.answer(call, () => null);
    }

    /** @param {number} call */
    drain(call) {
      this.answer(call, () => null);
    }

    /** @param {number} call */
    cancelDrain(call) {
      this.answer(call, () => null);
    }

    leave(call) {
      this.answer(call, () => this.databases.forEach((keys) => keys.end()) ?? null);
    }

    status(call) {
      this.answer(call, () => {
        throw refused(`ERR no status: ${missing}`);
      });
    }

    /** Gives a message to all who listen; tells how many do. */
    publish(channel, payload) {
      let count = 0;
      for (const lane of this.lanes.values()) {
        for (const [pattern, fits] of lane.listening(channel)) {
          if (!fits) continue;
          count += 1;
          this.put(MESSAGE, lane.number, [channel, payloadOf(payload, lane.asBuffers), pattern]);
        }
      }
      return count;
    }

    respond(call, channel, number) {
      this.responders.set(number, text(channel));
      this.answer(call, () => null);
    }

    endRespond(number) {
      this.responders.delete(number);
      this.claims.watchers.delete(number);
    }

    request(call, channel, payload, timeoutMs, asBuffers) {
      const responder = [...this.responders].find(([, name]) => name === channel);
      if (!responder) return this.put(FAILURE, call, { code: "NORESPONDERS", message: `nothing responds to ${channel}` });
      const request = (this.requests += 1);
      const end = (kind, value) => {
        clearTimeout(timer);
        if (this.asked.delete(request)) this.put(kind, call, value);
      };
      const late = { code: "TIMEOUT", message: `no reply within ${timeoutMs} ms` };
      const timer = setTimeout(() => end(FAILURE, late), timeoutMs).unref();
      this.asked.set(request, { end, asBuffers });
      return this.put(REQUEST, responder[0], [request, Buffer.from(payload)]);
    }

    reply(request, payload) {
      const asked = this.asked.get(request);
      if (!asked) return false;
      if (payload === undefined) asked.end(FAILURE, { code: "DECLINED", message: "the responder declined" });
      else asked.end(ANSWER, payloadOf(payload, asked.asBuffers));
      return true;
    }
  };
}

/** Refuses options that are wrong, and those that only a node with an addon can fulfil. */
function check(options, missing) {
  const variable = ["QUORATE_URL", "QUORATE_SECRET"].find((name) => process.env[name]);
  if (variable && !options.alone) throw new Error(`CONFIG ${variable} cannot be fulfilled: ${missing}`);
  if (process.env.NODE_ENV === "production" && !options.alone)
    throw new Error(`CONFIG ${missing}, so each process would have its own keys, and lose them when it ends. To accept that, give alone: true`);
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(OPTIONS, name)) throw new Error(`CONFIG the option ${name} cannot be fulfilled: ${missing}`);
    if (!OPTIONS[name](value, options)) throw new Error(`CONFIG ${name}: ${JSON.stringify(value)} is not possible`);
  }
}

/** The calls of one object, and what it listens to. */
class Lane {
  constructor(node, number, asBuffers, keys, keyPrefix) {
    Object.assign(this, { node, number, asBuffers, keys, keyPrefix, named: new Set(), patterns: new Map() });
    node.lanes.set(number, this);
  }

  command(call, words, manner) {
    const asBuffers = (manner & BUFFERS) !== 0;
    if (words.length > 2 && /^brpop$/i.test(text(words[0]))) return this.wait(call, words.slice(1), asBuffers);
    return this.node.answer(call, () => value(this.keys.do(words), asBuffers));
  }

  /** BRPOP, whose last word is for how many seconds it waits; 0: for ever. */
  wait(call, words, asBuffers) {
    const seconds = Number(text(words.pop()));
    if (!(seconds >= 0)) return this.node.put(FAILURE, call, { code: "ERR", message: "ERR timeout is not a float or out of range" });
    let timer;
    const end = this.keys.wait(words, (taken) => {
      clearTimeout(timer);
      this.node.put(ANSWER, call, value(taken, asBuffers));
    });
    if (seconds === 0) return undefined;
    // The call itself keeps the event loop alive.
    timer = setTimeout(() => end() && this.node.put(ANSWER, call, null), seconds * 1_000).unref();
    return undefined;
  }

  /** A command that fails has its error in its place. */
  transaction(call, commands, manner) {
    const one = (words) => {
      try {
        return value(this.keys.do(words), (manner & BUFFERS) !== 0);
      } catch ({ code, message }) {
        return { code, message };
      }
    };
    this.node.answer(call, () => commands.map(one));
  }

  driver(call, name, words) {
    const ask = (command, key, ...rest) => value(this.keys.do([command, this.keyPrefix + key, ...rest]), false);
    this.node.answer(call, () => CALLS[name](ask, ...words));
  }

  publish(call, channel, payload, isCounted) {
    const count = this.node.publish(text(channel), payload);
    this.node.answer(call, () => (isCounted ? count : null));
  }

  subscribe(call, name, isPattern) {
    if (isPattern) this.patterns.set(text(name), matcher(text(name)));
    else this.named.add(text(name));
    this.node.answer(call, () => true);
  }

  unsubscribe(call, name, isPattern) {
    this.node.answer(call, () => (isPattern ? this.patterns : this.named).delete(text(name)));
  }

  /** Each way in which this hears a channel: by its name, and by each pattern. */
  listening(channel) {
    return [[null, this.named.has(channel)], ...[...this.patterns].map(([name, pattern]) => [name, pattern.test(channel)])];
  }

  /** The channels of this process that match a pattern. */
  channels(call, pattern) {
    const names = new Set([...this.node.lanes.values()].flatMap(({ named }) => [...named]));
    const fits = matcher(text(pattern));
    this.node.answer(call, () => [...names].filter((name) => fits.test(name)));
  }

  request(call, channel, payload, timeoutMs, manner) {
    this.node.request(call, text(channel), payload, timeoutMs, (manner & BUFFERS) !== 0);
  }

  flush(call) {
    this.node.answer(call, () => null);
  }
}

module.exports = { localNode };
