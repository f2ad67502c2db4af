// Speaks the protocol of `quorate/client` on one WebSocket. Until the client shows that it is reliable, frames pass
// unchanged. Inputs carry no numbers: both sides count them.
//
// Invariant: a message gets its number only behind the frame that says where the numbers go on. After a crash, the client
// would otherwise take it for one that it has seen.
"use strict";

const { NOT_RECONNECTED, OPEN } = require("../../internals/colyseus/player-socket.cjs");
const { tickets } = require("../tasks/inbox.cjs");
const { endsForGood } = require("../players/last-messages.cjs");
const { HELLO, JOIN, LEAVE, QUORATE, READY, REPEAT, SAFE, SEEN, STATE, WELCOME } = require("./frames.cjs");
const { decode, encode, isInput, isMessage, isState } = require("./frames.cjs");
const { REPEATS_MAX } = require("./ledger.cjs");

/** The least time between two frames that let a client forget its inputs. */
const SAFE_EVERY_MS = 1_000;
/** How many control frames a client may send besides one for each repeated input and each message. */
const SPARE_CONTROLS = 4;
const BINARY = { binary: true };

/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */

/** Returns whether the game or the player ends a seat with this close code. @param {number} code */
const isFinal = (code) => endsForGood(code) && code !== NOT_RECONNECTED;

class Connection {
  /** Set if the client is reliable. @type {import("./ledger.cjs").Ledger | undefined} */
  ledger;
  page = 0;
  /** Whether the client is still sending the inputs that the room lacks. */
  isRepeating = false;
  /** Whether this is the player's first return since a crash. */
  isAfterCrash = false;
  /** Whether the client has confirmed its join. */
  isConfirmed = false;
  /** Whether this is a new player, who has not got its first state yet. */
  isEntering = false;
  /** Whether the client is a stock one, and has asked to leave. */
  asksToLeave = false;
  /** Set while Colyseus has not been given the client's confirmation. @type {(() => void) | undefined} */
  passConfirmation;
  /** The number of the client's latest input. */
  #received = 0;
  #repeats = 0;
  #controls = 0;
  /** The time of the latest repeated input. It never falls, so that sorting by it keeps a player's inputs in order. */
  #time = 0;
  /** What the client had seen when it first sent its next input. @type {{ time: number, seen: number } | undefined} */
  #cause;
  /** @type {number[] | undefined} */
  #welcome;
  #safeAt = -Infinity;
  #send;
  #sendAtOnce;
  #noteLeave;

  /** @param {import("./delivery.cjs").Delivery} delivery @param {Client} client */
  constructor(delivery, { ref: socket, sessionId }) {
    this.delivery = delivery;
    this.socket = socket;
    this.sessionId = sessionId;
    this.#sendAtOnce = socket.send.bind(socket);
    this.#noteLeave = delivery.output?.wrap(socket, sessionId, (bytes) => delivery.isExempt(this, bytes));
    this.#send = socket.send.bind(socket);
    socket.send = (bytes, ...rest) => this.#put(bytes, ...rest);
    const { close } = socket;
    socket.close = (code, reason) => {
      if (isFinal(Number(code))) this.flush();
      close.call(socket, code, reason);
    };
    // A client object can get another socket while this one still delivers, so the room's own listener cannot count.
    socket.prependListener("message", (/** @type {Buffer} */ bytes) => this.receive(bytes));
  }

  /** Whether the client has sent more control frames than the protocol needs. */
  get isFlooding() {
    return this.#controls > SPARE_CONTROLS + this.#repeats + (this.ledger?.sent ?? 0);
  }

  /** @param {number} kind @param {number[]} fields */
  tell(kind, fields) {
    this.#send(encode(kind, fields), BINARY);
  }

