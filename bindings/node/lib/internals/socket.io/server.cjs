// The private members and the patches of a Socket.IO server. `check.cjs` says why each is needed.
"use strict";

const { intercept } = require("../intercept.cjs");

/** Returns a server's options, with their defaults. @param {any} server */
const optionsOf = (server) => server._opts;

/** @param {any} server @returns {Iterable<any>} */
const namespacesOf = (server) => server._nsps.values();

/** Returns the query that Engine.IO has parsed. @param {any} request @returns {Record<string, string | undefined>} */
const queryOf = (request) => request._query ?? {};

/** Disconnects a socket as if its connection had broken. @param {any} socket */
const closeAsBroken = (socket) => socket._onclose("transport close");

/** Calls `take` with each later engine of a server, before the server uses it. @param {any} server @param {(engine: any) => void} take */
function beforeBind(server, take) {
  intercept(server, "bind", ([engine], bind) => {
    take(engine);
    return bind(engine);
  });
}

/** Calls `take` with a server's engine, and with each later one once it is in use. @param {any} server @param {(engine: any) => void} take */
function forEachEngine(server, take) {
  if (server.engine) take(server.engine);
  intercept(server, "bind", ([engine], bind) => {
    const result = bind(engine);
    take(engine);
    return result;
  });
}

/** Makes Socket.IO try to recover even a client that has never received a packet, and so has no offset. @param {any} nsp */
function recoverWithoutOffset(nsp) {
  const create = Object.getPrototypeOf(nsp)._createSocket;
  nsp._createSocket = (/** @type {unknown} */ client, /** @type {any} */ auth) =>
    create.call(nsp, client, auth?.pid ? { offset: "", ...auth } : auth);
}

/**
 * Lets `take` run the middlewares of a namespace for each socket, whenever they were added. It replaces an earlier `take`.
 *
 * @param {any} nsp
 * @param {(socket: any, run: (done: (error?: Error) => void) => void, done: (error?: Error) => void) => void} take
 */
function aroundMiddlewares(nsp, take) {
  const { run } = Object.getPrototypeOf(nsp);
  nsp.run = (/** @type {unknown} */ socket, /** @type {(error?: Error) => void} */ done) =>
    take(socket, (next) => run.call(nsp, socket, next), done);
}

/** Makes a namespace forget a connecting socket under the id that a middleware has replaced. @param {any} nsp @param {string} id */
const forgetConnecting = (nsp, id) => void nsp._preConnectSockets?.delete(id);

/** @typedef {{ error?: Error }} Outcome What the callback of a broadcast gets in place of a success. */

/** The outcome of the broadcast whose `emit` is running. @type {Outcome | undefined} */
let outcome;
/** @type {WeakSet<object>} */
const failable = new WeakSet();

/** Returns the outcome of the broadcast with acknowledgements that is being made. */
const currentOutcome = () => outcome;

/** Lets an adapter fail a broadcast with acknowledgements. Socket.IO itself knows only the timeout. @param {any} nsp */
function letBroadcastsFail(nsp) {
  const operators = Object.getPrototypeOf(nsp.local);
  if (failable.has(operators)) return;
  failable.add(operators);
  const { emit } = operators;
  operators.emit = function (/** @type {any[]} */ ...words) {
    const ack = words.at(-1);
    if (typeof ack !== "function") return emit.apply(this, words);
    /** @type {Outcome} */
    const own = (outcome = {});
    /** @this {unknown} @param {Error | null} error @param {unknown} responses */
    words[words.length - 1] = function (error, responses) {
      return ack.call(this, error ?? own.error ?? null, own.error ? (responses ?? null) : responses);
    };
    try {
      return emit.apply(this, words);
    } finally {
      outcome = undefined;
    }
  };
}

module.exports = {
  aroundMiddlewares,
  beforeBind,
  closeAsBroken,
  currentOutcome,
  forEachEngine,
  forgetConnecting,
  letBroadcastsFail,
  namespacesOf,
  optionsOf,
  queryOf,
  recoverWithoutOffset,
};
