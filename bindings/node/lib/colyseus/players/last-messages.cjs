// Gives a player who was absent when its room ended the room's last messages, such as the result, and its close code.
// They wait in the cluster, because the player may return through any process. Those of a reliable client wait there
// whenever the room closes its connection, and so do those of any absent player who is closed with the code 4000.
"use strict";

const { digestOf } = require("../../graph/reflect/source.cjs");
const { MAY_RECONNECT, OVERHEAD, WITH_ERROR } = require("../../internals/colyseus/player-socket.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

/** A reliable client gives up after about this long. */
const KEEP_MS = 300_000;
/** Earlier messages than fit into this are left out. */
const BYTES_MAX = 64 * 1024;
/** Stands for the token of any player. */
const ANYONE = "*";

/** @typedef {import("../../../index.js").Node} Node */

/** @param {string} roomId @param {string} token */
const keyOf = (roomId, token) => `colyseus:farewell:${digestOf(`${roomId} ${token}`)}`;

/** Returns whether a close frame can have this code, and a client does not reconnect after it. @param {number} code */
const endsForGood = (code) => code === 1000 || (code >= 3000 && code < 5000 && code !== MAY_RECONNECT);

/** @param {Node} node @param {string} roomId @param {string} token @param {Uint8Array[]} frames @param {number} code */
function storeLastMessages(node, roomId, token, frames, code) {
  let size = 0;
  const last = [...frames].reverse().filter(({ length }) => (size += length + OVERHEAD) <= BYTES_MAX);
  const messages = last.reverse().map((bytes) => Buffer.from(bytes).toString("base64"));
  node
    .set(keyOf(roomId, token), JSON.stringify({ code, messages }), { ttlMs: KEEP_MS })
    .catch((error) =>
      warnOnce(
        "QUORATE_LAST_MESSAGES_LOST",
        `an absent player will not get the last messages of its room: ${messageOf(error)}`,
      ),
    );
}

/** Tells each player who returns to a room that it is set aside. @param {Node} node @param {string} roomId */
function tellOfSetAside(node, roomId) {
  const farewell = { code: WITH_ERROR, reason: "the room was set aside after a fault", messages: [] };
  return node.set(keyOf(roomId, ANYONE), JSON.stringify(farewell), { ttlMs: KEEP_MS });
}

/**
 * Answers the automatic reconnection to a room or a seat that is gone. Returns false if nothing waits for this player.
 *
 * @param {Node} node
 * @param {import("../routing/router.cjs").ConnectParams} params
 * @param {(accepted: (socket: import("../../internals/colyseus/core.cjs").Socket & NodeJS.EventEmitter) => void) => void} upgrade
 */
async function sendLastMessages(node, { roomId, token }, upgrade) {
  const text = token && ((await node.get(keyOf(roomId, token))) ?? (await node.get(keyOf(roomId, ANYONE))));
  if (!text) return false;
  const { code, reason, messages } = JSON.parse(text);
  upgrade((socket) => {
    socket.on("error", () => {});
    for (const message of messages) socket.send(Buffer.from(message, "base64"));
    socket.close(code, reason);
  });
  return true;
}

module.exports = { sendLastMessages, endsForGood, storeLastMessages, tellOfSetAside };
