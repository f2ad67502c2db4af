// The adapter for Socket.IO: its features on three processes, and its settings.
// `cluster-tests/run compat socketio` has the longer checks.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { test } from "node:test";
import { Node } from "quorate";
import { attach, createAdapter, roomSize } from "quorate/socket.io";
import { Server } from "socket.io";
import { MessageType } from "socket.io-adapter";
import { io as connect } from "socket.io-client";
import { decode, decodeMessage, encode, encodeMessage } from "../lib/socket.io/messaging/wire.cjs";
import { ownCluster, until } from "./cluster.mjs";
import { features } from "./socket.io/features.mjs";

features("Socket.IO on three processes");

test("values travel as JSON does, with their binary data", () => {
  const bytes = Buffer.from([1, 2, 3]);
  const sent = {
    view: new Uint8Array([0, 1, 2, 3]).subarray(1),
    own: { toJSON: () => ({ bytes }) },
    day: new Date(0),
    none: undefined,
    text: "#\n",
  };
  assert.deepEqual(decode(encode(sent)), { view: bytes, own: { bytes }, day: "1970-01-01T00:00:00.000Z", text: "#\n" });
  assert.ok(sent.view instanceof Uint8Array && !encode(sent).includes("\n"));
  const hostile = Object.defineProperty({}, "__proto__", { value: [bytes], enumerable: true });
  assert.deepEqual(Object.entries(decode(encode(hostile))), [["__proto__", [bytes]]]);
});

test("a broadcast keeps dates and odd numbers beside their usual JSON", () => {
  const kept = [new Date(5), { deep: [NaN, -Infinity] }, Buffer.from([1])];
  const wrapped = kept.map((value) => ({ toJSON: () => value }));
  for (const packet of [kept, wrapped]) {
    const text = encodeMessage({ type: MessageType.BROADCAST, data: { packet } });
    assert.deepEqual(decodeMessage(text).data.packet, kept);
    assert.deepEqual(decode(text).data.packet, ["1970-01-01T00:00:00.005Z", { deep: [null, null] }, kept[2]]);
  }
  decodeMessage(JSON.stringify({ exact: [["__proto__", [["toString", 0]]]] }));
  assert.equal(typeof {}.toString, "function");
});

test("CommonJS gets the same adapter", () => {
  assert.equal(createRequire(import.meta.url)("quorate/socket.io").createAdapter, createAdapter);
});

test("a server whose adapter is set again keeps its clients, and admits new ones", async (t) => {
  const node = await Node.start(await ownCluster());
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const io = new Server(http, { adapter: createAdapter(node, { key: "replaced" }) });
  t.after(() => io.close().then(() => node.leave()));
  const clients = [];
  for (let round = 0; round < 3; round++) {
    attach(io.adapter(createAdapter(node)));
    const client = connect(`http://127.0.0.1:${http.address().port}`, { forceNew: true, reconnection: false });
    t.after(() => client.close());
    await new Promise((resolve, reject) => client.once("connect", resolve).once("connect_error", reject));
    clients.push(client.on("ping", (answer) => answer(round)));
  }
  assert.deepEqual((await io.timeout(20_000).emitWithAck("ping")).sort(), [0, 1, 2]);
  assert.throws(() => io.adapter(createAdapter(node, { key: "other" })), {
    code: "CONFIG",
    message: /Set the adapter once/,
  });
});

