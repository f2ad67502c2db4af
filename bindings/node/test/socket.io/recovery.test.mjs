// Connection state recovery on any process.
// Owns: these checks. Does not own: the kill under load (`kill.mjs`). Invariant: a client has each packet once, or is not recovered.
import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "../cluster.mjs";
import { RECOVERY, cut, drain, range, reconnect, start } from "./servers.mjs";

const emit = (server, room, ...values) => server.run(({ io }, room, values) => values.forEach((value) => io.to(room).emit("n", value)), room, values);
const numbers = (client) => client.got("n").sort((a, b) => a - b);
const stateOf = (server, id) => server.run(async ({ io }, id) => (await io.in(id).fetchSockets()).map(({ rooms, data }) => [[...rooms], data]), id);

/** A client that can be recovered: it has had a packet, and its session is written. */
async function player(servers, server, options) {
  const client = await servers.connect(server, { rooms: "a", ...options });
  await drain(server, [client]);
  return client;
}

test("recovery on three processes", async (t) => {
  const servers = await start(t, 3, { server: RECOVERY, settings: { online: true } });

  for (const [where, to] of [["another process", 1], ["the same process", 0]]) {
    await t.test(`a client gets its id, rooms, data and missed packets on ${where}`, async () => {
      const client = await player(servers, servers[0], { auth: { data: { name: "ada" } } });
      const { id } = client;
      await emit(servers[0], "a", 0);
      await until("the first has come", () => client.got("n").length === 1);
      await cut(client);
      await Promise.all([emit(servers[0], "a", 1), emit(servers[1], id, 2), emit(servers[2], [], 3), emit(servers[2], "b", -1)]);
      await servers[2].run(({ io }) => {
        io.except("a").emit("n", -2);
        io.of("/other").emit("n", -3);
        io.to("a").emit("bytes", Buffer.from([1]));
      });
      await reconnect(client, servers[to]);
      for (const server of servers) await drain(server, [client]);
      assert.deepEqual([client.recovered, client.id, numbers(client), client.got("bytes")], [true, id, range(4), [Buffer.from([1])]]);
      assert.deepEqual(await stateOf(servers[2], id), [[[id, "a"], { name: "ada" }]]);
    });

    await t.test(`a client that returns to ${where} before its old connection ends replaces that`, async () => {
      const client = await player(servers, servers[0]);
      const { id } = client;
      const old = client.io.engine.transport.ws;
      old.close = () => {};
      t.after(() => old.terminate());
      await cut(client);
      await emit(servers[0], id, 0);
      await reconnect(client, servers[to]);
      await until("the old socket is gone", async () => (await servers[2].run(({ io, roomSize }, id) => roomSize(io, id), id)) === 1);
      await emit(servers[0], id, 1);
      await drain(servers[0], [client]);
      assert.deepEqual([client.recovered, numbers(client), (await stateOf(servers[2], id)).length], [true, [0, 1], 1]);
    });
  }

  await t.test("packets from before a join are not sent", async () => {
    const client = await player(servers, servers[0]);
    await Promise.all([emit(servers[0], "secret", -1), emit(servers[1], "secret", -2)]);
    await drain(servers[1], [await servers.connect(servers[0], { nsp: "/other" })]);
    await client.emitWithAck("join", "secret");
    await cut(client);
    await emit(servers[1], "secret", 0);
    await reconnect(client, servers[2]);
    await drain(servers[1], [client]);
    assert.deepEqual([client.recovered, numbers(client)], [true, [0]]);
  });

  await t.test("clients that move all the time get every packet once, in each sender's order", async () => {
    const clients = await Promise.all(range(6).map((at) => player(servers, servers[at % 3], { rooms: "busy" })));
    for (const [at, server] of servers.entries()) {
      await server.run(({ io, seen }, at) => void (seen.timer = setInterval(() => io.to("busy").emit(`from ${at}`, seen.push(0) - 1), 2)), at);
    }
    await Promise.all(
      clients.map(async (client, at) => {
        for (const move of range(15)) {
          await cut(client);
          await reconnect(client, servers[(at + move * (at % 3)) % 3]);
          assert.ok(client.recovered);
        }
      }),
    );
    for (const [at, server] of servers.entries()) {
      const sent = await server.run(({ seen }) => clearInterval(seen.timer) ?? seen.splice(0).length);
      await drain(server, clients);
      for (const client of clients) assert.deepEqual(client.got(`from ${at}`), range(sent));
    }
  });

  await t.test("a wrong session, offset or namespace is not recovered", async () => {
    const client = await player(servers, servers[0]);
    const [pid, offset] = [client._pid, client._lastOffset];
    const wrong = [{ pid: "unknown", offset }, { pid: "x".repeat(100_000), offset }, { pid, offset: "1-1" }, { pid, offset: `9999${offset}` }];
    assert.notEqual((await servers.connect(servers[1], { nsp: "/other", auth: { pid, offset } })).id, client.id);
    for (const auth of wrong) assert.notEqual((await servers.connect(servers[1], { auth })).id, client.id);
  });

  await t.test("a client that was sent away is not recovered", async () => {
    const client = await player(servers, servers[0]);
    await servers[0].run(async ({ io }, id) => {
      io.in(id).disconnectSockets();
      await io.of("/").adapter.fleet.writes.running;
    }, client.id);
    await until("it is disconnected", () => !client.connected);
    await reconnect(client, servers[1]);
    assert.equal(client.recovered, false);
  });

  await t.test("a process that starts later recovers a client of a killed one", async () => {
    const client = await player(servers, servers[0]);
    const { id } = client;
    await servers[0].run(({ io }, id) => {
      const socket = io.of("/").sockets.get(id);
      socket.on("level", (level) => (socket.data.level = level));
    }, id);
    client.emit("level", 7);
    const read = ({ io }, pid) => io.of("/").adapter.fleet.handle.command(["HGET", `socket.io:session:${pid}`, 0]);
    await until("the data is written", async () => /level/.test(await servers[1].run(read, client._pid)));
    assert.deepEqual(await servers[0].run(({ errors }) => errors), []);
    await servers[0].kill();
    await emit(servers[1], "a", 0, 1);
    await reconnect(client, await servers.add());
    await drain(servers[1], [client]);
    assert.deepEqual([client.recovered, numbers(client), await stateOf(servers[1], id)], [true, [0, 1], [[[id, "a"], { level: 7 }]]]);
  });
});

