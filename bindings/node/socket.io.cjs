// The adapter for Socket.IO, for CommonJS.
// `socket.io.mjs` and `socket.io.d.ts` repeat its exports.
// Invariant: a wrong option or setting throws from `createAdapter`.
"use strict";

require("./lib/process/bundle.cjs");
const { isDeepStrictEqual } = require("node:util");
const { checkNamespace } = require("./lib/internals/socket.io/check.cjs");
const { beforeBind, namespacesOf } = require("./lib/internals/socket.io/server.cjs");
const { QuorateAdapter } = require("./lib/socket.io/adapter.cjs");
const { Hosting } = require("./lib/socket.io/hosting.cjs");
const { QuorateError } = require("./lib/error.cjs");
const { Fleet } = require("./lib/socket.io/fleet.cjs");
const { Handle } = require("./lib/handle.cjs");
const { Router } = require("./lib/socket.io/router.cjs");
const { open } = require("./lib/shared.cjs");
const { watchTraffic } = require("./lib/socket.io/traffic.cjs");

/** @typedef {import("./lib/socket.io/fleet.cjs").Settings} Settings */

/** @type {Settings} */
const DEFAULTS = { key: "socket.io", online: false, requestTimeoutMs: 5_000, recoveryBytesMax: 32 * 1024 * 1024 };

/** @type {[(value: any) => boolean, string]} */
const POSITIVE = [
  (value) => Number.isInteger(value) && value > 0 && value < 2 ** 31,
  "an integer from 1 to 2147483647",
];
/** @type {Record<string, [(value: any) => boolean, string]>} */
const RULES = {
  key: [
    (value) => typeof value === "string" && /^[\w.-]{1,64}$/.test(value),
    "1 to 64 letters, digits, '_', '.' and '-'",
  ],
  online: [(value) => typeof value === "boolean", "true or false"],
  requestTimeoutMs: POSITIVE,
  recoveryBytesMax: POSITIVE,
};

const SET_AGAIN =
  "this server is attached with another node or other settings of the adapter. Set the adapter once, or call attach() after the last one";

/**
 * The `Fleet` of each Socket.IO server; `origin` is the node that it was created for, and `use` opens another handle. A
 * server must have only one, because two would forward requests to each other.
 *
 * @type {WeakMap<object, Fleet & { origin: object, use: () => Handle }>}
 */
const fleets = new WeakMap();

/** @param {Partial<Settings>} given @returns {Settings} */
function checked(given) {
  if (typeof given !== "object" || given === null) throw new TypeError("the settings of the adapter are an object");
  const entries = Object.entries(given).filter(([, value]) => value !== undefined);
  for (const [name, value] of entries) {
    if (!Object.hasOwn(RULES, name)) {
      throw new QuorateError("CONFIG", `the adapter has no setting ${name}; it has ${Object.keys(RULES).join(", ")}`);
    }
    const [holds, expected] = RULES[name];
    if (!holds(value)) throw new QuorateError("CONFIG", `${name} must be ${expected}`);
  }
  return { ...DEFAULTS, ...Object.fromEntries(entries) };
}

/**
 * Gives a closed server a new `Fleet`. Its adapters stay, because the program may hold them or listen to them.
 *
 * @param {any} server
 * @param {import("node:http").Server} [http] a server that listens again with its old engine
 */
function reopen(server, http) {
  const old = fleets.get(server);
  if (!old?.closed || server.sockets.adapter.fleet !== old) return;
  const { origin, use, router, hosting, settings, ownsNode } = old;
  const fleet = Object.assign(new Fleet(use(), server, settings, { ownsNode }), { origin, use, router, hosting });
  fleets.set(server, fleet);
  // The old one may still be closing, and must not close these later.
  old.router = old.hosting = undefined;
  router?.close();
  router?.open(fleet);
  hosting?.close();
  hosting?.open(fleet, http);
  for (const { adapter } of namespacesOf(server)) if (adapter.fleet === old) adapter.open(fleet);
}

