// Forwards a player's request to another process, and makes it look like a direct one there. Colyseus and Socket.IO share this.
//
//   forwarder to owner   length of the head (4 bytes), the head as JSON, then the player's bytes
//   owner to forwarder   the bytes for the player; an end before the first one means "not here"
//
// On one machine, the two processes may instead agree to pass the socket itself; see `socket-passing.cjs`.
"use strict";

const { IncomingMessage } = require("node:http");
const { frame, read, readFrame } = require("./frames.cjs");
const { asksForSocket, canPass, passSocket, watchOwner } = require("./socket-passing.cjs");
const { join, keep } = require("../client/stream.cjs");

/** @typedef {import("node:stream").Duplex} Duplex */

/**
 * Maximum size of a serialized request head, in bytes. Far above the 16 KiB of headers that Node.js accepts by default.
 */
const HEAD_MAX = 1024 * 1024;
const OF_REQUEST = ["method", "url", "headers", "rawHeaders", "httpVersion", "httpVersionMajor", "httpVersionMinor"];
const OF_SOCKET = [
  "remoteAddress",
  "remotePort",
  "remoteFamily",
  "localAddress",
  "localPort",
  "localFamily",
  "encrypted",
  "authorized",
  "servername",
  "alpnProtocol",
  "bytesRead",
];
/** Socket methods that do nothing on a forwarded stream, because the real TCP socket is in the forwarding process. */
const TUNING = ["setTimeout", "setNoDelay", "setKeepAlive", "ref", "unref"];

/** @param {any} object @param {string[]} names */
const pick = (object, names) =>
  Object.fromEntries(names.filter((name) => object?.[name] !== undefined).map((name) => [name, object[name]]));

/** @param {IncomingMessage} request @param {string} [offer] */
const describeRequest = (request, offer) =>
  Buffer.from(JSON.stringify([pick(request, OF_REQUEST), pick(request.socket, OF_SOCKET), offer]));

/** Adds the methods of a TCP socket to a byte stream. @param {any} stream */
function disguise(stream) {
  const { push, write } = stream;
  return Object.assign(
    stream,
    { bytesRead: 0, bytesWritten: 0, connecting: false, pending: false },
    Object.fromEntries(TUNING.map((name) => [name, () => stream])),
    {
      address: () => ({ address: stream.localAddress, family: stream.localFamily, port: stream.localPort }),
      destroySoon: () => stream.end(() => stream.destroy()),
      resetAndDestroy: () => stream.destroy(),
      push(/** @type {Buffer | null} */ bytes) {
        stream.bytesRead += bytes?.length ?? 0;
        return push.call(stream, bytes);
      },
      write(/** @type {any[]} */ ...words) {
        stream.bytesWritten += Buffer.byteLength(words[0]);
        return write.apply(stream, words);
      },
    },
  );
}

/**
 * Copies the request line, headers and addresses that `describeRequest` serialized onto `request` and its socket.
 *
 * @param {Buffer} description
 * @param {IncomingMessage} request
 */
function restoreRequest(description, request) {
  const [fields, address] = JSON.parse(description.toString());
  // Overwrite every field, because a pooled stream may still have the values from another player's request.
  for (const name of OF_SOCKET)
    Reflect.set(request.socket, name, address?.[name] ?? (name === "bytesRead" ? 0 : undefined));
  Object.assign(request, pick(fields, OF_REQUEST));
  const headersDistinct = Object.create(null);
  for (let at = 0; at < request.rawHeaders.length; at += 2)
    (headersDistinct[request.rawHeaders[at].toLowerCase()] ??= []).push(request.rawHeaders[at + 1]);
  return Object.assign(request, { headersDistinct });
}

/** @type {WeakSet<Duplex>} */
const marked = new WeakSet();

/**
 * Marks the socket of an upgrade as taken. Engine.IO ends the socket of any other server's upgrade if this process has
 * written nothing to it within a second, which is true of one that waits or was passed on.
 *
 * @param {Duplex} socket
 */
