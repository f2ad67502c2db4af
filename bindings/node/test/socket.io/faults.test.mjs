// The guarantees of quorate's adapter beyond the features: routing, deaths, stalls, limits, who is online, and closing.
// Invariant: a request that ends before its timeout of a minute has not waited for it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "../cluster.mjs";
import { RECOVERY, drain, range, start } from "./servers.mjs";

const MODES = [
  ["", {}],
  [", with recovery", { server: RECOVERY }],
];
const PATIENT = { requestTimeoutMs: 60_000 };
const errorsOf = (server) => server.run(({ errors }) => errors);
const membersOf = async (server, ...room) =>
  (await server.run(({ io, roomMembers }, room) => roomMembers(io, ...room), room)).sort();
const sizeOf = (server, ...room) => server.run(({ io, roomSize }, room) => roomSize(io, ...room), room);
const ids = (...clients) => clients.map(({ id }) => id).sort();
const spread = (servers, options) => Promise.all(servers.map((server) => servers.connect(server, options)));
/** Stops the event loop of a server, while its node goes on. */
const block = (server) =>
  server.run(() => void setImmediate(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)));

test("a room's broadcasts go only to processes with members", async (t) => {
  const servers = await start(t, 3, { node: {} });
  const member = await servers.connect(servers[1], { rooms: "a" });
  await servers[2].run(({ io, seen }) => {
    const { handle } = io.of("/").adapter.fleet;
    const { onMessage } = handle;
    handle.onMessage = (channel, payload) => onMessage(channel, payload, seen.push(channel));
  });
  member.on("ask", (ack) => ack(1));
  await servers[0].run(({ io }) => io.to("a").emit("news") && io.to(["a", "b"]).emit("news"));
  assert.deepEqual(await servers[0].run(({ io }) => io.to("a").timeout(60_000).emitWithAck("ask")), [1]);
  await drain(servers[0], [member, await servers.connect(servers[2])]);
  assert.deepEqual(await servers[2].run(({ seen }) => seen.filter((channel) => channel.includes('"a"'))), []);
  // So a process without members holds up no request.
  await block(servers[2]);
  assert.deepEqual(await servers[0].run(({ io }) => io.to("a").timeout(60_000).emitWithAck("ask")), [1]);
});

