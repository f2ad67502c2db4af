// The private members of Node.js' sockets, and the patches that isolate a rehearsal.
"use strict";

const { Server, Socket } = require("node:net");

/**
 * Returns the libuv handle of a socket if the addon can take it over: it must be plain TCP, with no pending writes,
 * timeout, encoding or data listeners.
 *
 * @param {import("node:stream").Duplex} socket
 */
function plainHandle(socket) {
  if (process.versions.bun || process.versions.deno || !(socket instanceof Socket)) return undefined;
  if (socket.timeout || socket.writableLength > 0 || socket.readableEncoding) return undefined;
  if (socket.listenerCount("data") + socket.listenerCount("readable") > 0) return undefined;
  const handle = Reflect.get(socket, "_handle");
  return handle?.constructor.name === "TCP" && handle.fd >= 0 && handle.readStop ? handle : undefined;
}

/** Stops Node.js from reading a socket, for good. @param {any} handle the result of `plainHandle` */
function stopReading(handle) {
  // This must stay true, or Node.js would start reading again.
  handle.reading = true;
  handle.readStop();
}

/** Returns the servers and sockets that keep the process alive. @returns {unknown[]} */
const activeHandles = () => /** @type {any} */ (process)._getActiveHandles?.() ?? [];

/** Returns one of this thread's connections to these ports of its own machine, if it has any. @param {unknown[]} ports */
const findConnection = (ports) =>
  activeHandles()
    .filter((handle) => handle instanceof Socket)
    .find(
      (socket) =>
        socket.remotePort && ports.includes(socket.remotePort) && socket.remoteAddress === socket.localAddress,
    );

/**
 * Closes the process' ports and the connections that they have accepted, as its end would. While a leave blocks the
 * event loop, players would otherwise send inputs and requests that are never read.
 */
function closePorts() {
  const handles = activeHandles();
  // The ports close first, so that a player who reconnects at once is refused. A Unix socket stays, because closing it
  // removes its path, which a successor may have taken.
  for (const handle of handles) if (handle instanceof Server && typeof handle.address() === "object") handle.close();
  for (const handle of handles) if (handle instanceof Socket && Reflect.get(handle, "server")) handle.destroy();
}

/** Drops what the game writes to its connections, and lets no new one open. */
function cutOffNetwork() {
  const prototype = /** @type {any} */ (Socket.prototype);
  const own = new Set([process.stdout, process.stderr]);
  for (const name of ["_write", "_writev"]) {
    const write = prototype[name];
    prototype[name] = function (/** @type {any[]} */ ...words) {
      if (own.has(this)) write.apply(this, words);
    };
  }
  prototype.connect = function () {
    return this;
  };
}

/** Makes every server of this process listen on a free port of the loopback address. */
function listenOnlyOnLoopback() {
  const { listen } = Server.prototype;
  Server.prototype.listen = function (/** @type {any[]} */ ...words) {
    const callbacks = words.filter((word) => typeof word === "function");
    return Reflect.apply(listen, this, [0, "127.0.0.1", ...callbacks]);
  };
}

module.exports = { closePorts, cutOffNetwork, findConnection, listenOnlyOnLoopback, plainHandle, stopReading };
