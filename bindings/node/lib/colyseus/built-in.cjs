// Lets Colyseus' own `LobbyRoom` and `QueueRoom`, and classes that extend them, move.
"use strict";

/** @typedef {import("./internals.cjs").Room} Room */
/** @typedef {typeof import("@colyseus/core")} Core */

/** A lobby reads the listing anew in `onCreate`. @param {Core} core @param {any} Game */
const leftOutOfBuiltIn = (core, Game) =>
  Game === core.LobbyRoom || Game.prototype instanceof core.LobbyRoom ? ["rooms"] : [];

/** @param {Core} core @param {Room} room */
const matchedClients = (core, room) =>
  room instanceof core.QueueRoom ? room.clients.filter((client) => client.userData?.group?.ready) : [];

/** Returns whether a queue is taking a group to its match. @param {Core} core @param {Room} room */
const isMatching = (core, room) => matchedClients(core, room).length > 0;

/** Makes up for what a restored room has missed. @param {Core} core @param {Room} room @param {boolean} isPlanned */
function catchUp(core, room, isPlanned) {
  // The match of such a group may never have been created.
  if (!isPlanned) for (const client of matchedClients(core, room)) client.userData.group = undefined;
  if (!(room instanceof core.LobbyRoom)) return;
  for (const client of room.clients)
    client.send("rooms", room["filterItemsForClient"]((room.clientOptions[client.sessionId] ??= {})));
}

module.exports = { catchUp, isMatching, leftOutOfBuiltIn };