for (const hasPeer of [false, true]) {
  test(`a server that listens again after a close serves ${hasPeer ? "through another server" : "with a new node"}`, async (t) => {
    const options = await ownCluster();
    const listen = (http) => once(http.listen(0, "127.0.0.1"), "listening");
    const urlOf = ({ httpServer }) => `http://127.0.0.1:${httpServer.address().port}`;
    const start = () => {
      const adapter = createAdapter(options, { online: true });
      const server = new Server(createServer(), { adapter, connectionStateRecovery: {} });
      t.after(() => server.close());
      attach(server);
      server.of("/chat").on("connection", (socket) => socket.join("hall"));
      return server;
    };
    const io = start();
    const front = hasPeer ? start() : io;
    if (hasPeer) await listen(front.httpServer);
    const served = [];
    io.of("/chat").adapter.on("join-room", (room) => room === "hall" && served.push(room));
    for (const isNewServer of [false, false, true]) {
      if (isNewServer) io.listen(createServer());
      await listen(io.httpServer);
      const client = connect(`${urlOf(io)}/chat`, { forceNew: true, transports: ["websocket"] });
      t.after(() => client.close());
      client.on("ping", (answer) => answer("pong"));
      await until(
        "the client is in",
        async () => client.connected && (await roomSize(front.of("/chat"), "hall")) === 1,
      );
      assert.deepEqual(await front.of("/chat").to("hall").timeout(20_000).emitWithAck("ping"), ["pong"]);
      assert.equal((await fetch(`${urlOf(io)}/__ready`)).status, 200);
      const path = "/socket.io/?EIO=4&transport=polling";
      const { sid } = JSON.parse((await (await fetch(urlOf(io) + path)).text()).slice(1));
      assert.equal(
        await (await fetch(`${urlOf(front)}${path}&sid=${sid}`, { method: "POST", body: "1" })).text(),
        "ok",
      );
      client.close();
      await io.close();
    }
    assert.equal(served.length, 3);
  });
}

test("wrong options and settings are refused at once", async () => {
  assert.throws(() => createAdapter({ sedes: [] }), { code: "CONFIG", message: /sedes/ });
  assert.throws(() => createAdapter({ online: true }), {
    code: "CONFIG",
    message: /createAdapter\(node, \{ online \}\)/,
  });
  assert.throws(() => createAdapter({}, { onlin: true }), { code: "CONFIG", message: /no setting onlin/ });
  assert.throws(() => createAdapter({}, { key: "a*" }), { code: "CONFIG", message: /1 to 64 letters/ });
  assert.throws(() => createAdapter({}, { requestTimeoutMs: 0 }), { code: "CONFIG", message: /from 1 to/ });
  await assert.rejects(roomSize(new Server()), /uses the adapter of quorate/);
});

test("a leave does not wait for calls once the process has handed over", async () => {
  const node = await Node.start(await ownCluster());
  node.handle.flush = () => assert.fail("no call ends while the process is aside");
  node.handle.shared.happened("handingOver");
  await until("it has handed over", () => node.handle.shared.aside.isPrepared);
  await node.leave();
});

for (const transport of ["polling", "websocket"]) {
  test(`a server that is aside sends its clients on ${transport} away, and recovers them afterwards`, async (t) => {
    const node = await Node.start(await ownCluster());
    const io = new Server({ adapter: createAdapter(node), connectionStateRecovery: {} });
    attach(io);
    const http = createServer().listen(0, "127.0.0.1");
    io.attach(http).on("connection", (socket) => socket.emit("hello"));
    t.after(() => io.close().then(() => node.leave()));
    await once(http, "listening");
    const url = `http://127.0.0.1:${http.address().port}`;
    const health = async () => (await fetch(`${url}/__ready`)).status;
    const { shared } = node.handle;
    const seen = [];
    Object.assign(shared.native, { handOverReady: () => seen.push("ready"), noteVisitor: () => seen.push("visitor") });
    const client = connect(url, { forceNew: true, transports: [transport], reconnectionDelayMax: 100 });
    t.after(() => client.close());
    await once(client, "hello");
    assert.equal(await health(), 200);
    assert.deepEqual([...new Set(seen)], ["visitor"]);

    shared.happened("handingOver");
    await until("the server is ready to hand over", () => seen.includes("ready"));
    await once(client, "connect_error");
    assert.deepEqual([await health(), io.engine.clientsCount, seen.at(-1)], [503, 0, "visitor"]);

    shared.happened("serving");
    await until("the client is back", () => client.connected);
    assert.deepEqual([await health(), client.recovered], [200, true]);
  });
}