/** Reopens a server when it or its HTTP server listens after a close. Socket.IO tells no adapter. @param {any} server */
function reopenAtListen(server) {
  const watch = (/** @type {import("node:http").Server | undefined} */ http) =>
    http?.on("close", () => http.prependOnceListener("listening", () => reopen(server, http)));
  watch(server.httpServer);
  beforeBind(server, () => {
    reopen(server);
    watch(server.httpServer);
  });
}

/** @param {any} [node] a `Node`, a `ClusterPresence` or the options of a node @param {Partial<Settings>} [given] */
function createAdapter(node, given = {}) {
  const settings = checked(given);
  const misplaced = Object.keys(RULES).find((name) => node?.[name] !== undefined);
  if (misplaced)
    throw new QuorateError("CONFIG", `${misplaced} is a setting of the adapter: createAdapter(node, { ${misplaced} })`);
  const ownsNode = !node?.handle?.shared;
  const use = () => (ownsNode ? open(node) : new Handle(node.handle.shared));
  /** @type {Handle | undefined} */
  let first = use();
  const { shared } = first;
  const take = () => {
    const handle = first ?? use();
    first = undefined;
    return handle;
  };
  // Socket.IO calls this with `new`, once for each namespace, and again whenever an adapter is set.
  return function (/** @type {import("socket.io").Namespace} */ nsp) {
    checkNamespace(nsp);
    let fleet = fleets.get(nsp.server);
    // A namespace that appears while its server closes must not start anything.
    if (fleet?.closed && nsp.name !== "/") return new QuorateAdapter(nsp, fleet);
    if (fleet && !fleet.closed && fleet.origin === shared && isDeepStrictEqual(fleet.settings, settings)) {
      if (first) take().release();
      // Keep the current adapter, because a new one would not know the connected sockets and their rooms.
      if (nsp.adapter instanceof QuorateAdapter && nsp.adapter.fleet === fleet && !nsp.adapter.isClosed)
        return nsp.adapter;
    } else {
      if (fleet?.router && !fleet.closed) throw new QuorateError("CONFIG", SET_AGAIN);
      const handle = take();
      // Nothing can send through a replaced adapter, so its node need not stay.
      if (fleet) fleet.ownsNode = false;
      for (const replaced of [...(fleet?.adapters.values() ?? [])]) replaced.close();
      const isFirst = !fleet;
      if (isFirst) reopenAtListen(nsp.server);
      fleet = Object.assign(new Fleet(handle, nsp.server, settings, { ownsNode }), { origin: shared, use });
      fleets.set(nsp.server, fleet);
      if (isFirst) watchTraffic(nsp.server, () => /** @type {any} */ (fleets.get(nsp.server)).serverState);
    }
    return new QuorateAdapter(nsp, fleet);
  };
}

/** @param {any} target a server or a namespace */
function adapterOf(target) {
  const { adapter } = (typeof target?.of === "function" ? target.of("/") : target) ?? {};
  if (adapter instanceof QuorateAdapter) return adapter;
  throw new TypeError("expected a server or a namespace that uses the adapter of quorate");
}

/** @param {unknown} target @param {string} [room] */
const roomMembers = async (target, room) => adapterOf(target).members(room);

/** @param {unknown} target @param {string} [room] */
const roomSize = async (target, room) => adapterOf(target).size(room);

/** @param {unknown} target */
const allRooms = async (target) => adapterOf(target).allRooms();

/** @param {unknown} server @param {{ passSockets?: boolean }} [options] */
function attach(server, options) {
  // `servers.forEach(attach)` passes an index.
  const { passSockets = true, ...rest } = typeof options === "object" && options !== null ? options : {};
  const [unknown] = Object.keys(rest);
  if (unknown) throw new QuorateError("CONFIG", `attach() has no option ${unknown}; it has passSockets`);
  if (typeof passSockets !== "boolean") throw new QuorateError("CONFIG", "passSockets must be true or false");
  const { fleet, nsp } = adapterOf(server);
  fleet.router ??= new Router(fleet, nsp.server, passSockets);
  fleet.hosting ??= new Hosting(fleet, nsp.server);
}

module.exports = { allRooms, attach, createAdapter, roomMembers, roomSize };
