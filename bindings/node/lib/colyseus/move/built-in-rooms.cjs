// Lets Colyseus' own `LobbyRoom` and `QueueRoom`, and classes that extend them, move.
"use strict";

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */
/** @typedef {typeof import("@colyseus/core")} Core */

/**
 * Returns the fields of a built-in room class that are not saved. A lobby reloads `rooms` in `onCreate`.
 *
 * @param {Core} core
 * @param {any} Game
 */
const leftOutOfBuiltIn = (core, Game) =>
  Game === core.LobbyRoom || Game.prototype instanceof core.LobbyRoom ? ["rooms"] : [];

/**
 * Returns whether a room class does not hold its output by default. Matchmaking must not wait for the store, and a relay
 * keeps none of the messages that it passes on.
 *
 * @param {Core} core
 * @param {any} Game
 */
const passesOutputOn = (core, Game) =>
  [core.LobbyRoom, core.QueueRoom, core.RelayRoom].some((Base) => Game === Base || Game.prototype instanceof Base);

/** @param {Core} core @param {Room} room */
const matchedClients = (core, room) =>
  room instanceof core.QueueRoom ? room.clients.filter((client) => client.userData?.group?.ready) : [];

/**
 * Returns whether a `QueueRoom` has a complete group of players that it is still sending to their game room.
 *
 * @param {Core} core
 * @param {Room} room
 */
const isMatching = (core, room) => matchedClients(core, room).length > 0;

/**
 * Updates a built-in room after a restore: a queue regroups its players after a crash, and a lobby resends its room
 * list.
 *
 * @param {Core} core
 * @param {Room} room
 * @param {boolean} isPlanned
 */
function catchUp(core, room, isPlanned) {
  // The crash may have come before the group's game room was created, so put its players back in the queue.
  if (!isPlanned) for (const client of matchedClients(core, room)) client.userData.group = undefined;
  if (!(room instanceof core.LobbyRoom)) return;
  for (const client of room.clients)
    client.send("rooms", room["filterItemsForClient"]((room.clientOptions[client.sessionId] ??= {})));
}

module.exports = { catchUp, isMatching, leftOutOfBuiltIn, passesOutputOn };