for (const [mode, options] of MODES) {
  test(`local delivery needs no other process${mode}`, async (t) => {
    const servers = await start(t, 3, { ...options, isApart: true });
    const client = await servers.connect(servers[0], { rooms: "a" });
    await Promise.all([servers[1].kill(), servers[2].kill()]);
    const isSent = await servers[0].run(({ io }, id) => {
      let isSent = false;
      const socket = io
        .of("/")
        .sockets.get(id)
        .onAnyOutgoing(() => (isSent = true));
      io.to("a").emit("news", 1);
      const atOnce = isSent;
      socket.emit("news", 2);
      socket.disconnect();
      return atOnce;
    }, client.id);
    await until("it is disconnected", () => !client.connected);
    assert.deepEqual([isSent, client.got("news")], [true, [1, 2]]);
  });

  for (const [place, isApart] of [
    ["one host", false],
    ["three hosts", true],
  ]) {
    test(`requests end when the process that they wait for dies, on ${place}${mode}`, async (t) => {
      const servers = await start(t, 3, { ...options, isApart, settings: PATIENT });
      const [silent, ...others] = await spread(servers, { rooms: "a" });
      for (const client of others) client.on("ask", (ack) => ack(client.id));
      await servers[2].run(({ io }) => void io.on("ask", (ack) => ack("server")));
      const ask = () =>
        servers[1].run(({ io }) =>
          Promise.all(
            [io.to("a").timeout(600_000).emitWithAck("ask"), io.serverSideEmitWithAck("ask")].map((asked) =>
              asked.then(
                (answers) => ["complete", answers.sort()],
                ({ code, responses }) => [code, responses.sort()],
              ),
            ),
          ),
        );
      const outcomes = (code) => [
        [code, ids(...others)],
        [code, ["server"]],
      ];
      // The victim has confirmed the first requests, and never sees the later ones.
      const confirmed = ask();
      await until("the victim's client is asked", () => silent.got("ask").length > 0);
      await block(servers[0]);
      const [unseen, fetched] = [
        ask(),
        servers[1].run(async ({ io }) => (await io.fetchSockets()).map(({ id }) => id)),
      ];
      await until("the others are asked again", () => others[1].got("ask").length === 2);
      // Each answer is ahead of a later one on the same path.
      await Promise.all(others.map((client) => client.emitWithAck("join", "a")));
      await servers[2].run(({ io }) => void io.to("a").emit("barrier"));
      await until("the answers have arrived", () => others[0].got("barrier").length > 0);
      await servers[0].kill();
      assert.deepEqual([await confirmed, await unseen], [outcomes("GONE"), outcomes("GONE")]);
      assert.deepEqual(await ask(), outcomes("complete"));
      assert.deepEqual((await fetched).sort(), ids(...others));
    });
  }

  test(`a broadcast outlasts the death of a process that owes it no answer${mode}`, async (t) => {
    const servers = await start(t, 3, { ...options, node: {} });
    await servers.haveThreeVoters();
    const [quick, slow] = [await servers.connect(servers[0]), await servers.connect(servers[2])];
    let answer;
    quick.on("ask", (ack) => ack("quick"));
    slow.on("ask", (ack) => (answer = ack));
    const asked = servers[1].run(({ io }) => io.timeout(600_000).emitWithAck("ask"));
    await until("both are asked", () => answer && quick.got("ask").length > 0);
    await quick.emitWithAck("join", "a");
    await servers[0].run(({ io }) => io.fetchSockets().then(() => {}));
    await servers[0].kill();
    await until(
      "it is gone",
      () => servers[1].run(async ({ io }) => (await io.of("/").adapter.serverCount()) === 2),
      30_000,
    );
    answer("slow");
    assert.deepEqual(await asked, ["quick", "slow"]);
  });

  test(`a process that lives and does not answer is a timeout${mode}`, async (t) => {
    const servers = await start(t, 2, { ...options, settings: { requestTimeoutMs: 400 } });
    await block(servers[1]);
    await assert.rejects(
      servers[0].run(({ io }) => io.fetchSockets()),
      { code: "TIMEOUT" },
    );
  });

  test(`a process that was stopped comes back with its rooms${mode}`, async (t) => {
    const servers = await start(t, 3, { ...options, isApart: true, settings: { ...PATIENT, online: true } });
    const clients = await spread(servers, { rooms: "a" });
    const leaver = await servers.connect(servers[2], { rooms: "a" });
    servers[2].child.kill("SIGSTOP");
    const count = () => servers[0].run(async ({ io }) => (await io.fetchSockets()).length);
    const early = count();
    await until("its row is gone", () =>
      servers[0].run(async ({ node }) => (await node.hlen("socket.io:servers")) === 2),
    );
    await servers[0].run(({ io }) => io.to("a").emit("news", 1));
    const late = [count(), sizeOf(servers[0], "a")];
    await assert.rejects(
      servers[0].run(({ io }) => io.in("a").timeout(500).fetchSockets()),
      { code: "TIMEOUT" },
    );
    servers[2].child.kill("SIGCONT");
    assert.deepEqual(await Promise.all([early, ...late]), [4, 4, 4]);
    leaver.disconnect();
    await servers.know(3);
    await until(
      "its members are back",
      async () => String(await membersOf(servers[0], "a")) === String(ids(...clients)),
    );
    await drain(servers[0], clients);
    assert.deepEqual(clients[2].got("news"), [1]);
    assert.equal(await servers[0].run(async ({ io }) => (await io.in("a").fetchSockets()).length), 3);
  });

  test(`a closed server sends its last broadcasts, leaves, and lets its process end${mode}`, async (t) => {
    const servers = await start(t, 3, { ...options, settings: { online: true } });
    const clients = await spread(servers, { rooms: "a" });
    await servers[2].run(async (context) => {
      const { io } = context;
      context.isClosing = true;
      for (const socket of io.of("/").sockets.values()) socket.on("disconnect", () => io.emit("left", socket.id));
      await context.close();
      setImmediate(() => process.disconnect());
    });
    assert.equal(await servers[2].ended, 0);
    await servers.know(2);
    await until("the last broadcast arrives", () => clients[0].got("left").length === 1);
    assert.deepEqual([await membersOf(servers[0]), await errorsOf(servers[0])], [ids(clients[0], clients[1]), []]);
  });
}