function markAsTaken(socket) {
  const get = () => Math.max(1, Reflect.get(Object.getPrototypeOf(socket), "bytesWritten", socket) ?? 0);
  Object.defineProperty(socket, "bytesWritten", { get, configurable: true });
  marked.add(socket);
  // A WebSocket server clears the HTTP server's timeout too. The addon could not take a socket that has one.
  /** @type {import("node:net").Socket} */ (socket).setTimeout?.(0);
}

/** Undoes `markAsTaken` for a socket that this process serves after all. @param {Duplex} socket */
function unmark(socket) {
  if (marked.delete(socket)) Reflect.deleteProperty(socket, "bytesWritten");
}

/**
 * Sends an HTTP upgrade request over `stream`, then pipes the player's socket and the stream together, or passes the
 * socket. Returns false if either closes before that, which is how the other process declines the request.
 *
 * @param {Duplex} stream
 * @param {IncomingMessage} request
 * @param {Duplex} socket
 * @param {Buffer} head
 * @param {object} [options]
 * @param {import("../client/life-sign.cjs").Sign} [options.sign] that of the other process, to wait for it if it is stopped
 * @param {number} [options.openUntil] if the stream breaks, the socket stays open until this `performance.now()` time
 * @param {string} [options.machineId] if given, the socket itself is offered to a process with the same id
 * @returns {Promise<"piped" | "passed" | false>}
 */
async function forwardUpgrade(stream, request, socket, head, { sign, openUntil = 0, machineId } = {}) {
  const offer = canPass(socket, head) ? machineId : undefined;
  stream.on("error", () => {}).write(Buffer.concat([frame(describeRequest(request, offer)), head]));
  const close = () => stream.destroy();
  socket.once("close", close);
  let first = await read(stream);
  if (offer && first && asksForSocket(first)) {
    stream.unshift(first);
    if (await passSocket(stream, socket)) {
      watchOwner(stream, socket, sign, openUntil);
      return "passed";
    }
    first = await read(stream);
  }
  if (!first || socket.destroyed || stream.destroyed) {
    socket.off("close", close);
    stream.destroy();
    return false;
  }
  /** @type {import("node:net").Socket} */ (socket).setNoDelay?.(true);
  socket.write(first);
  keep(stream, sign);
  stream.on("close", () => {
    const leftMs = openUntil - performance.now();
    if (stream.readableEnded) /** @type {import("node:net").Socket} */ (socket).destroySoon();
    else if (leftMs > 0) setTimeout(() => socket.destroy(), leftMs).unref();
    else socket.destroy();
  });
  // The other process never half-closes, so destroy the stream when it ends. Otherwise a player that keeps its socket
  // open would keep the stream open too.
  stream.on("end", close);
  if (!join(stream, socket)) socket.pipe(stream).pipe(socket);
  return "piped";
}

/**
 * Returns the request that `forwardUpgrade` sends, with the stream as its socket, and the machine id of its offer.
 *
 * @param {Duplex} stream
 */
async function receiveUpgrade(stream) {
  const description = await readFrame(stream, HEAD_MAX);
  if (!description) return undefined;
  const empty = Object.assign(new IncomingMessage(disguise(stream)), { complete: true, upgrade: true });
  const request = restoreRequest(description, empty);
  return { request, offer: /** @type {unknown} */ (JSON.parse(description.toString())[2]) };
}

/**
 * Makes a request from `receiveUpgrade` use a passed socket.
 *
 * @param {IncomingMessage} request
 * @param {import("node:net").Socket} socket
 */
function replaceSocket(request, socket) {
  // The forwarder may have changed the addresses, as a parser of the PROXY protocol does.
  for (const [name, value] of Object.entries(pick(request.socket, OF_SOCKET)))
    if (name !== "bytesRead") Object.defineProperty(socket, name, { value, configurable: true, writable: true });
  Object.assign(request, { socket, client: socket });
}

module.exports = {
  HEAD_MAX,
  describeRequest,
  disguise,
  forwardUpgrade,
  markAsTaken,
  receiveUpgrade,
  replaceSocket,
  restoreRequest,
  unmark,
};
