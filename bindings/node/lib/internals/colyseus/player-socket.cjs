// What quorate does to a player's WebSocket. Waits for the cluster happen here, where they look like network latency,
// and not between steps that Colyseus takes together.
"use strict";

const { EventEmitter } = require("node:events");

/** The WebSocket close code for a connection that ended without a close frame. */
const BROKEN = 1006;
/** The WebSocket close code for a close frame without a code. */
const NO_STATUS = 1005;
/** The Colyseus close code for a player that has asked to leave. */
const CONSENTED = 4000;
/** The Colyseus close code for an error on the server. */
const WITH_ERROR = 4002;
/** The Colyseus close code for a reconnection that has failed. */
const NOT_RECONNECTED = 4003;
/** The Colyseus close code that tells a client to reconnect. */
const MAY_RECONNECT = 4010;
const OPEN = 1;
const CLOSING = 2;
const CLOSED = 3;
const BEFORE_CLOSE = Symbol("beforeClose");
/** How many bytes a player may send before its reconnection is complete. */
const EARLY_BYTES_MAX = 1024 * 1024;
/** The bytes added to each message's size, so that a limit also bounds the number of small messages. */
const OVERHEAD = 100;

/** @typedef {import("./core.cjs").Client} Client */
/** @typedef {Client["ref"]} Socket */

/** A placeholder for the WebSocket of an absent player. */
class NoSocket extends EventEmitter {
  readyState = OPEN;
  /** @type {Socket["closing"]} */
  closing;
  #keep;
  #onClosing;

  /** @param {(bytes: Uint8Array) => void} keep gets what the game sends @param {() => void} onClosing */
  constructor(keep = () => {}, onClosing = () => {}) {
    super();
    this.#keep = keep;
    this.#onClosing = onClosing;
  }

  onleave() {}

  /** @type {Socket["send"]} */
  send(bytes, _options, done) {
    if (this.readyState === OPEN) this.#keep(bytes);
    if (done) setImmediate(done);
  }

  /** @param {[code?: number, reason?: string]} words */
  close(...words) {
    if (this.readyState !== OPEN) return;
    this.readyState = CLOSING;
    this.closing = words;
    this.#onClosing();
  }

  terminate() {
    this.close(MAY_RECONNECT);
  }
}

/**
 * Sets `socket.closing` when the game or the player closes it on purpose.
 *
 * @param {import("./core.cjs").Internals} internals
 * @param {Socket} socket
 */
function watchClose(internals, socket) {
  const { close } = socket;
  socket.close = (code, reason) => {
    socket.emit(BEFORE_CLOSE);
    const isFinal = socket.readyState === OPEN && code !== MAY_RECONNECT;
    if (isFinal) socket.isKicked = !internals.hasPeerClosed(socket);
    close.call(socket, code, reason);
    if (isFinal) socket.closing = [code, reason?.toString()];
  };
}

/**
 * Makes an open socket look as if its close had begun. Returns a function that runs code which sees the real state.
 *
 * @param {Socket} socket
 */
function showAsClosing(socket) {
  let least = CLOSING;
  const get = () => Math.max(least, Reflect.get(Object.getPrototypeOf(socket), "readyState", socket));
  Object.defineProperty(socket, "readyState", { get, configurable: true });
  return (/** @type {() => void} */ code) => {
    least = OPEN;
    try {
      code();
    } finally {
      least = CLOSING;
    }
  };
}

/**
 * After a handler has thrown, `ws` reads no more from that socket, not even the reply to a close frame. The player would
 * learn of a move or of the room's end only 30 s later. So this makes such a close end the connection too.
 *
 * @param {import("./core.cjs").Internals} internals
 * @param {Client} client
 */
function closeWithoutReply(internals, client) {
  const socket = client.ref;
  const stream = internals.socketOf(client);
  const { close } = socket;
  socket.close = (code, reason) => {
    close.call(socket, code, reason);
    if (code === WITH_ERROR || code === MAY_RECONNECT) stream?.end();
  };
}

/**
 * Returns whether the network or a server has ended a connection, as opposed to a leave or a kick.
 *
 * @param {Socket} socket
 * @param {number} code that which Colyseus would give to the game
 */
const isBroken = (socket, code) =>
  socket.readyState !== OPEN && !socket.closing && [BROKEN, MAY_RECONNECT, NOT_RECONNECTED].includes(code);

/**
 * Calls `prepare` when Colyseus confirms a client's join, and delays that frame until it has ended. Later frames wait in
 * Colyseus' own queue for a joining client. A close ends the delay, as does the returned function.
 *
 * @param {import("./core.cjs").Internals} internals
 * @param {Client} client
 * @param {() => Promise<unknown>} prepare
 */
function delayConfirmation(internals, client, prepare) {
  const socket = client.ref;
  const { JOIN_ROOM, ERROR } = internals.core.Protocol;
  const { send } = socket;
  /** @type {Array<Parameters<Socket["send"]>>} */
  const delayed = [];
  const release = () => {
    socket.send = send;
    socket.off(BEFORE_CLOSE, release);
    for (const words of delayed.splice(0)) socket.send(...words);
  };
  socket.send = (bytes, ...rest) => {
    if (delayed.length === 0 && bytes[0] !== JOIN_ROOM) return send.call(socket, bytes, ...rest);
    // Sent right behind the confirmation, a message could arrive before the player's code has a room to listen on.
    const queue = delayed.length > 0 && bytes[0] !== ERROR && internals.queueOf(client);
    if (queue) queue.push(Buffer.from(bytes));
    else if (delayed.push([Buffer.from(bytes), ...rest]) === 1) prepare().then(release, release);
  };
  socket.on(BEFORE_CLOSE, release);
  return release;
}

/**
 * Runs a reconnection, and then delivers the messages that came meanwhile. A stock client sends as soon as its socket is
 * open, but Colyseus listens only after `onReconnect`, which may take a while.
 *
 * @param {Socket} socket
 * @param {() => Promise<void>} reconnect
 */
function keepEarlyMessages(socket, reconnect) {
  /** @type {Buffer[]} */
  const early = [];
  let size = 0;
  const keep = (/** @type {Buffer} */ bytes) => {
    size += bytes.length + OVERHEAD;
    if (size > EARLY_BYTES_MAX) socket.terminate();
    else early.push(Buffer.from(bytes));
  };
  socket.on("message", keep);
  const stop = () => socket.off("message", keep);
  const deliver = () => {
    stop();
    // Emit in separate microtasks, so that an exception in a message handler is an uncaught one.
    for (const bytes of early) queueMicrotask(() => socket.emit("message", bytes));
  };
  const reconnecting = reconnect();
  reconnecting.then(deliver, stop);
  return reconnecting;
}

exports.BROKEN = BROKEN;
exports.CLOSED = CLOSED;
exports.CONSENTED = CONSENTED;
exports.MAY_RECONNECT = MAY_RECONNECT;
exports.NOT_RECONNECTED = NOT_RECONNECTED;
exports.NO_STATUS = NO_STATUS;
exports.NoSocket = NoSocket;
exports.OPEN = OPEN;
exports.OVERHEAD = OVERHEAD;
exports.WITH_ERROR = WITH_ERROR;
exports.closeWithoutReply = closeWithoutReply;
exports.delayConfirmation = delayConfirmation;
exports.isBroken = isBroken;
exports.keepEarlyMessages = keepEarlyMessages;
exports.showAsClosing = showAsClosing;
exports.watchClose = watchClose;