test("broadcasts that a stop has interrupted arrive once and in order, but not in a room joined later", async (t) => {
  const servers = await start(t, 3, { isApart: true });
  const clients = await spread(servers, { rooms: ["a", "b"] });
  await servers[0].run(({ io }) => io.to("later").emit("early"));
  // The count of a later message shows that the broadcast is no longer under way.
  await servers[0].run(({ node }) => node.publish("barrier", ""));
  await clients[2].emitWithAck("join", "later");
  await servers[0].run(({ io, seen }) => {
    seen.timer = setInterval(() => io.to(seen.length % 3 ? "a" : ["a", "b"]).emit("n", seen.push(0) - 1), 10);
  });
  servers[2].child.kill("SIGSTOP");
  await until("its row is gone", () =>
    servers[1].run(async ({ node }) => (await node.hlen("socket.io:servers")) === 2),
  );
  servers[2].child.kill("SIGCONT");
  const before = clients[1].got("n").length;
  await until("the later ones arrive", () => clients[2].got("n").at(-1) > before + 50, 30_000);
  const sent = await servers[0].run(({ seen }) => clearInterval(seen.timer) ?? seen.length);
  await drain(servers[0], clients);
  assert.deepEqual([clients[2].got("n"), clients[2].got("early"), await errorsOf(servers[2])], [range(sent), [], []]);
});

test("a loss that the sender cannot make up for is reported", async (t) => {
  // The node keeps the first messages, and the adapter the last three.
  const moreConfig = '[pubsub]\nmessage_max = "4 MiB"\noutbox_max = "4 MiB"';
  const servers = await start(t, 3, { isApart: true, moreConfig });
  const client = await servers.connect(servers[2], { rooms: "a" });
  servers[2].child.kill("SIGSTOP");
  await until("its row is gone", () =>
    servers[0].run(async ({ node }) => (await node.hlen("socket.io:servers")) === 2),
  );
  await servers[0].run(({ io }) => {
    for (let n = 0; n < 8; n++) io.to("a").emit("n", n, "x".repeat(1 << 20));
  });
  // Otherwise the outbox could empty before the node has seen all of them.
  await servers[0].run(({ node }) => node.publish("barrier", ""));
  servers[2].child.kill("SIGCONT");
  await until("the last one arrives", () => client.got("n").includes(7), 30_000);
  assert.deepEqual(client.got("n"), [0, 1, 2, 5, 6, 7]);
  assert.match(String(await errorsOf(servers[2])), /LOST messages .* missing/);
});

test("a stopped process counts as dead after its limit, or when it is killed", async (t) => {
  const servers = await start(t, 2, { node: {}, settings: PATIENT });
  const [first, second] = [await servers.add({ node: { hangTimeoutMs: 2_000 } }), await servers.add()];
  await servers.know(4);
  await servers.haveThreeVoters();
  await spread(servers);
  const count = () => servers[0].run(async ({ io }) => (await io.fetchSockets()).length);
  first.child.kill("SIGSTOP");
  assert.equal(await count(), 3);
  await first.kill();
  await servers.haveThreeVoters(servers.living());
  second.child.kill("SIGSTOP");
  const counted = count();
  await until("its row is gone", () =>
    servers[0].run(async ({ node }) => (await node.hlen("socket.io:servers")) === 2),
  );
  await second.kill();
  assert.equal(await counted, 2);
});

