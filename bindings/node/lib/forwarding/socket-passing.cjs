// Passes a player's socket to the owner of its room or session, if that runs on the same Linux machine and in the same network namespace.
// The player's bytes then go through one process only. This happens on the stream of `requests.cjs`, after the head:
//
//   forwarder to owner   the head, with an *offer*: the forwarder's host name and network namespace
//   owner to forwarder   a frame with the name of an inbox, and a ticket; its first byte is 0, unlike that of a response
//   forwarder to owner   one byte: 1 if the socket is in the inbox, and 0 if its bytes follow on the stream
//
// The forwarder keeps an idle copy of the socket, and the stream. So it can still disconnect the player from an owner that
// stays frozen, and hold the socket open after the owner's death. Its own end does not affect the player.
//
// The socket travels over a Unix socket with an abstract name (`src/passing.rs`). Such a name reaches only the same
// network namespace, so no player's socket depends on the network of another container. The price of passing is an idle
// descriptor and an idle byte stream for each player, and a join fails if the owner dies between getting the socket and
// answering.
//
// Invariant: at most one process reads and writes a socket. The forwarder stops before it sends it, and never resumes.
"use strict";

const { randomBytes } = require("node:crypto");
const { readFileSync, readlinkSync } = require("node:fs");
const { Socket } = require("node:net");
const { setTimeout: sleep } = require("node:timers/promises");
const { plainHandle, stopReading } = require("../internals/node/sockets.cjs");
const { frame, read, readFrame } = require("./frames.cjs");
const { isStalled, readSign } = require("../client/life-sign.cjs");
const native = require("../native.cjs");
const { keep } = require("../client/stream.cjs");

const SECRET_BYTES = 16;
const REQUEST_MAX = 256;
const POLL_MS = 500;

/** @typedef {import("node:stream").Duplex} Duplex */
/** @typedef {import("../client/life-sign.cjs").Sign} Sign */

/** @type {string | null | undefined} */
let namespace;

/** Returns an id of this process' network namespace, or null if it cannot pass sockets. */
function ownNamespace() {
  if (namespace !== undefined) return namespace;
  if (!native.sendSocket || process.versions.bun || process.versions.deno) return (namespace = null);
  try {
    const boot = readFileSync("/proc/sys/kernel/random/boot_id", "latin1").trim();
    return (namespace = `${boot} ${readlinkSync("/proc/self/ns/net")}`);
  } catch {
    return (namespace = null);
  }
}

/**
 * Returns the id that two processes must share to pass a socket, or undefined if this one cannot. The host name tells the
 * imitated machines of a test fleet apart.
 *
 * @param {{ status: () => Promise<import("../client/status.js").Status> }} own this process' node
 */
async function machineIdOf(own) {
  if (!ownNamespace()) return undefined;
  const { node, members } = await own.status();
  return `${members.find(({ id }) => id === node.id)?.host ?? node.id} ${ownNamespace()}`;
}

/** Returns the handle of a socket of which this process has read nothing but the request. @param {Duplex} socket */
const unreadHandle = (socket) => (socket.readableLength === 0 ? plainHandle(socket) : undefined);

/** Returns whether a socket can be passed. @param {Duplex} socket @param {Buffer} head */
const canPass = (socket, head) => head.length === 0 && unreadHandle(socket) !== undefined;

/** Returns whether the owner's first bytes ask for the socket. @param {Buffer} first */
const asksForSocket = (first) => first[0] === 0;

/**
 * Answers the owner's request for a socket. Returns whether the owner has it now.
 *
 * @param {Duplex} stream
 * @param {Duplex} socket
 */
async function passSocket(stream, socket) {
  const [name, ticket = ""] = String(await readFrame(stream, REQUEST_MAX)).split(" ");
  const handle = ticket && !stream.destroyed && unreadHandle(socket);
  const isPassed = Boolean(handle && native.sendSocket(name, ticket, handle.fd));
  if (isPassed) stopReading(handle);
  stream.write(Buffer.of(Number(isPassed)));
  return isPassed;
}

/**
 * Closes the forwarder's copy of a passed socket when the stream ends. If the stream breaks because the owner is dead or
 * frozen, this also disconnects the player, but not before `openUntil`.
 *
 * @param {Duplex} stream
 * @param {Duplex} socket
 * @param {Sign | undefined} sign that of the owner
 * @param {number} openUntil a `performance.now()` time
 */
function watchOwner(stream, socket, sign, openUntil) {
  keep(stream, sign);
  stream.on("end", () => stream.destroy()).resume();
  stream.once("close", async () => {
    if (stream.readableEnded) return void socket.destroy();
    // The sign's cached answer may be from just before the owner's death, so even "running" must not end this wait.
    await sleep(Math.max(0, openUntil - performance.now()), undefined, { ref: false });
    let state = await readSign(sign);
    while (isStalled(state)) state = await sleep(POLL_MS, undefined, { ref: false }).then(() => readSign(sign));
    // Closing a copy has no effect on the connection, unless it is the last. Ending it has.
    if (state === "running") socket.destroy();
    else /** @type {Socket} */ (socket).destroySoon();
  });
}

/**
 * Asks the forwarder for the player's socket. Returns undefined if the player's bytes come on the stream instead, or if
 * the stream has ended.
 *
 * @param {Duplex} stream
 * @param {Sign | undefined} sign that of the forwarder
 */
async function takeSocket(stream, sign) {
  const [name, ticket] = ["quorate-", ""].map((prefix) => prefix + randomBytes(SECRET_BYTES).toString("hex"));
  const inbox = native.openSocketInbox(name);
  if (!inbox) return undefined;
  stream.write(frame(Buffer.from(`${name} ${ticket}`)));
  const answer = await read(stream, 1);
  const fd = inbox.finish(ticket);
  if (fd === null) {
    // Another thread may have used up the descriptors.
    if (answer?.[0] !== 0) stream.destroy();
    return undefined;
  }
  const socket = new Socket({ fd, readable: true, writable: true, allowHalfOpen: true });
  keep(stream, sign);
  socket.on("error", () => socket.destroy()).once("close", () => stream.destroy());
  stream.on("end", () => stream.destroy()).resume();
  return socket;
}

module.exports = { asksForSocket, canPass, machineIdOf, passSocket, takeSocket, watchOwner };
