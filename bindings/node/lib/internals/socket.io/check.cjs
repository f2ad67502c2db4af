// Lists what this package uses of Socket.IO beyond its documentation, and checks that it exists.
//
// file              reads or patches                      in order to
// server.cjs        a server's _opts and _nsps            read the options of recovery; reopen its adapters
//                   its bind                              see each engine
//                   a request's _query                    tell a new client from a poll
//                   a namespace's _createSocket           recover a client without an offset
//                   its run                               admit a socket after all middlewares
//                   its _preConnectSockets, if any        free a socket whose id has changed
//                   a socket's _onclose                   end a session that has gone on elsewhere
//                   emit of the broadcast operators       fail a broadcast before its timeout
// hold-packets.cjs  a connection's write, close, flush    delay packets until a join is in effect
//                   its transport's writable              release them in one response to a poll
//
// `socket.io/router.cjs` wraps an engine's public `generateId`, `handleRequest` and `handleUpgrade`.
//
// The classes of sockets are found among the loaded modules. A bundle hides those, so there the first socket is checked.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { warn } = require("../../warnings.cjs");
const { missingInSource, missingMembers } = require("../members.cjs");

const MAIN_FILE = /socket\.io[\\/]dist[\\/]index\.js$/;
const ENGINE_FILE = /engine\.io\.js$/;

/** The servers whose sockets have been checked. @type {WeakSet<object>} */
const checked = new WeakSet();

/** @param {string[]} missing */
const complaintOf = (missing) => `quorate is made for Socket.IO 4.6 to 4.8, and this one lacks ${missing.join(", ")}`;

/** @param {Array<[unknown, string[]]>} needed */
function requireMembers(...needed) {
  const missing = missingMembers(...needed);
  if (missing.length > 0) throw new QuorateError("CONFIG", complaintOf(missing));
}

/** Throws if a namespace or its server lacks a member, and warns if its sockets will. @param {any} nsp */
function checkNamespace(nsp) {
  const { server } = nsp;
  requireMembers([server, ["_opts", "_nsps", "bind"]], [nsp, ["_createSocket", "run"]]);
  if (nsp.name !== "/") return;
  const main = Object.values(require.cache ?? {}).find(
    (loaded) => loaded && MAIN_FILE.test(loaded.filename) && nsp.constructor === loaded.exports.Namespace,
  );
  const Socket = main?.exports.Socket;
  const Connection = main?.children?.find(({ filename }) => ENGINE_FILE.test(filename))?.exports.Socket;
  if (Socket && Connection) checkOnce(server, Socket.prototype, Connection.prototype);
}

/** Throws if an engine lacks a member that forwarding needs. @param {unknown} engine */
function checkEngine(engine) {
  requireMembers([engine, ["generateId", "handleRequest", "handleUpgrade", "use", "clients"]]);
}

/** Warns if a socket lacks a member, unless its class was checked at the start. @param {any} socket */
function checkSocket(socket) {
  checkOnce(socket.nsp.server, socket, socket.conn);
}

/** @param {object} server @param {object} socket a socket or its prototype @param {object} connection likewise */
function checkOnce(server, socket, connection) {
  if (checked.has(server)) return;
  checked.add(server);
  const missing = [
    ...missingMembers([socket, ["_onclose"]], [connection, ["write", "close", "flush"]]),
    ...missingInSource(socket.constructor, ["_query"]),
    ...missingInSource(connection.constructor, ["transport", "writable"]),
  ];
  if (missing.length > 0) warn("QUORATE_UNTESTED_VERSION", complaintOf(missing));
}

module.exports = { checkEngine, checkNamespace, checkSocket };
