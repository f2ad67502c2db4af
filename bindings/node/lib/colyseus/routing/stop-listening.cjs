// Closes the game's port without resetting the connections that wait to be accepted.
"use strict";

const { setImmediate: nextTurn } = require("node:timers/promises");

/** A longer turn of the event loop may have missed a connection that arrived during it. */
const SHORT_TURN_MS = 1;
const DRAIN_MAX_MS = 500;

/**
 * Stops listening once a short turn of the event loop has accepted nothing, or after `maxMs`.
 *
 * Closing a port resets the connections in the kernel's accept queue. A load balancer retries a refused connection, but
 * not one on which it has sent a request. Node.js accepts one connection in each turn, so a busy process has a queue.
 *
 * @param {import("node:net").Server} server
 */
async function stopListening(server, maxMs = DRAIN_MAX_MS) {
  const deadline = performance.now() + maxMs;
  let accepted = 0;
  const count = () => accepted++;
  server.on("connection", count);
  // The rest of the current turn may not poll the port again.
  await nextTurn();
  for (let isQuiet = false; !isQuiet && performance.now() < deadline;) {
    const start = performance.now();
    accepted = 0;
    await nextTurn();
    isQuiet = accepted === 0 && performance.now() - start < SHORT_TURN_MS;
  }
  server.off("connection", count).close();
}

module.exports = { stopListening };
