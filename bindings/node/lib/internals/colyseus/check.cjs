// Lists what this package uses of Colyseus beyond its documentation, and checks that it exists.
//
// file               reads or patches                             in order to
// core.cjs           a room's joins, leaves and messages          pause them, and hide a move from the game
//                    its seats, listing, loop and serializer      save and restore them
//                    a client's queue and socket                  keep a player through a reconnection
//                    a server's transport, port and onReady       route sockets; see when it begins to listen
//                    the global WebSocket, if it is missing       let Colyseus reconnect a client
// schema.cjs         ids, change trees and views                  restore a state under its old ids
// patches.cjs        the encoding of patches                      send a returning client the difference
// state-frames.cjs   the results of the encoder                   keep a frame intact while it waits in a socket
// patch-timer.cjs    a room's patch timer, encoder and queues     stop the empty patches of a waiting room
// player-socket.cjs  a player's WebSocket                         wait for the cluster; note a deliberate close
// matchmaker.cjs     invokeMethod, getAvailableRooms              retry joins, and give their errors a status
//                    function names on the stack                  tell Colyseus' own calls from the game's
// joins.cjs          the source of the joins, and their lock      find or create a room in fewer steps
// ipc.cjs            remote calls and their timeout               send them directly; repeat them while a room moves
//
// Public methods are wrapped where their behaviour is: a room's hooks in `hooks.cjs`, its clock in `activity.cjs`, and
// `gracefullyShutdown` in `colyseus/fleet.cjs`.
//
// A Colyseus that lacks what every room needs is refused. What only some features need gets a warning.
//
// Not checked at the start: the names of functions on the stack, which a bundler may change, and the layout of remote
// calls and patches.
"use strict";

const { warn } = require("../../warnings.cjs");
const { missingInSource, missingMembers } = require("../members.cjs");

const ROOM_METHODS = ["__init", "_onJoin", "_onLeave", "_onMessage", "_reserveSeat", "sendFullState", "setMatchmaking"];
const ROOM_FIELDS = [
  "_events",
  "_reservedSeats",
  "_reservedSeatTimeouts",
  "_reconnections",
  "_serializer",
  "_internalState",
  "_lockedExplicitly",
];
/** Fields that rooms and clients get only in play. */
const LATE_FIELDS = [
  "_listing",
  "_simulationInterval",
  "_autoDisposeTimeout",
  "_enqueuedMessages",
  "_numMessagesLastSecond",
  "onleave",
];

/**
 * Returns the names of the members that this Colyseus lacks.
 *
 * @param {any} core the module `@colyseus/core`
 * @param {Array<[any, string[]]>} ofSchema objects of the schema library, and the members that they must have
 */
function missingOfColyseus(core, ofSchema) {
  const room = new core.Room();
  /** @type {Array<[any, string[]]>} */
  const needed = [
    [room, [...ROOM_METHODS, ...ROOM_FIELDS]],
    [room.clock, ["tick", "delayed"]],
    [core.matchMaker, ["handleCreateRoom", "getAllHandlers", "getLocalRoomById", "stats", "onReady"]],
    [core.matchMaker, ["joinById", "remoteRoomCall", "findOneRoomAvailable", "reconnect"]],
    [core.matchMaker.controller, ["invokeMethod", "getCorsHeaders"]],
    [core.Server.prototype, ["gracefullyShutdown"]],
    [core, ["ClientState", "RoomInternalState", "getMessageBytes"]],
    ...ofSchema,
  ];
  return [
    ...missingMembers(...needed),
    ...missingInSource(core.Room, LATE_FIELDS),
    ...missingInSource(core.Server, ["_onTransportReady"]),
    ...missingInSource(core.requestFromIPC, ["ipc_timeout"]),
  ];
}

/** @param {string} owner @param {string[]} missing */
function warnOfMissing(owner, missing) {
  if (missing.length > 0)
    warn("QUORATE_UNTESTED_VERSION", `${owner} lacks ${missing.join(", ")}, so moves and reconnections may fail`);
}

/**
 * Warns if a member is missing that only some features use, or that only some versions have.
 *
 * @param {any} core the module `@colyseus/core`
 * @param {string[]} missingOfSchema
 */
function checkFeatures(core, missingOfSchema) {
  const { Room, Rewind, SchemaSerializer, matchMaker } = core;
  const queues = missingInSource(Room, ["_afterNextPatchQueue", "_flushPendingClientFrames"]);
  warnOfMissing("this Colyseus", [
    ...missingMembers(
      [Room.prototype, ["_reserveMultipleSeats", "checkReconnectionToken"]],
      [SchemaSerializer?.prototype, ["getFullState", "applyPatches"]],
      [core.ClientState, ["RECONNECTING"]],
      [matchMaker.stats, ["local", "persist"]],
    ),
    ...missingInSource(Room, "defineInput" in Room.prototype ? ["_inputController"] : []),
    ...missingInSource(Room, "_flushPendingClientFrames" in Room.prototype ? ["_pendingFrameClients"] : []),
    ...missingInSource(SchemaSerializer, ["hasFilters"]),
    ...missingInSource(Rewind, ["groups"]),
    // Each version has one of the two.
    ...(queues.length === 2 ? queues : []),
    ...missingOfSchema,
  ]);
}

/** Warns if the sockets of a `WebSocketTransport` will lack a member. @param {any} transport */
function checkTransport(transport) {
  // Bun replaces the package `ws`, and is known to differ.
  if (process.versions.bun) return;
  warnOfMissing("this WebSocketTransport", [
    ...missingInSource(transport.constructor, ["pingCount"]),
    ...missingInSource(transport.wss.options?.WebSocket, ["_socket", "_closeFrameReceived"]),
  ]);
}

module.exports = { checkFeatures, checkTransport, missingOfColyseus };