test("packets whose write is slow come once, whether the client had them or not", async (t) => {
  const servers = await start(t, 2, { server: RECOVERY });
  const client = await player(servers, servers[0]);
  for (const server of servers) {
    await server.run(({ io, seen }) => {
      const { writer } = io.of("/").adapter.fleet;
      const command = writer.command.bind(writer);
      const isSlow = (words) => words[0] === "XADD" && words[4].includes('["n",');
      writer.command = (words, manner) => (isSlow(words) ? new Promise((go) => seen.push(go)).then(() => command(words, manner)) : command(words, manner));
    });
  }
  await emit(servers[0], "a", 0);
  await until("it has come", () => client.got("n").length === 1);
  await cut(client);
  await Promise.all([emit(servers[0], "a", 1), emit(servers[1], "a", 2)]);
  await reconnect(client, servers[1]);
  for (const server of servers) {
    await server.run(({ seen }) => seen.forEach((go) => go()));
    await drain(server, [client]);
  }
  assert.deepEqual([client.recovered, numbers(client)], [true, range(3)]);
});

test("packets that come while middlewares run are not lost", async (t) => {
  const servers = await start(t, 2, { server: { connectionStateRecovery: { skipMiddlewares: false } } });
  const client = await player(servers, servers[0]);
  await servers[1].run(({ io, seen }) => void io.use((_socket, next) => seen.push(next)));
  await cut(client);
  const back = reconnect(client, servers[1]);
  await until("the middleware runs", () => servers[1].run(({ seen }) => seen.length > 0));
  await Promise.all([emit(servers[0], "a", 0), emit(servers[1], "a", 1)]);
  await servers[1].run(({ seen }) => seen[0]());
  await back;
  await drain(servers[0], [client]);
  assert.deepEqual([client.recovered, numbers(client)], [true, [0, 1]]);
});

test("a session ends after maxDisconnectionDuration, and not while its socket lives", async (t) => {
  const servers = await start(t, 2, { node: {}, server: { connectionStateRecovery: { maxDisconnectionDuration: 1_000 } } });
  const [stays, goes] = [await player(servers, servers[0]), await player(servers, servers[0])];
  const exists = (key) => servers[1].run(({ node }, key) => node.exists(key), key);
  await servers[1].run(({ node }) => node.set("longer than a session", "", { ttlMs: 4_000 }));
  await cut(goes);
  await until("the time is over", async () => !(await exists("longer than a session")));
  await reconnect(goes, servers[1]);
  assert.deepEqual([goes.recovered, await exists(`socket.io:session:${stays._pid}`)], [false, true]);
});

test("the log keeps recoveryBytesMax, and a client that has missed more is not recovered", async (t) => {
  const servers = await start(t, 3, { node: {}, server: RECOVERY, settings: { recoveryBytesMax: 100_000 } });
  const [away, behind] = [await player(servers, servers[0]), await player(servers, servers[2])];
  await cut(away);
  servers[2].child.kill("SIGSTOP");
  await emit(servers[0], "a", ...range(2_000));
  await until("the stream is trimmed", () => servers[1].run(async ({ node }) => (await node.command("XRANGE", "socket.io:log", "-", "0-1000")).length === 0));
  await reconnect(away, servers[1]);
  assert.deepEqual([away.recovered, away.got("n")], [false, []]);
  servers[2].child.kill("SIGCONT");
  await until("the client of the stopped process has all, or is disconnected", () => !behind.connected || behind.got("n").length === 2_000);
  assert.deepEqual(behind.got("n"), range(behind.got("n").length));
});

test("broadcasts go on after the stream was deleted", async (t) => {
  const servers = await start(t, 2, { node: {}, server: RECOVERY });
  const clients = [await player(servers, servers[0]), await player(servers, servers[1])];
  await servers[0].run(({ node }) => node.del("socket.io:log"));
  await until("the clients are told", () => clients.every(({ connected }) => !connected));
  await drain(servers[0], [await servers.connect(servers[1])]);
  await emit(servers[0], "a", ...range(50));
  await drain(servers[0], [await servers.connect(servers[1])]);
  await reconnect(clients[0], servers[1]);
  assert.equal(clients[0].recovered, false);
});

test("recovery can be switched on process by process", async (t) => {
  const servers = await start(t, 2);
  await Promise.all([servers.add({ server: RECOVERY }), servers.add({ server: RECOVERY })]);
  await servers.know(4);
  const clients = await Promise.all(servers.map((server) => servers.connect(server, { rooms: "a" })));
  for (const [at, server] of servers.entries()) {
    await emit(server, ["a", "b"], at);
    await drain(server, clients);
    const count = (room) => server.run(async ({ io }, room) => (await io.in(room).fetchSockets()).length, room);
    assert.deepEqual([await count("a"), await count(clients[3].id)], [4, 1]);
  }
  for (const client of clients) assert.deepEqual(client.got("n"), range(4));
});