test("fetchSockets outlasts an outage that is longer than its timeout", async (t) => {
  const servers = await start(t, 2, { isApart: true, settings: { requestTimeoutMs: 3_000 } });
  await spread(servers);
  // A node is ready before it votes, and the other goes on if it stops before that.
  await until("two voters", () => servers[0].run(async ({ node }) => (await node.status()).voters.length === 2));
  servers[1].child.kill("SIGSTOP");
  await until("the other halts", () => servers[0].run(({ io }) => io.of("/").adapter.fleet.isHalted));
  const counted = servers[0].run(async ({ io }) => (await io.fetchSockets()).length);
  await assert.rejects(
    servers[0].run(({ io }) => io.timeout(4_000).fetchSockets()),
    { code: "TIMEOUT" },
  );
  servers[1].child.kill("SIGCONT");
  assert.equal(await counted, 2);
});

test("a broadcast that uWebSockets.js would publish does not overtake packets that are held back", async (t) => {
  const servers = await start(t, 2);
  await servers[0].run(({ io }) => {
    // Socket.IO replaces this method on uWebSockets.js, with one that does not call `write` unless rooms are excluded.
    const memory = Object.getPrototypeOf(Object.getPrototypeOf(Object.getPrototypeOf(io.of("/").adapter)));
    const { broadcast } = memory;
    memory.broadcast = function (packet, opts) {
      if (opts.except.size > 0) return broadcast.call(this, packet, opts);
      this.apply(opts, ({ conn }) => conn.transport.socket.send(`42${JSON.stringify(packet.data)}`));
    };
    io.on("connection", (socket) =>
      socket.on("enter", () => {
        socket.join("table");
        socket.emit("state");
        io.to("table").emit("change");
      }),
    );
  });
  const client = await servers.connect(servers[0]);
  client.emit("enter");
  await until("both arrive", () => client.events.length === 2);
  assert.deepEqual(client.events, [["state"], ["change"]]);
});

test("slow requests share their roll calls", async (t) => {
  const servers = await start(t, 3, { settings: { requestTimeoutMs: 1_000 } });
  await servers[1].run(({ io, seen }) => void (io.of("/").adapter.fleet.requests.answerRollCall = () => seen.push(0)));
  await block(servers[2]);
  await servers[0].run(({ io }) => Promise.allSettled(Array.from({ length: 500 }, () => io.fetchSockets())));
  assert.ok((await servers[1].run(({ seen }) => seen.length)) <= 10);
});

test("who is online, and which rooms there are, is right after all keys were deleted", async (t) => {
  const servers = await start(t, 3, { node: {}, settings: { online: true } });
  const clients = await spread(servers, { rooms: "a" });
  await servers[0].run(async ({ node }) => node.del(...(await node.command("KEYS", "*"))));
  assert.deepEqual(await membersOf(servers[1], "a"), ids(...clients));
  assert.deepEqual(
    await servers[2].run(async ({ io, allRooms }) => [...(await allRooms(io))].sort()),
    [...ids(...clients), "a"].sort(),
  );
  await until("the set is written again", () =>
    servers[0].run(async ({ io }) => (await io.of("/").adapter.online.size("a")) === 3),
  );
});

test("who is online is right after joins, leaves and a crash", async (t) => {
  const servers = await start(t, 3, { settings: { online: true } });
  const clients = await spread(servers, { rooms: "a" });
  const other = await servers.connect(servers[1], { nsp: "/other", rooms: "a" });
  assert.deepEqual(
    [await membersOf(servers[0], "a"), await sizeOf(servers[1], "a"), await sizeOf(servers[1], "nobody")],
    [ids(...clients), 3, 0],
  );
  assert.deepEqual(await servers[0].run(({ io, roomMembers }) => roomMembers(io.of("/other"), "a")), [other.id]);
  await clients[1].emitWithAck("leave", "a");
  assert.deepEqual(
    [await membersOf(servers[0], "a"), await sizeOf(servers[0]), await sizeOf(servers[0], clients[1].id)],
    [ids(clients[0], clients[2]), 3, 1],
  );
  await servers[1].run(({ io, roomSize, seen }) => {
    io.on("connection", (socket) =>
      seen.push(roomSize(io), new Promise((resolve) => socket.on("disconnect", () => resolve(roomSize(io))))),
    );
  });
  const guest = await servers.connect(servers[1]);
  assert.equal(await servers[1].run(({ seen }) => seen[0]), 4, "a process counts its own socket at once");
  guest.disconnect();
  assert.equal(await servers[1].run(({ seen }) => seen[1]), 3);
  await servers[0].kill();
  await until("the dead process' member is gone", async () => (await sizeOf(servers[1], "a")) === 1);
  assert.deepEqual(await membersOf(servers[2]), ids(clients[1], clients[2]));
  // The sets would lack the members of this one.
  const plain = await servers.connect(await servers.add({ settings: {} }), { rooms: "a" });
  await servers.know(3);
  assert.deepEqual(await membersOf(servers[1], "a"), ids(clients[2], plain));
});

