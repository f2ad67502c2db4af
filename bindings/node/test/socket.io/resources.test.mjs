// Whatever ends is freed: each life cycle is repeated, and the resources before and after must be equal.
import assert from "node:assert/strict";
import { createHook } from "node:async_hooks";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Node } from "quorate";
import { attach, createAdapter } from "quorate/socket.io";
import { Server } from "socket.io";
import { io as connect } from "socket.io-client";
import { ownCluster, until } from "../cluster.mjs";
import { RECOVERY, cut, range } from "./servers.mjs";

setFlagsFromString("--expose-gc");
const collectGarbage = runInNewContext("gc");

const ROUNDS = 5;
const MODES = {
  "": [{}, {}],
  ", with recovery and online": [{ connectionStateRecovery: { maxDisconnectionDuration: 1_000 } }, { online: true }],
};
/** The members that lead out of the adapter, and the recent history, which has a limit in bytes or entries. */
const UNCOUNTED = new Set([
  "server",
  "nsp",
  "encoder",
  "handle",
  "writer",
  "reader",
  "origin",
  "entries",
  "latest",
  "last",
]);

/** The pending timers that the adapter has set. */
const timers = new Set();
const isSetByAdapter = () =>
  /lib[\\/]([\w.]+)/.exec(new Error().stack.replace(/^.*\.test\.mjs.*$/gm, ""))?.[1] === "socket.io";
createHook({
  init: (id, type) => void (type === "Timeout" && isSetByAdapter() && timers.add(id)),
  destroy: (id) => void timers.delete(id),
}).enable();

/** Notes the size of each collection that an object of the adapter can reach. */
function noteSizes(value, path, sizes, seen = new Set()) {
  if (typeof value !== "object" || value === null || value instanceof Promise || seen.has(value)) return;
  seen.add(value);
  const isCollection = value instanceof Map || value instanceof Set || Array.isArray(value);
  if (isCollection) sizes[path] = value.size ?? value.length;
  for (const [name, part] of isCollection ? value.entries() : Object.entries(value)) {
    if (!UNCOUNTED.has(name) && !part?.hasRef) noteSizes(part, `${path}.${isCollection ? "*" : name}`, sizes, seen);
  }
  if (value.users) sizes.holds = (sizes.holds ?? 0) + value.users;
}

const listenersOf = (emitter) => emitter.eventNames().reduce((sum, name) => sum + emitter.listenerCount(name), 0);

async function resourcesOf(node, servers) {
  const { shared } = node.handle;
  await until("the clients have gone", () => servers.every(({ engine }) => engine.clientsCount === 0));
  await Promise.all(servers.map((io) => io.of("/").adapter.fleet.handle.flush()));
  const resources = {
    subscriptions: (await node.status()).subscribers.subscriptions,
    keys: (await node.command("KEYS", "*")).map(String).sort(),
    rows: await node.command("HLEN", "socket.io:servers"),
    handles: [[...shared.handles].length, shared.responders.size],
    listeners: [listenersOf(shared.events), listenersOf(process)],
    timers: timers.size,
  };
  for (const [at, io] of servers.entries()) noteSizes(io.of("/").adapter, `server ${at}`, resources);
  return resources;
}

/** Returns objects that are still alive after a collection. @param {WeakRef<object>[]} references */
function countAlive(references) {
  collectGarbage();
  return references.filter((reference) => reference.deref()).length;
}

async function listen(target, [options, settings]) {
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const io = new Server(http, {
    ...options,
    cleanupEmptyChildNamespaces: true,
    adapter: createAdapter(target, settings),
  });
  attach(io);
  return io;
}

// Before 4.8, Socket.IO does not close its adapters.
const close = (io) => Promise.all([io.close(), io.of("/").adapter.close()]);

/** Resolves when a client has connected or was refused. */
async function visit(io, namespace = "/", auth = {}) {
  const url = `http://127.0.0.1:${io.httpServer.address().port}${namespace}`;
  const client = connect(url, { auth, forceNew: true, reconnection: false, transports: ["websocket"] });
  await new Promise((resolve) => client.once("connect", resolve).once("connect_error", resolve));
  return client;
}

const MIDDLEWARES = {
  "no middleware": () => {},
  "a middleware that joins a room": (socket, round) => void socket.join(`room ${round}`),
  "a middleware that sets its id": (socket, round) => void (socket.id = `user ${round}`),
  "a middleware that joins a room, and then sets its id"(socket, round) {
    socket.join(`room ${round}`);
    socket.id = `user ${round}`;
  },
};

