// The pub/sub side of one Socket.IO server: its subscriptions, and the messages that bypass the recovery log.
//
// Invariant: the messages of one sender are delivered in the order sent, across all channels, and without duplicates.
//
// A payload is the sender's id, a `Kind` letter, and one line per message: its sequence number, a space, its text.
"use strict";

const { randomBytes } = require("node:crypto");
const { backOff } = require("./backoff.cjs");

/** The length of a server's id. */
const UID_LENGTH = 12;
/**
 * The payload types. A `REQUEST` is never batched, because its receivers are counted. A `MIRROR` is a copy of a message
 * in the recovery log, for servers that do not read the log. A `CATCH_UP` has no lines (see `catch-up.cjs`).
 */
const Kind = { PLAIN: "m", REQUEST: "q", RESPONSE: "r", MIRROR: "l", CATCH_UP: "c" };
/** Consecutive messages to one channel are batched into payloads of up to this many characters. */
const BATCH_MAX = 64 * 1024;
/** With this many payloads queued, they are published without waiting for the end of the event loop turn. */
const WAITING_MAX = 256;
/** The last sequence number of each sender is kept for detecting duplicates. Beyond this many, only those of peers are. */
const SENDERS_MAX = 4096;

const newUid = () => randomBytes(UID_LENGTH).toString("base64url").slice(0, UID_LENGTH);

/** @typedef {import("../fleet.cjs").Fleet} Fleet */
/** @typedef {{ channel: string, kind: string, text: string, lastSeq: number, counted?: (count: Promise<number | null>) => void }} Payload */

class Channels {
  /** @param {Fleet} fleet */
  constructor(fleet) {
    /** @type {Fleet} */
    this.fleet = fleet;
    this.handle = fleet.handle;
    /** @type {Map<string, { users: number, since: number, inEffect?: Promise<void> }>} */
    this.held = new Map();
    /** @type {Payload[]} */
    this.waiting = [];
    /** @type {Map<string, number>} */
    this.last = new Map();
    this.pattern = `${fleet.key}:to:*`;
    /** An unused channel that reserves one subscription, so that the wildcard still fits when the limit is reached. */
    this.spare = `${fleet.key}:spare`;
    /**
     * The wildcard subscription to all rooms, set once the subscription limit is reached.
     *
     * @type {Promise<unknown> | undefined}
     */
    this.everything = undefined;
    this.isClosed = false;
    /** The number of payloads that the node has not confirmed yet. */
    this.unconfirmed = 0;
    this.handle.onMessage = /** @type {any} */ (this.receive.bind(this));
    this.hold(this.spare);
  }

  /**
   * Subscribes to a channel, or increments its reference count. Resolves when the subscription is active on all nodes.
   * Never rejects.
   *
   * @param {string} channel
   */
  hold(channel) {
    const held = this.held.get(channel) ?? { users: 0, since: performance.now() };
    held.users += 1;
    if (held.users === 1 && !this.isClosed) {
      this.held.set(channel, held);
      held.inEffect = this.insist(
        () => this.subscribe(channel),
        () => this.held.get(channel) === held,
      );
    }
    return held.inEffect;
  }

  /** @param {string} channel */
  release(channel) {
    const held = this.held.get(channel);
    if (!held || (held.users -= 1) > 0) return;
    this.held.delete(channel);
    this.insist(
      () => this.handle.unsubscribe(channel),
      () => !this.held.has(channel),
    );
  }

  /** @param {string} channel */
  async subscribe(channel) {
    try {
      if (!this.everything) return await this.handle.subscribe(channel);
    } catch (/** @type {any} */ error) {
      if (error.code !== "FULL") throw error;
      if (!this.everything) {
        this.fleet.report("this process has too many rooms, and now receives the broadcasts of all rooms", error);
        const swap = () =>
          Promise.all([this.handle.unsubscribe(this.spare), this.handle.subscribe(this.pattern, true)]);
        this.everything = this.insist(swap, () => !this.isClosed);
      }
    }
    return this.everything;
  }

  /**
   * Repeats a call while the node is not ready or its queue is full.
   *
   * @param {() => Promise<unknown>} call @param {() => boolean} isWanted @returns {Promise<void>}
   */
  async insist(call, isWanted) {
    let failures = 0;
    do {
      try {
        return void (await this.handle.shared.servers.inBackground(call));
      } catch (/** @type {any} */ error) {
        if (error.code !== "TRYAGAIN" || this.fleet.isOver)
          return this.fleet.report("a subscription was not changed", error);
        await backOff(failures++);
      }
    } while (isWanted());
  }

