// What a process tells its node about its Colyseus or Socket.IO server, which decides where a store's lease goes.
import assert from "node:assert/strict";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Node } from "quorate";
import { attach, createAdapter, roomSize } from "quorate/socket.io";
import { Server } from "socket.io";
import { io as connect } from "socket.io-client";
import { Member, place, until } from "./cluster.mjs";
import { COLYSEUS, play, startGame } from "./colyseus/games.mjs";

const UNSTARTED = fileURLToPath(new URL("colyseus/unstarted.mjs", import.meta.url));
const PATIENCE_MS = 30_000;

process.env.QUORATE_RENDEZVOUS = place();

const silent = createSocket("udp4").bind(0, "127.0.0.1");
await once(silent, "listening");
silent.unref();

/** Returns the options of a node that never finds its cluster. */
const stranded = () => ({
  url: `quorate://${"4d".repeat(32)}@127.0.0.1:${silent.address().port}/absent?join_only=true`,
  isolateTests: false,
});

function socketServer(t, options) {
  const node = new Node(options);
  const seen = { states: [], visitors: 0 };
  Object.assign(node.handle.shared.native, {
    reportServer: (state) => seen.states.push(state),
    noteVisitor: () => seen.visitors++,
  });
  const http = createServer();
  const io = new Server(http, { adapter: createAdapter(node), connectionStateRecovery: {} });
  t.mock.method(process, "emitWarning", () => {});
  t.after(() => Promise.all([node.handle.shared.leave(), io.close()]));
  const listen = async () => {
    await once(http.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${http.address().port}`;
  };
  return { node, io, seen, listen };
}

test("Socket.IO is starting until it listens, and reports visitors while it has no cluster", async (t) => {
  const { io, seen, listen } = socketServer(t, stranded());
  attach(io);
  io.of("/other");
  assert.deepEqual(seen.states, ["starting"]);
  await until("the report is repeated", () => seen.states.length > 1, PATIENCE_MS);
  assert.equal(seen.states.at(-1), "starting");
  const url = await listen();
  for (const path of ["/__ready", "/socket.io/"]) await (await fetch(url + path)).text();
  assert.deepEqual([seen.states.at(-1), seen.visitors], ["listening", 0]);
  const client = connect(url, { forceNew: true });
  await until("the node hears of the client", () => seen.visitors > 0, PATIENCE_MS).finally(() => client.close());
});

for (const call of [
  ({ node }) => node.ready(),
  ({ node }) => node.claim("name"),
  ({ io }) => io.timeout(100).fetchSockets(),
  ({ io }) => roomSize(io),
]) {
  test(`Socket.IO is waiting after ${call}`, (t) => {
    const server = socketServer(t, { alone: true });
    call(server).catch(() => {});
    assert.deepEqual(server.seen.states, ["starting", "waiting"]);
  });
}

test("a client of Socket.IO is a visitor once, and a player until it leaves", async (t) => {
  const { io, seen, listen } = socketServer(t, { alone: true });
  io.on("connection", (socket) => socket.on("echo", (answer) => answer()));
  const client = connect(await listen(), { forceNew: true, transports: ["polling"] });
  t.after(() => client.close());
  await client.emitWithAck("echo");
  assert.deepEqual([seen.states.at(-1), seen.visitors], ["playing", 1]);
  client.close();
  await until("the server is idle", () => seen.states.at(-1) === "listening", PATIENCE_MS);
});

test("Colyseus before it listens", COLYSEUS, async (t) => {
  const statesAfter = async (act, state) => {
    const env = { NODE_OPTIONS: "--preserve-symlinks", QUORATE_LOG: "off", QUORATE_RENDEZVOUS: place() };
    const game = new Member(stranded(), env, { program: UNSTARTED });
    return game.call("run", String(act), state).finally(() => game.kill());
  };
  for (const [state, act] of [
    ["starting", () => {}],
    ["starting", ({ server }) => ((server.options.beforeListen = () => new Promise(() => {})), server.listen(0))],
    ["waiting", ({ presence }) => presence.get("key")],
    ["waiting", ({ matchMaker }) => matchMaker.createRoom("plain", {})],
    // `@colyseus/tools` does this before its `beforeListen`.
    ["waiting", async ({ matchMaker }) => await matchMaker.onReady],
    ["listening", ({ server }) => server.listen(0, "127.0.0.1")],
    ["listening", ({ server }) => server.transport.server.listen(0, "127.0.0.1")],
  ]) {
    await t.test(`is ${state} after ${act}`, async () =>
      assert.deepEqual(await statesAfter(act, state), [...new Set(["starting", state])]),
    );
  }
});

for (const name of ["counter", "plain"]) {
  test(`a player who stays in the room '${name}' is no visitor, but the server is playing`, COLYSEUS, async (t) => {
    const game = await startGame(t, { quorate: { alone: true } });
    const room = await play(t, game, name);
    await game.run(({ shared, seen }) => {
      shared.native.noteVisitor = () => seen.push("visitor");
      shared.native.reportServer = (state) => seen.push(state);
    });
    await until("a report", () => game.run(({ seen }) => seen.length > 0), PATIENCE_MS);
    await room.leave();
    await until("the server is idle", () => game.run(({ seen }) => seen.includes("listening")), PATIENCE_MS);
    assert.deepEqual(await game.run(({ seen }) => [...new Set(seen)]), ["playing", "listening"]);
  });
}

test("a new native node hears of the server before it begins", async (t) => {
  const node = await Node.start({ alone: true });
  const { shared } = node.handle;
  shared.servers.add().noteListening();
  await node.leave();
  await new Promise((resolve) => {
    shared.restart();
    t.after(() => shared.leave());
    shared.native.reportServer = (state) => resolve([state, shared.variables]);
  }).then((seen) => assert.deepEqual(seen, ["listening", undefined]));
});