test("rooms, sockets and namespaces leave nothing behind", async (t) => {
  const server = { ...RECOVERY, cleanupEmptyChildNamespaces: true };
  const servers = await start(t, 2, { node: {}, server, settings: { online: true } });
  const count = () =>
    servers[0].run(async ({ io, node }) => {
      const { fleet, recovery, connected, joining } = io.of("/").adapter;
      const tables = [
        fleet.channels.held,
        fleet.adapters,
        fleet.requests.pending,
        fleet.writes.waiting,
        fleet.log.unread,
        recovery.held,
        connected,
        joining,
      ];
      return String([(await node.channels()).length, await node.command("DBSIZE"), ...tables.map(({ size }) => size)]);
    });
  await drain(servers[0], []);
  await until("nothing is under way", async () => (await count()).endsWith("0,0,0,0,0,0"));
  const before = await count();
  await servers[0].run(
    ({ io }) => void io.use((socket, next) => next(socket.handshake.auth.isRefused && new Error("refused"))),
  );
  await assert.rejects(servers.connect(servers[0], { auth: { isRefused: true } }), /refused/);
  const client = await servers.connect(servers[0], { rooms: [...range(3_000).map(String), "x".repeat(100_000)] });
  await servers.connect(servers[0], { nsp: "/dynamic-1", rooms: "a" });
  await servers[1].run(({ io }) => io.socketsJoin("more") ?? io.to("x".repeat(100_000)).emit("news", 1));
  await until("a room with a long name works", () => client.got("news").length === 1);
  servers.disconnect();
  await until("all is as before", async () => (await count()) === before);
  assert.deepEqual(await errorsOf(servers[0]), []);
});

test("a process with more rooms than subscriptions gets each broadcast once", async (t) => {
  const servers = await start(t, 2, { node: { config: "[pubsub]\nsubscriptions_per_subscriber_max = 32" } });
  const client = await servers.connect(servers[1], { rooms: range(100).map(String) });
  await servers[0].run(({ io }) => Array.from({ length: 100 }, (_, at) => io.to(String(at)).emit("n", at)));
  await drain(servers[0], [client]);
  assert.deepEqual(client.got("n"), range(100));
  assert.equal(await servers[0].run(async ({ io }) => (await io.in(["0", "99"]).fetchSockets()).length), 1);
  assert.match(String(await errorsOf(servers[1])), /^FULL .*too many rooms.*32/);
});

test("strangers on the channels, and data that cannot be sent, break nothing", async (t) => {
  const servers = await start(t, 2, { node: {}, settings: PATIENT });
  const clients = await spread(servers);
  await servers[0].run(({ node }) =>
    node.psubscribe("*", () => {}).then(() => node.publish("socket.io:everyone", "what is this, then?")),
  );
  assert.equal(await servers[0].run(async ({ io }) => (await io.fetchSockets()).length), 2);
  assert.match(String(await errorsOf(servers[1])), /not from this adapter/);
  await assert.rejects(
    servers[0].run(({ io }) => io.emit("news", 1n)),
    /BigInt/,
  );
  await servers[0].run(({ io }) => io.to("nobody").emit("news", "x".repeat(17 << 20)));
  await until("the size is refused", async () => /exceeds message_max/.test(await errorsOf(servers[0])));
  await servers[1].run(({ io }) => io.of("/").sockets.forEach((socket) => (socket.data.socket = socket.data)));
  await assert.rejects(
    servers[0].run(({ io }) => io.fetchSockets()),
    /could not answer/,
  );
  await drain(servers[0], clients);
});