  /**
   * Queues a message, to be published by the end of this event loop turn. `counted` receives a promise of the number of
   * subscriptions that it reached, or of null if a node has not answered.
   *
   * @param {string} channel
   * @param {string} kind
   * @param {string} line
   * @param {Payload["counted"]} [counted]
   */
  send(channel, kind, line, counted) {
    const last = this.waiting.at(-1);
    const lastSeq = parseInt(line, 10);
    if (last?.channel === channel && last.kind === kind && !counted && last.text.length + line.length < BATCH_MAX) {
      last.text += `\n${line}`;
      last.lastSeq = lastSeq;
      return;
    }
    const count = this.waiting.push({ channel, kind, text: this.fleet.uid + kind + line, lastSeq, counted });
    if (count === 1) setImmediate(() => this.flush());
    else if (count === WAITING_MAX) this.flush();
  }

  get isSending() {
    return this.waiting.length + this.unconfirmed > 0;
  }

  flush() {
    for (const { channel, text, lastSeq, counted } of this.waiting.splice(0)) {
      this.fleet.catchUp.keep(channel, text, lastSeq);
      const sent = this.handle.publish(channel, text, counted !== undefined, true);
      this.unconfirmed += 1;
      counted?.(sent);
      sent.then(
        () => (this.unconfirmed -= 1),
        (/** @type {Error} */ error) => {
          this.unconfirmed -= 1;
          if (!counted) this.fleet.report("a message did not reach the other processes", error);
        },
      );
    }
  }

  /** Sends a `CATCH_UP` to one server. Its sender repeats a question that fails. @param {string} uid @param {string} text */
  sendUnnumbered(uid, text) {
    this.handle.publish(this.fleet.inbox(uid), this.fleet.uid + Kind.CATCH_UP + text).catch(() => {});
  }

  /** Returns the sequence number of a payload's first message. @param {string} payload */
  seqOf(payload) {
    return parseInt(payload.slice(UID_LENGTH + 1), 10);
  }

  /** @param {string} _channel @param {string} payload */
  receive(_channel, payload) {
    const { fleet } = this;
    const [uid, kind] = [payload.slice(0, UID_LENGTH), payload[UID_LENGTH]];
    if (uid === fleet.uid) {
      if (kind === Kind.REQUEST) fleet.requests.echoed(this.seqOf(payload));
    } else if (kind === Kind.CATCH_UP) {
      fleet.catchUp.receive(uid, payload.slice(UID_LENGTH + 1));
    } else if (!fleet.catchUp.holds(uid, payload)) {
      this.handlePayload(payload);
    }
  }

  /** Delivers the messages of another server. @param {string} payload */
  handlePayload(payload) {
    const { fleet } = this;
    const kind = payload[UID_LENGTH];
    if (kind === Kind.MIRROR && fleet.log) return;
    const uid = payload.slice(0, UID_LENGTH);
    for (const line of payload.slice(UID_LENGTH + 1).split("\n")) {
      const seq = parseInt(line, 10);
      if (seq <= (this.last.get(uid) ?? 0)) {
        if (kind === Kind.REQUEST) fleet.requests.pass(uid, seq);
        continue;
      }
      const message = fleet.read(line);
      if (!message) return;
      if (this.last.size >= SENDERS_MAX && !this.last.has(uid)) this.forgetFormerSenders();
      this.last.set(uid, seq);
      if (kind === Kind.RESPONSE) fleet.requests.answered(uid, message);
      else fleet.deliverDirect(uid, seq, message);
    }
  }

  forgetFormerSenders() {
    for (const uid of this.last.keys()) if (!this.fleet.peers.has(uid)) this.last.delete(uid);
  }

  /** Unsubscribes from everything, because the node may outlive this server. */
  async close() {
    this.isClosed = true;
    const channels = [...this.held.keys()];
    this.held.clear();
    const end = (/** @type {string} */ name) =>
      this.insist(
        () => this.handle.unsubscribe(name, name === this.pattern),
        () => true,
      );
    await Promise.all([...channels, this.pattern].map(end));
  }
}

exports.Channels = Channels;
exports.Kind = Kind;
exports.UID_LENGTH = UID_LENGTH;
exports.newUid = newUid;