  /** Lets the client forget its inputs up to `handled` and its messages up to `sent`. @param {number} handled @param {number} sent */
  tellSafe(handled, sent) {
    if (!this.isConfirmed || this.socket.readyState !== OPEN || performance.now() - this.#safeAt < SAFE_EVERY_MS)
      return;
    this.#safeAt = performance.now();
    this.#sendAtOnce(encode(SAFE, [handled, sent]), BINARY);
  }

  /** Takes up an automatic reconnection of a reliable client. @param {{ page: number, seen: number }} from */
  resume({ page, seen }) {
    this.page = page;
    this.isRepeating = true;
    this.#welcome = this.delivery.admit(this, seen);
  }

  /** Sends the messages that the player lacks. Call it between the state and Colyseus' own queue. */
  sendMissed() {
    if (this.isConfirmed) return;
    this.isConfirmed = true;
    const ledger = this.delivery.ledgers.get(this.sessionId);
    for (const frame of this.ledger?.unseen ?? []) this.#send(frame, BINARY);
    for (const bytes of ledger?.waiting.splice(0) ?? []) this.#put(bytes, BINARY);
  }

  /** Sends the messages that wait for the client's confirmation, because the room is about to close the connection. */
  flush() {
    if (this.isConfirmed || !(this.ledger || this.passConfirmation)) return;
    if (this.socket.readyState !== OPEN || !this.delivery.isSeated(this)) return;
    this.#sendWelcome();
    this.sendMissed();
    for (const bytes of this.delivery.seats.queueOf(this.sessionId)?.splice(0) ?? []) this.#put(bytes, BINARY);
  }

  #sendWelcome() {
    if (this.#welcome) this.tell(WELCOME, this.#welcome);
    this.#welcome = undefined;
  }

  /** @type {Client["ref"]["send"]} */
  #put(bytes, options, done) {
    const { ledger, delivery } = this;
    if (isMessage(bytes)) delivery.replay.noteMessage();
    // A message with `afterNextPatch` goes past Colyseus' queue for a joining client.
    const queue =
      !this.isConfirmed && isMessage(bytes) && delivery.isAskedFor && delivery.seats.queueOf(this.sessionId);
    if (queue) {
      queue.push(Buffer.from(bytes));
      delivery.hasChanged = true;
      return void (done && setImmediate(done));
    }
    if (ledger?.connection !== this) return this.#send(bytes, options, done);
    if (bytes[0] === JOIN) this.#sendWelcome();
    if (isState(bytes)) return this.#send(encode(STATE, [delivery.replay.stamp()], bytes), options, done);
    if (!isMessage(bytes) || !this.isConfirmed) return this.#send(bytes, options, done);
    delivery.hasChanged = true;
    return this.#send(ledger.number(bytes, delivery.replay.stamp()), options, done);
  }

  /** Sees each frame of the client before the room does. @param {Buffer} bytes */
  receive(bytes) {
    if (bytes[0] === QUORATE) this.#control(decode(bytes));
    if (bytes[0] === LEAVE && !this.ledger && !this.asksToLeave) {
      this.asksToLeave = true;
      this.#noteLeave?.();
    }
    this.passConfirmation?.();
    if (!this.ledger || !isInput(bytes)) return;
    tickets.set(bytes, { page: this.page, number: ++this.#received, ...this.#cause });
    this.#cause = undefined;
  }

  /** @param {number[]} frame */
  #control([kind, number, time, seen]) {
    const { ledger, delivery } = this;
    this.#controls++;
    if (kind === HELLO && !ledger && number > 0 && delivery.isSeated(this)) {
      this.page = number;
      this.tell(WELCOME, delivery.admit(this, 0));
    }
    if (ledger?.connection !== this) return;
    if (kind === SEEN) ledger.confirm(number);
    if ((kind !== REPEAT && kind !== READY) || !this.isRepeating) return;
    if (this.#repeats++ === 0) {
      // The client has given up any earlier input that the room lacks.
      this.#received = number - 1;
      ledger.count(this.page, this.#received);
      delivery.noteCounted(this.sessionId);
    }
    this.isRepeating = kind === REPEAT && this.#repeats <= REPEATS_MAX;
    if (this.isRepeating) this.#cause = { time: (this.#time = Math.max(this.#time, time)), seen };
    else delivery.replay.reportTo(this);
  }
}

exports.Connection = Connection;
exports.isFinal = isFinal;