test("a process that is too slow reports its loss", async (t) => {
  const servers = await start(t, 2, { node: { config: '[pubsub.subscriber]\nhard = "64 KiB"\nsoft = "64 KiB"' } });
  const client = await servers.connect(servers[1], { rooms: "a" });
  await servers[1].run(({ io, fs }, file) => {
    io.on("stand", () => {
      while (!fs.existsSync(file));
    });
  }, `${servers.folder}/go`);
  await servers[0].run(async ({ io, node, fs }, file) => {
    io.serverSideEmit("stand");
    for (let at = 0; at < 4_000; at += 1) {
      io.to("a").except("a").emit("flood");
      io.except("a").emit("flood");
      if (at % 1_000 === 999) await new Promise(setImmediate).then(() => node.publish("wait", ""));
    }
    fs.writeFileSync(file, "");
  }, `${servers.folder}/go`);
  await drain(servers[0], [client]);
  assert.match(String(await errorsOf(servers[1])), /LOST messages are missing: this process was too slow/);
});

test("a client is sent to try again if its dynamic namespace closes while it connects", async (t) => {
  const servers = await start(t, 2, { server: { cleanupEmptyChildNamespaces: true } });
  const first = await servers.connect(servers[0], { nsp: "/dynamic-1" });
  await servers[0].run(({ io }) => {
    const nsp = io.of("/dynamic-1");
    const { fleet } = nsp.adapter;
    const { whenStarted } = fleet;
    fleet.whenStarted = () => Object.assign(fleet, { whenStarted }).whenStarted(nsp.local.disconnectSockets());
  });
  await assert.rejects(servers.connect(servers[0], { nsp: first.nsp }), /transport close/);
  await drain(servers[1], [await servers.connect(servers[0], { nsp: first.nsp })]);
});

test("a broadcast that the parser refuses throws for its sender, and ends no process", async (t) => {
  const servers = await start(t, 2);
  const client = await servers.connect(servers[1]);
  for (const server of servers) {
    await server.run(({ io }) => {
      const { encode } = io.encoder;
      io.encoder.encode = (packet) => (packet.data?.[0] === "refused" ? null.refuse : encode.call(io.encoder, packet));
    });
  }
  await assert.rejects(servers[0].run(({ io }) => io.emit("refused")));
  await assert.rejects(servers[0].run(({ io }) => io.timeout(50).emit("refused", () => {})));
  await until("the request has timed out", () =>
    servers[0].run(({ io }) => io.of("/").adapter.fleet.requests.pending.size === 0),
  );
  await drain(servers[0], [client]);
  assert.deepEqual(await errorsOf(servers[0]), []);
  assert.equal((await errorsOf(servers[1])).filter((error) => /the parser has refused/.test(error)).length, 2);
});

test("applications with different keys share a cluster and nothing else", async (t) => {
  const servers = await start(t, 2);
  const other = await servers.connect(await servers.add({ settings: { key: "other" } }));
  await servers[0].run(({ io }) => io.emit("news"));
  await drain(servers[0], [await servers.connect(servers[1])]);
  await drain(servers[2], [other]);
  assert.deepEqual([other.got("news"), await sizeOf(servers[0]), await sizeOf(servers[2])], [[], 1, 1]);
});

test("a process whose node has stopped takes no clients", async (t) => {
  const servers = await start(t, 1, { node: {} });
  await servers[0].run(({ node }) => node.handle.shared.happened("stopped", "a planted failure", false));
  await assert.rejects(servers.connect(servers[0]));
  assert.match(String(await errorsOf(servers[0])), /STOPPED .*takes no clients: a planted failure/);
});

test("the start of a server makes the others read only its row", async (t) => {
  const servers = await start(t, 2);
  await servers[0].run(({ io, seen }) => {
    const { reader } = io.of("/").adapter.fleet;
    const command = reader.command.bind(reader);
    reader.command = (words, manner) => (seen.push(words[0]), command(words, manner));
  });
  await servers.add();
  await servers.know(3);
  assert.deepEqual(new Set(await servers[0].run(({ seen }) => seen)), new Set(["HMGET"]));
});
