// What a server can still do after `io.close()`, and how its process and its node end.
import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "../cluster.mjs";
import { RECOVERY, cut, drain, reconnect, start } from "./servers.mjs";

const errorsOf = (server) => server.run(({ errors }) => errors);

/** Returns how many nodes the cluster of a server has. */
const nodeCount = (server) =>
  server.run(async ({ io }) => {
    const { members } = await io.of("/").adapter.fleet.handle.status();
    return members.filter(({ alive }) => alive).length;
  });

for (const [mode, server] of [
  ["", {}],
  [", with recovery", RECOVERY],
]) {
  test(`a closed server can make every call, and its process still ends by itself${mode}`, async (t) => {
    const servers = await start(t, 3, { server, settings: { online: true } });
    const nodes = await nodeCount(servers[0]);
    const clients = await Promise.all([0, 1].map((at) => servers.connect(servers[at], { nsp: "/other", rooms: "a" })));
    for (const [at, client] of clients.entries()) {
      client.on("question", (answer) => answer(at));
      await servers[at].run(({ io }, at) => void io.on("question", (answer) => answer(at)), at);
    }
    await servers[2].run(({ close }) => close());
    await servers.know(2, servers.slice(0, 2));

    const results = await servers[2].run(async ({ io, roomSize, allRooms }) => {
      const other = io.of("/other");
      other.emit("n", 0);
      other.in("a").socketsJoin("b");
      other.to("b").emit("n", 1);
      return {
        sockets: (await other.in("b").fetchSockets()).length,
        clients: (await other.timeout(20_000).emitWithAck("question")).sort(),
        servers: (await io.serverSideEmitWithAck("question")).sort(),
        size: await roomSize(other, "a"),
        hasRoom: (await allRooms(other)).has("b"),
      };
    });
    assert.deepEqual(results, { sockets: 2, clients: [0, 1], servers: [0, 1], size: 2, hasRoom: true });
    assert.deepEqual(await Promise.all(servers.map(errorsOf)), [[], [], []]);

    await servers[2].run((context) => {
      context.isClosing = true;
      process.once("disconnect", () => context.io.of("/other").emit("n", 2));
      setImmediate(() => process.disconnect());
    });
    assert.equal(await servers[2].ended, 0);
    await until("the last broadcast arrives", () => clients.every((client) => client.got("n").length === 3));
    for (const client of clients) assert.deepEqual(client.got("n"), [0, 1, 2]);
    await until("its node has left", async () => (await nodeCount(servers[0])) === nodes - 1);
  });

  test(`messages around a close keep their order, and closing again waits for them${mode}`, async (t) => {
    const servers = await start(t, 2, { server });
    const client = await servers.connect(servers[0]);
    await servers[1].run((context) => {
      process.once("SIGTERM", async () => {
        const { io, close } = context;
        const closed = close();
        for (let count = 0; count < 60; count += 1) {
          io.emit("n", count);
          if (count === 20) await closed;
          if (count % 10 === 5) await io.of("/").adapter.close();
          else await new Promise(setImmediate);
        }
        await io.of("/").adapter.close();
        process.exit(context.errors.length);
      });
    });
    assert.equal(await servers[1].kill("SIGTERM"), 0);
    await until("all have come", () => client.got("n").length >= 60);
    assert.deepEqual(client.got("n"), [...Array(60).keys()]);
  });

  test(`a listener may close its server before it answers another one${mode}`, async (t) => {
    const servers = await start(t, 2, { server, settings: { requestTimeoutMs: 20_000 } });
    await servers[1].run(({ io, close }) => void io.on("stop", (answer) => close().then(() => answer("stopped"))));
    assert.deepEqual(await servers[0].run(({ io }) => io.serverSideEmitWithAck("stop")), ["stopped"]);
    await servers.know(1, [servers[0]]);
    assert.deepEqual(await servers[0].run(({ io }) => io.serverSideEmitWithAck("stop")), []);
  });
}

test("a client is recovered with what the last server has sent after its close", async (t) => {
  const servers = await start(t, 1);
  const closing = await servers.add({ server: RECOVERY });
  const client = await servers.connect(closing);
  await drain(closing, [client]);
  await cut(client);
  await closing.run(async ({ io, close }) => {
    await close();
    io.emit("late", 1);
    await io.of("/").adapter.close();
  });
  await reconnect(client, await servers.add({ server: RECOVERY }));
  assert.deepEqual([client.recovered, client.got("late")], [true, [1]]);
});

test("a new server takes over the node of a closed one, and hears it", async (t) => {
  const servers = await start(t, 1);
  const [isSameNode, heard] = await servers[0].run(async ({ io, close, createAdapter }) => {
    await close();
    const next = new io.constructor({ adapter: createAdapter() });
    const [before, after] = [io, next].map((server) => server.of("/").adapter.fleet);
    await after.started;
    const heard = new Promise((resolve) => next.on("hello", resolve));
    io.serverSideEmit("hello", 1);
    return [before.handle.shared === after.handle.shared, await heard];
  });
  assert.deepEqual([isSameNode, heard], [true, 1]);
});

test("a node that was passed in leaves when it is told to, and later calls fail", async (t) => {
  const servers = await start(t, 2, { node: {} });
  const code = await servers[1].run(async ({ io, node, close }) => {
    await close();
    await node.leave();
    io.emit("late");
    return io.fetchSockets().catch((error) => error.code);
  });
  assert.equal(code, "STOPPED");
  assert.match(String(await errorsOf(servers[1])), /STOPPED a message was not sent/);
});