/** Each life cycle gets two servers, the number of its round, and a function for objects that must be collected. */
const CYCLES = {
  async "a socket"({ io }, round, watch) {
    io.once("connection", watch);
    (await visit(io)).disconnect();
  },

  async "a socket whose connection breaks, and which comes back"({ io, hasRecovery }, round, watch) {
    io.once("connection", (socket) => watch(socket).join(`room ${round}`));
    const client = await visit(io);
    await cut(client);
    await once(client.connect(), "connect");
    if (hasRecovery && round % 2 === 0) await cut(client);
    else client.disconnect();
  },

  async "a room of any kind"({ io, other }, round) {
    const client = await visit(io);
    const socket = io.of("/").sockets.get(client.id);
    const changing = [round];
    const rooms = [`room ${round}`, round, { toString: null }, changing];
    await socket.join(rooms);
    other.socketsJoin(`remote ${round}`);
    await until("it has joined", () => socket.rooms.has(`remote ${round}`));
    changing.push("changed");
    await socket.leave(rooms[0]);
    client.disconnect();
  },

  async "a dynamic namespace"({ io }, round, watch) {
    io.once("new_namespace", ({ adapter }) => watch(adapter));
    (await visit(io, `/dynamic-${round}`)).disconnect();
  },

  async "a request that is answered, times out or fails"({ io, other }) {
    const client = await visit(io);
    const socket = io.of("/").sockets.get(client.id);
    client.on("answered", (answer) => answer(1));
    io.once("answered", (answer) => answer(2));
    assert.deepEqual(
      await other
        .timeout(500)
        .emitWithAck("answered")
        .catch(() => [1]),
      [1],
    );
    await other.serverSideEmitWithAck("answered");
    await assert.rejects(other.timeout(1).emitWithAck("unanswered"));
    await until("the callback is forgotten", () => socket.acks.size === 0);
    socket.data = 1n;
    await assert.rejects(other.fetchSockets(), { code: "ERR" });
    client.disconnect();
  },

  async "a server that sends after its close"({ io, node, mode }, round, watch) {
    const closing = watch(await listen(node, mode));
    const client = await visit(closing);
    await close(closing);
    const heard = once(io.of("/"), "goodbye");
    closing.serverSideEmit("goodbye");
    await Promise.all([heard, closing.fetchSockets()]);
    client.disconnect();
  },

  async "a server that closes before it has started"({ node, mode }, round, watch) {
    const closing = watch(await listen(node, mode));
    for (let turn = 0; turn < round * round; turn += 1) await new Promise(setImmediate);
    await close(closing);
  },
};

for (const [name, middleware] of Object.entries(MIDDLEWARES)) {
  for (const [outcome, error] of [
    ["two sockets", undefined],
    ["a refused connection", new Error("refused")],
  ]) {
    CYCLES[`${outcome} with ${name}`] = async ({ io, middlewares }, round, watch) => {
      middlewares.current = (socket, next) => {
        middleware(watch(socket), round);
        if (round % 2 === 0) next(error);
        else setImmediate(next, error);
      };
      const clients = [await visit(io), await visit(io)];
      assert.deepEqual(
        clients.map(({ connected }) => connected),
        [!error, !error],
      );
      for (const client of clients) client.disconnect();
      middlewares.current = undefined;
    };
  }
}

for (const [suffix, mode] of Object.entries(MODES)) {
  test(`whatever ends is freed${suffix}`, async (t) => {
    const node = await Node.start(await ownCluster());
    const servers = [await listen(node, mode), await listen(node, mode)];
    t.after(() => Promise.all(servers.map(close)).then(() => node.leave()));
    const [io, other] = servers;
    const middlewares = { current: undefined };
    io.use((socket, next) => (middlewares.current ? middlewares.current(socket, next) : next()));
    io.of(/^\/dynamic-/);
    for (const server of servers) server.of("/").adapter.on("error", () => {});
    const context = { io, other, node, mode, middlewares, hasRecovery: suffix !== "" };

    // The first client starts the forwarding, and leaves a session that expires. An idle server has one timer.
    for (const server of servers) (await visit(server)).disconnect();
    const isIdle = ({ timers, keys }) =>
      timers <= servers.length && !keys.some((key) => /:(session|online):/.test(key));
    let before;
    await until("the servers are idle", async () => isIdle((before = await resourcesOf(node, servers))), 10_000);

    for (const [name, cycle] of Object.entries(CYCLES)) {
      await t.test(name, async () => {
        const references = [];
        const watch = (object) => (references.push(new WeakRef(object)), object);
        for (const round of range(ROUNDS)) await cycle(context, round, watch);
        let after;
        const isLevel = async () => isDeepStrictEqual((after = await resourcesOf(node, servers)), before);
        await until("the resources are level", isLevel, 10_000).catch(() => assert.deepEqual(after, before));
        await until("what has ended is collected", () => countAlive(references) === 0);
      });
    }
  });

  test(`the node of closed servers leaves when they have been collected${suffix}`, async () => {
    const options = await ownCluster();
    const nodes = new Set();
    const references = [];
    const cycle = async () => {
      // Its sessions outlast the test.
      const io = await listen(options, [suffix ? RECOVERY : {}, mode[1]]);
      nodes.add(io.of("/").adapter.fleet.handle.shared);
      references.push(new WeakRef(io));
      await visit(io);
      await close(io);
    };
    const listeners = process.listenerCount("beforeExit");
    for (let round = 0; round < ROUNDS; round += 1) await cycle();
    await until("the servers are collected", () => countAlive(references) === 0, 10_000);
    await until("the nodes have left", () => [...nodes].every(({ isGone }) => isGone), 10_000);
    assert.equal(process.listenerCount("beforeExit"), listeners);
  });
}
