// Connection state recovery on any process.
// `kill.mjs` tests it under load.
// Invariant: a client has each packet once, or is not recovered.
import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "../cluster.mjs";
import { RECOVERY, cut, drain, range, reconnect, start } from "./servers.mjs";

const emit = (server, room, ...values) =>
  server.run(({ io }, room, values) => values.forEach((value) => io.to(room).emit("n", value)), room, values);
const numbers = (client) => client.got("n").sort((a, b) => a - b);
const stateOf = (server, id) =>
  server.run(async ({ io }, id) => (await io.in(id).fetchSockets()).map(({ rooms, data }) => [[...rooms], data]), id);

/** A client that can be recovered: it has had a packet, and its session is written. */
async function player(servers, server, options) {
  const client = await servers.connect(server, { rooms: "a", ...options });
  await drain(server, [client]);
  return client;
}

test("recovery on three processes", async (t) => {
  const servers = await start(t, 3, { server: RECOVERY, settings: { online: true } });

  for (const [where, to] of [
    ["another process", 1],
    ["the same process", 0],
  ]) {
    await t.test(`a client gets its id, rooms, data and missed packets on ${where}`, async () => {
      const client = await player(servers, servers[0], { auth: { data: { name: "ada" } } });
      const { id } = client;
      await emit(servers[0], "a", 0);
      await until("the first has come", () => client.got("n").length === 1);
      await cut(client);
      await Promise.all([
        emit(servers[0], "a", 1),
        emit(servers[1], id, 2),
        emit(servers[2], [], 3),
        emit(servers[2], "b", -1),
      ]);
      await servers[2].run(({ io }) => {
        io.except("a").emit("n", -2);
        io.of("/other").emit("n", -3);
        io.to("a").emit("bytes", Buffer.from([1]));
      });
      await reconnect(client, servers[to]);
      for (const server of servers) await drain(server, [client]);
      assert.deepEqual(
        [client.recovered, client.id, numbers(client), client.got("bytes")],
        [true, id, range(4), [Buffer.from([1])]],
      );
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
      await until(
        "the old socket is gone",
        async () => (await servers[2].run(({ io, roomSize }, id) => roomSize(io, id), id)) === 1,
      );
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
      await server.run(
        ({ io, seen }, at) =>
          void (seen.timer = setInterval(() => io.to("busy").emit(`from ${at}`, seen.push(0) - 1), 2)),
        at,
      );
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

  for (const [route, isLoggedMeanwhile] of [
    [[1, 2], false],
    [[1, 2], true],
    [[1, 0], true],
  ]) {
    const when = isLoggedMeanwhile ? "while it is away" : "after its return";
    await t.test(`a client that goes to processes ${route} gets no packet again that is logged ${when}`, async () => {
      const client = await player(servers, servers[0]);
      const setLogging = (isOn) =>
        servers[0].run(async ({ io }, isOn) => {
          const { outbox } = io.of("/").adapter.fleet;
          // The outbox starts no write while it takes one to be running.
          await outbox.running;
          outbox.running = isOn ? undefined : Promise.resolve();
          if (isOn) io.to("nobody").emit("flush");
        }, isOn);
      await setLogging(false);
      await emit(servers[0], "a", 0, 1);
      await until("both have come", () => client.got("n").length === 2);
      await cut(client);
      await reconnect(client, servers[route[0]]);
      await drain(servers[route[0]], [client]);
      await cut(client);
      if (isLoggedMeanwhile) await setLogging(true);
      await reconnect(client, servers[route[1]]);
      if (!isLoggedMeanwhile) await setLogging(true);
      await drain(servers[0], [client]);
      assert.deepEqual([client.recovered, client.got("n")], [true, [0, 1]]);
    });
  }

  await t.test("a wrong session, offset or namespace is not recovered", async () => {
    const client = await player(servers, servers[0]);
    const [pid, offset] = [client._pid, client._lastOffset];
    const wrong = [
      { pid: "unknown", offset },
      { pid: "x".repeat(100_000), offset },
      { pid, offset: "1-1" },
      { pid, offset: `9999${offset}` },
    ];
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
    assert.deepEqual(
      [client.recovered, numbers(client), await stateOf(servers[1], id)],
      [true, [0, 1], [[[id, "a"], { level: 7 }]]],
    );
  });
});

test("packets whose write is slow come once, whether the client had them or not", async (t) => {
  const servers = await start(t, 2, { server: RECOVERY });
  const client = await player(servers, servers[0]);
  for (const server of servers) {
    await server.run(({ io, seen }) => {
      const { writer } = io.of("/").adapter.fleet;
      const command = writer.command.bind(writer);
      const isSlow = (words) => seen.length === 0 && words[0] === "XADD" && words.at(-1).includes('["n",');
      writer.command = (words, manner) =>
        isSlow(words) ? new Promise((go) => seen.push(go)).then(() => command(words, manner)) : command(words, manner);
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
  const servers = await start(t, 2, {
    node: {},
    server: { connectionStateRecovery: { maxDisconnectionDuration: 1_000 } },
  });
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
  await until("the stream is trimmed", () =>
    servers[1].run(async ({ node }) => (await node.command("XRANGE", "socket.io:log", "-", "0-1000")).length === 0),
  );
  await reconnect(away, servers[1]);
  assert.deepEqual([away.recovered, away.got("n")], [false, []]);
  servers[2].child.kill("SIGCONT");
  await until(
    "the client of the stopped process has all, or is disconnected",
    () => !behind.connected || behind.got("n").length === 2_000,
  );
  assert.deepEqual(behind.got("n"), range(behind.got("n").length));
});

test("flushes and deletes under load cost no packet, connection or session", async (t) => {
  const servers = await start(t, 3, { node: {}, server: RECOVERY });
  const [away, ...clients] = await Promise.all([0, 0, 1, 2].map((at) => player(servers, servers[at])));
  await servers.add({ server: {} });
  await servers.know(4);
  await cut(away);
  for (const [at, server] of servers.entries()) {
    await server.run(
      ({ io, seen }, at) => void (seen.timer = setInterval(() => io.emit(`from ${at}`, seen.push(0) - 1), 3)),
      at,
    );
  }
  for (const round of range(12)) {
    // One reader is behind at each flush.
    await servers[round % 3].run(
      () => void setImmediate(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100)),
    );
    await servers[3].run(
      async ({ node }, round) =>
        round % 2 ? node.del(...(await node.command("KEYS", "*"))) : node.command("FLUSHALL"),
      round,
    );
    await drain(servers[round % 4], clients);
  }
  await until("the sessions are written again", () =>
    servers[1].run(async ({ node }) => (await node.command("KEYS", "*:session:*")).length === 4),
  );
  await reconnect(away, servers[1]);
  for (const [at, server] of servers.entries()) {
    const sent = await server.run(({ seen }) => clearInterval(seen.timer) ?? seen.length);
    await drain(server, [away, ...clients]);
    for (const client of [away, ...clients]) assert.deepEqual(client.got(`from ${at}`), range(sent));
  }
});

test("the log and the sessions keep to their shares of a small state", async (t) => {
  const servers = await start(t, 3, { node: { config: '[cluster]\nstate_max = "4 MiB"' }, server: RECOVERY });
  const [away, ...clients] = await Promise.all([0, 1, 2].map((at) => player(servers, servers[at])));
  await cut(away);
  await servers[0].run(
    ({ io }) => void Array.from({ length: 1_000 }, (_, at) => io.to("a").emit("n", at, "x".repeat(8_000))),
  );
  await until("all have come", () => clients.every((client) => client.got("n").length >= 1_000), 60_000);
  await reconnect(away, servers[1]);
  for (const client of [away, ...clients]) assert.deepEqual(client.got("n"), range(1_000));
  for (const at of range(100))
    await cut(await servers.connect(servers[at % 3], { rooms: "b", auth: { data: "x".repeat(50_000) } }));
  await servers[0].run(({ io }) => io.to("a").emit("large", "x".repeat(2 << 20)));
  await until("it has come", () => clients.every((client) => client.got("large").length === 1));
  await until("the state is small", () =>
    servers[0].run(async ({ node }) => (await node.status()).state_bytes < (4 << 20) / 4),
  );
  assert.match(String(await servers[0].run(({ errors }) => errors)), /their share of cluster.state_max/);
});

test("servers start and recover clients while the state is full", async (t) => {
  const servers = await start(t, 1, { node: { config: '[cluster]\nstate_max = "4 MiB"' } });
  await servers[0].run(async ({ node }) => {
    for (const size of [50_000, 1])
      while (await node.set(`leak:${Math.random()}`, "x".repeat(size)).catch(() => false));
  });
  const own = { server: RECOVERY, settings: { key: "own", online: true } };
  const client = await player(servers, await servers.add(own));
  await cut(client);
  await emit(servers[1], "a", 0);
  await reconnect(client, await servers.add(own));
  assert.deepEqual([client.recovered, client.got("n")], [true, [0]]);
});

test("a packet that the log refuses disconnects its audience alone, and one that is written twice comes once", async (t) => {
  const servers = await start(t, 2, { server: RECOVERY });
  const [member, other] = [await player(servers, servers[1]), await player(servers, servers[1], { rooms: "b" })];
  await servers[0].run(({ io }) => io.to("a").emit("n", "x".repeat(17 << 20)));
  await until("the member is told", () => !member.connected);
  await reconnect(member, servers[0]);
  await servers[0].run(({ io }) => {
    const { writer } = io.of("/").adapter.fleet;
    writer.command = async (...args) => {
      delete writer.command;
      await writer.command(...args);
      throw Object.assign(new Error("a planted failure"), { code: "UNKNOWN" });
    };
    io.to("b").emit("n", 0);
  });
  await drain(servers[0], [other]);
  assert.deepEqual([member.recovered, other.got("n")], [false, [0]]);
});

test("quiet clients are recovered when the log has left their offsets behind", async (t) => {
  const servers = await start(t, 2, { server: RECOVERY, settings: { recoveryBytesMax: 20_000 } });
  const [quiet, deaf, loser] = await Promise.all(
    ["a", "a", "busy"].map((rooms) => player(servers, servers[0], { rooms })),
  );
  await drain(servers[0], [quiet, deaf, loser]);
  const never = await servers.connect(servers[0], { rooms: "a" });
  // These two have dead connections, which their server does not know.
  for (const client of [deaf, loser]) client.io.engine.transport.ws.onmessage = null;
  await emit(servers[0], "busy", ...range(300));
  const isNoted = ({ io }, id) => io.of("/").adapter.recovery.held.get(id).spans[0].until.index > 300;
  await until("the quiet time is noted", () => servers[0].run(isNoted, deaf.id));
  await Promise.all([cut(quiet), cut(never)]);
  await emit(servers[0], "a", 0);
  await servers[0].run(({ io }, id) => io.of("/").sockets.get(id).leave("a"), deaf.id);
  await Promise.all([cut(deaf), cut(loser)]);
  await until("the sessions are written", () =>
    servers[0].run(({ io }) => io.of("/").sockets.size === 0 && !io.of("/").adapter.fleet.writes.running),
  );
  const clients = [quiet, never, deaf, loser];
  await Promise.all(clients.map((client) => reconnect(client, servers[1])));
  await drain(servers[0], clients);
  assert.deepEqual(
    clients.map((client) => [client.recovered, client.got("n")]),
    [
      [true, [0]],
      [true, [0]],
      [true, [0]],
      [false, []],
    ],
  );
});

test("broadcasts go on after the stream has gone back to an older state", async (t) => {
  const servers = await start(t, 2, { node: {}, server: RECOVERY });
  const clients = [await player(servers, servers[0]), await player(servers, servers[1])];
  await servers[0].run(({ node }) =>
    node.transaction([
      ["DEL", "socket.io:log"],
      ["XADD", "socket.io:log", "0-1", "m", ""],
    ]),
  );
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
