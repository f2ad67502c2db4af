// Takes the addon's place in the seeded crashes, so that no other thread decides the order or the speed of a play. It is
// a node that is alone, and has only the calls of `src/classes.rs` that a Colyseus server with movable rooms makes.
//
// Invariant: calls take effect in the order in which they are made. Answers and messages come in a later turn, in order.
"use strict";

const { posix } = require("node:path");
const { Claims, LOCAL, refuseDurability } = require("./claims.cjs");
const { Keyspace } = require("./keyspace.cjs");
const { CALLS } = require("./rooms.cjs");

/** The kinds of items, as `src/port.rs` numbers them. */
const [ANSWER, FAILURE, MESSAGE, REQUEST] = [0, 1, 2, 5];
/** The bit of `Manner` that asks for buffers. */
const BUFFERS = 1;
const STATUS = JSON.stringify({ node: { id: LOCAL }, members: [], voters: [] });

/** The calls that concern other processes, a store or a start that takes time. They are answered with null. */
const EMPTY_CALLS = ["awaitSlowUpload", "finishStart", "leave", "listen", "openSign", "ready", "respond"];
/** The same for the methods that have no answer. */
const EMPTY_METHODS = ["acceptHandOvers", "begin", "cancelStart", "needCluster", "noteVisitor", "reportServer"];
const CLAIM_CALLS = ["claim", "useClaim", "owner", "saved", "survey", "vacant"];

/** @typedef {string | Uint8Array} Word */

/** @param {Word} word */
const textOf = (word) => Buffer.from(word).toString();

class NativeNode {
  isInMemory = true;
  hasCopy = true;
  keys = new Keyspace();
  /** @type {Map<number, CallQueue>} */
  queues = new Map();
  /** @type {unknown[]} */
  #items = [];
  #claims = new Claims((listener, ...values) => this.put(REQUEST, listener, values));
  #wake;

  /** @param {string} _options @param {() => void} wake is called when there are items to take */
  constructor(_options, wake) {
    this.#wake = wake;
    for (const name of EMPTY_METHODS) this[name] = () => {};
    for (const name of EMPTY_CALLS) this[name] = (call) => this.put(ANSWER, call, null);
    for (const name of CLAIM_CALLS)
      this[name] = (call, ...words) => this.answer(call, () => this.#claims[name](...words));
  }

  /** @param {number} kind @param {number} receiver @param {unknown} value */
  put(kind, receiver, value) {
    if (this.#items.length === 0) setImmediate(this.#wake);
    this.#items.push(kind, receiver, value);
  }

  take() {
    return this.#items.splice(0);
  }

  /** Answers a call with what `act` returns or throws. @param {number} call @param {() => unknown} act */
  answer(call, act) {
    try {
      this.put(ANSWER, call, act());
    } catch ({ code = "ERR", message }) {
      this.put(FAILURE, call, { code, message });
    }
  }

  /** @param {number} number @param {boolean} asBuffers */
  lane(number, asBuffers) {
    const queue = new CallQueue(this, asBuffers);
    this.queues.set(number, queue);
    return queue;
  }

  /** @param {number} call */
  status(call) {
    this.put(ANSWER, call, STATUS);
  }

  /** @param {number} call */
  durable(call) {
    this.answer(call, refuseDurability);
  }

  needsUpload() {
    return false;
  }

  /** @param {number} listener */
  endRespond(listener) {
    this.#claims.watchers.delete(listener);
  }
}

/** The calls of one handle, and the channels to which it has subscribed. */
class CallQueue {
  /** @type {Set<string>} */
  subscribed = new Set();

  /** @param {NativeNode} node @param {boolean} asBuffers whether it gets messages as buffers */
  constructor(node, asBuffers) {
    this.node = node;
    this.asBuffers = asBuffers;
  }

  // There is no log whose entries the calls of one turn could share.
  beginTurn() {}

  endTurn() {}

  /** @param {number} call @param {Word[]} words @param {number} manner */
  command(call, words, manner) {
    this.node.answer(call, () => this.node.keys.run(words, (manner & BUFFERS) !== 0));
  }

  /** @param {number} call @param {Word[][]} commands @param {number} manner */
  transaction(call, commands, manner) {
    this.node.answer(call, () => commands.map((words) => this.node.keys.run(words, (manner & BUFFERS) !== 0)));
  }

  /** @param {number} call @param {string} name @param {string[]} words */
  driver(call, name, words) {
    this.node.answer(call, () => CALLS[name]((...command) => this.node.keys.run(command), ...words));
  }

  /** @param {number} call @param {Word} channel @param {Word} payload @param {boolean} isCounted */
  publish(call, channel, payload, isCounted) {
    const name = textOf(channel);
    const receivers = [...this.node.queues].filter(([, { subscribed }]) => subscribed.has(name));
    for (const [number, { asBuffers }] of receivers)
      this.node.put(MESSAGE, number, [name, asBuffers ? Buffer.from(payload) : textOf(payload), null]);
    this.node.put(ANSWER, call, isCounted ? receivers.length : null);
  }

  /** @param {number} call @param {Word} channel */
  subscribe(call, channel) {
    this.subscribed.add(textOf(channel));
    this.node.put(ANSWER, call, true);
  }

  /** @param {number} call @param {Word} channel */
  unsubscribe(call, channel) {
    this.node.put(ANSWER, call, this.subscribed.delete(textOf(channel)));
  }

  /** Lists the channels that have subscribers. @param {number} call @param {Word} pattern */
  channels(call, pattern) {
    const names = new Set([...this.node.queues.values()].flatMap(({ subscribed }) => [...subscribed]));
    this.node.answer(call, () => [...names].filter((name) => posix.matchesGlob(name, textOf(pattern))));
  }

  /** @param {number} call */
  flush(call) {
    this.node.put(ANSWER, call, null);
  }
}

module.exports = { NativeNode, deployWarning: () => null, gracePeriodMs: () => null };
