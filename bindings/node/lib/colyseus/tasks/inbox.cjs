// Buffers the messages that reach a room while it is paused. They are handled in order when it resumes, here or in its
// next process. A *gate* can make the messages of players wait in a running room too.
// Invariant: no message is lost silently to a full buffer. A player that exceeds `BYTES_MAX` is disconnected, and
// exceeding `EVENTS_MAX` causes a warning.
"use strict";

const { OVERHEAD, closeWithoutReply } = require("../../internals/colyseus/player-socket.cjs");
const { outside } = require("./scopes.cjs");
const { sleep } = require("../wait.cjs");
const { warnOnce } = require("../../warnings.cjs");

/** The maximum number of buffered bytes per player. */
const BYTES_MAX = 1024 * 1024;
const EVENTS_MAX = 100_000;
const CODE_MASK = 31;
/** How often a closed gate is asked again. */
const GATE_MS = 5;
/** A frame that Colyseus counts towards `maxMessagesPerSecond`, and then ignores. */
const BLANK = Buffer.of(7);

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */
/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */
/** @typedef {import("./tasks.cjs").Task} Task */
/**
 * Identifies an input of a reliable client. A repeated one also has the room's time and the number of the last message
 * that the player had got when it first sent it.
 *
 * @typedef {{ page: number, number: number, time?: number, seen?: number }} Ticket
 */
/**
 * @typedef {object} Gate
 * @property {(client: Client, ticket?: Ticket) => boolean} mustWait
 * @property {(bytes: Buffer, ticket?: Ticket) => void} noteFrame is called just before the room gets a frame
 * @property {(client: Client, ticket: Ticket, handle: () => void) => void} pass calls `handle` unless the input is known
 */
/** @typedef {{ client?: Client, bytes?: Buffer, ticket?: Ticket, task?: Task, words?: any[], run?: () => void }} Held */
/**
 * What the previous owner received after its last save.
 *
 * @typedef {object} Tail
 * @property {Array<[string, Buffer, Ticket?]>} messages those of clients, each with its session id
 * @property {Array<[string, string]>} published
 * @property {Array<[string, number]>} leaves the session id and close code of each player that has left
 * @property {Record<string, import("../state/client-copies.cjs").Receipt>} [receipts]
 */

/** The ticket of each frame that has one. @type {WeakMap<Buffer, Ticket>} */
const tickets = new WeakMap();

class Inbox {
  /** @type {Gate | undefined} */
  gate;
  /** Whether messages wait for the gate. */
  #isWaiting = false;
  /** @type {Held[]} */
  #held = [];
  /** @type {Map<unknown, number>} */
  #sizes = new Map();
  /** @type {(client: Client, bytes: Buffer) => void} */
  #handle = () => {};

  /** @param {import("./activity.cjs").Activity} activity */
  constructor(activity) {
    this.activity = activity;
  }

  /** @param {Room} room */
  watch(room) {
    const { activity } = this;
    const { JOIN_ROOM, PING } = activity.internals.core.Protocol;
    this.#handle = activity.internals.divertMessages(room, (client, bytes) => {
      const ticket = tickets.get(bytes);
      if (!this.isHolding && this.gate?.mustWait(client, ticket)) this.#awaitGate();
      if (!this.isHolding || bytes[0] === JOIN_ROOM || bytes[0] === PING) {
        let hasThrown = true;
        try {
          activity.guard(() => this.#pass(client, bytes, ticket));
          return void (hasThrown = false);
        } finally {
          if (hasThrown) closeWithoutReply(activity.internals, client);
        }
      }
      // `release` lifts the rate limit, and a player can close the gate at will with a slow handler. So count it now.
      if (!activity.isPaused && ticket?.time === undefined) activity.guard(() => this.#handle(client, BLANK));
      if (this.#addSize(client, bytes.length + OVERHEAD) > BYTES_MAX) client.ref.terminate();
      else this.#held.push({ client, bytes: Buffer.from(bytes), ticket });
    });
  }

  /** Whether a player's message would have to wait. */
  get isHolding() {
    return this.activity.isPaused || this.#isWaiting;
  }

  /** @param {Client} client @param {Buffer} bytes @param {Ticket} [ticket] */
  #pass(client, bytes, ticket) {
    this.gate?.noteFrame(bytes, ticket);
    if (ticket && this.gate) this.gate.pass(client, ticket, () => this.#handle(client, bytes));
    else this.#handle(client, bytes);
  }

  /** Returns the new size of a player's buffered messages. @param {Client} client @param {number} bytes */
  #addSize({ sessionId }, bytes) {
    const size = (this.#sizes.get(sessionId) ?? 0) + bytes;
    this.#sizes.set(sessionId, size);
    return size;
  }

  #awaitGate() {
    this.#isWaiting = true;
    outside(() => sleep(GATE_MS).then(() => this.#isWaiting && !this.activity.isPaused && this.release()));
  }

  /** Returns the stock clients whose request to leave is buffered. */
  leavers() {
    const { LEAVE_ROOM } = this.activity.internals.core.Protocol;
    return this.#held.flatMap(({ client, bytes, ticket }) =>
      client && !ticket && bytes?.[0] === LEAVE_ROOM ? [client] : [],
    );
  }

  tickets() {
    return this.#held.map(({ ticket }) => ticket);
  }

  /** @param {(ticket?: Ticket) => number} rankOf */
  sort(rankOf) {
    this.#held.sort((a, b) => rankOf(a.ticket) - rankOf(b.ticket));
  }

  /** @param {Task} task @param {any[]} words */
  holdEvent(task, words) {
    if (this.#held.length < EVENTS_MAX) this.#held.push({ task, words });
    else
      warnOnce(
        "QUORATE_ROOM_INBOX_FULL",
        `a room '${this.activity.room.roomName}' got more than ${EVENTS_MAX} messages while it moved, and has lost the rest`,
      );
  }

  /**
   * Queues `run` behind the buffered messages.
   *
   * @param {() => void} run
   */
  holdCall(run) {
    this.#held.push({ run });
  }

  /** Drops the buffered messages. In a planned move, the previous owner has received them too. */
  clear() {
    this.#held = [];
  }

  release() {
    const { activity } = this;
    const { room } = activity;
    const limit = room.maxMessagesPerSecond;
    // Lift the rate limit. These messages built up during the pause, and must not count as a burst.
    room.maxMessagesPerSecond = Infinity;
    this.#isWaiting = false;
    const held = this.#held.splice(0);
    for (const [at, { client, bytes, ticket, task, words = [], run }] of held.entries()) {
      if (client && this.gate?.mustWait(client, ticket)) {
        this.#held = held.slice(at).concat(this.#held);
        this.#awaitGate();
        break;
      }
      if (client && bytes) this.#addSize(client, -bytes.length - OVERHEAD);
      try {
        if (client && bytes) this.#pass(client, bytes, ticket);
        else if (task?.isActive) task.call(words);
        else run?.();
      } catch (error) {
        activity.raise(error);
      }
      if (client) activity.internals.forgetRate(client);
    }
    if (!this.#isWaiting) this.#sizes.clear();
    if (room.maxMessagesPerSecond === Infinity) room.maxMessagesPerSecond = limit;
  }

  /**
   * Returns the buffered pub/sub messages. A message that several subscriptions have received is listed once.
   *
   * @returns {Tail["published"]}
   */
  #published() {
    const first = new Map();
    return this.#held.flatMap(({ task, words }) => {
      if (task?.type !== "subscription" || !task.isActive) return [];
      const [topic] = task.settings;
      if (!first.has(topic)) first.set(topic, task);
      return first.get(topic) === task ? [/** @type {[string, string]} */ ([topic, JSON.stringify(words?.[0])])] : [];
    });
  }

  /**
   * Returns the buffered messages to pass to the next owner. Requests and inputs are omitted, because a stock client
   * abandons them when its connection closes.
   *
   * @returns {Pick<Tail, "messages" | "published">}
   */
  tail() {
    const { ROOM_DATA, ROOM_DATA_BYTES, LEAVE_ROOM } = this.activity.internals.core.Protocol;
    const sent = this.#held.filter(
      ({ bytes, ticket }) =>
        ticket || (bytes && [ROOM_DATA, ROOM_DATA_BYTES, LEAVE_ROOM].includes(bytes[0] & CODE_MASK)),
    );
    return {
      messages: sent.map(({ client, bytes, ticket }) => [
        /** @type {Client} */ (client).sessionId,
        /** @type {Buffer} */ (bytes),
        ticket,
      ]),
      published: this.#published(),
    };
  }

  /**
   * Inserts the messages from the previous owner before those buffered here.
   *
   * @param {Tail} tail
   */
  prepend({ messages, published }) {
    const { activity } = this;
    // Both processes were subscribed for a moment, so skip the published messages that this one received too.
    const twice = new Map();
    for (const message of this.#published()) twice.set(String(message), (twice.get(String(message)) ?? 0) + 1);
    const missed = [...published]
      .reverse()
      .filter((message) => twice.set(String(message), (twice.get(String(message)) ?? 0) - 1).get(String(message)) < 0)
      .reverse();
    const subscriptions = activity.active().filter(({ type }) => type === "subscription");
    const events = missed.flatMap(([topic, json]) =>
      subscriptions
        .filter(({ settings }) => settings[0] === topic)
        .map((task) => ({ task, words: [JSON.parse(json)] })),
    );
    const sent = messages
      .map(([sessionId, bytes, ticket]) => ({ client: activity.room.clients.getById(sessionId), bytes, ticket }))
      .filter(({ client }) => client);
    this.#held = [...events, ...sent, ...this.#held];
    if (!activity.isPaused) this.release();
  }
}

exports.Inbox = Inbox;
exports.tickets = tickets;
