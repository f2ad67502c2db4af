// Packets from processes that have no clients: Redis emitters, and servers without a port or recovery.
// Invariant: a client has each packet once, or is not recovered.
import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "../cluster.mjs";
import { RECOVERY, cut, drain, range, reconnect, start } from "./servers.mjs";

for (const [mode, server] of [
  ["", {}],
  [", with recovery", RECOVERY],
]) {
  test(`all calls of a Redis emitter work, and wrong packets are reported${mode}`, async (t) => {
    const servers = await start(t, 2, { node: {}, server });
    const clients = await Promise.all(
      ["a", "b"].map((rooms, at) => servers.connect(servers[at], { nsp: "/other", rooms })),
    );
    const sizes = [3, 40, 300, 70_000];
    const numbers = [0, 200, 60_000, 4e9, 2 ** 50].flatMap((number) => [number, -1 - number / 2]);
    const values = [
      null,
      true,
      false,
      0.1,
      numbers,
      sizes.map((size) => ["é".repeat(size), range(size), { ...range(size) }]),
    ];
    await servers[1].run(({ io, seen }) => void io.of("/other").on("hello", (value) => seen.push(value)));
    await servers[0].run(async ({ emitter, node }, values) => {
      for (const wrong of ["", "[1]", Buffer.from([0xdd, 255, 255, 255, 255]), Buffer.alloc(1e5, 0x91)])
        await node.publish("socket.io#/#", wrong);
      await node.publish("socket.io-request#/#", '{"type":2,"opts":{"rooms":5}}');
      const other = (await emitter()).of("/other");
      other.emit("values", [values, Buffer.from([1]), [0, 1_500, -1].map((time) => new Date(time))]);
      other.to("a").emit("n", 0);
      other.except("a").emit("n", 1);
      other.in("b").socketsJoin("a");
      other.to(["a", "b"]).emit("n", 2);
      other.to("a").emit("n", 3);
      other.socketsLeave("a");
      other.to("a").emit("n", 4);
      other.serverSideEmit("hello", 5);
      other.disconnectSockets();
    }, values);
    await until("they are sent away", () => clients.every(({ connected }) => !connected));
    assert.deepEqual(
      clients.map((client) => client.got("n")),
      [
        [0, 2, 3],
        [1, 2, 3],
      ],
    );
    assert.deepEqual(clients[1].got("values"), [
      [values, Buffer.from([1]), [0, 1_500, -1].map((time) => new Date(time).toJSON())],
    ]);
    assert.deepEqual(
      await servers[1].run(({ seen, errors }) => [seen, errors.filter((error) => /emitter/.test(error)).length]),
      [[5], 5],
    );
  });
}

for (const fault of ["dies", "hangs"]) {
  test(`equal and different packets of workers come once, although the relay ${fault}`, async (t) => {
    const servers = await start(t, 3, { server: RECOVERY });
    const worker = await servers.add({ server: {} });
    await servers.know(4);
    const clients = [await servers.connect(servers[1]), await servers.connect(servers[2])];
    await worker.run(async ({ io, emitter, seen }) => {
      const redis = await emitter();
      seen.timer = setInterval(
        () => seen.push([redis.emit("n", seen.length), redis.emit("same", 0), io.emit("own", seen.length)]),
        10,
      );
    });
    const more = (count = clients[0].got("n").length + 30) =>
      until("more have come", () => clients[0].got("n").length > count);
    await more();
    await cut(clients[1]);
    if (fault === "dies") await servers[0].kill();
    else await servers[0].run(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4_500));
    await more();
    await reconnect(clients[1], await servers.add());
    const sent = await worker.run(({ seen }) => clearInterval(seen.timer) ?? seen.length);
    await until("all have come", () => clients.every((client) => client.got("same").length >= sent));
    await drain(worker, clients);
    assert.ok(clients[1].recovered);
    for (const client of clients)
      assert.deepEqual(
        [client.got("n"), client.got("own"), client.got("same").length],
        [range(sent), range(sent), sent],
      );
  });
}

for (const [mode, server] of [
  ["", {}],
  [", with recovery", RECOVERY],
]) {
  test(`a worker without a port may emit and close at once${mode}`, async (t) => {
    const servers = await start(t, 2, { server });
    const client = await servers.connect(servers[0]);
    await servers[1].run(async ({ io, createAdapter }, options) => {
      const worker = new io.constructor({ adapter: createAdapter(options) });
      worker.emit("n", 0);
      await worker.of("/").adapter.close();
    }, servers.replica?.options ?? {});
    await drain(servers[1], [client]);
    assert.deepEqual(client.got("n"), [0]);
  });
}

for (const sender of ["worker", "emitter"]) {
  test(`no client is recovered over a packet that the ${sender} sent while no server ran`, async (t) => {
    const servers = await start(t, 2);
    const client = await servers.connect(await servers.add({ server: RECOVERY }), { rooms: "a" });
    const emit = () =>
      servers[0].run(async ({ io, emitter }, sender) => (sender === "worker" ? io : await emitter()).emit("n"), sender);
    await servers.know(3);
    await emit();
    await until("it has come", () => client.got("n").length === 1);
    await servers[2].run(({ io }) => io.of("/").adapter.close());
    await servers[2].kill();
    await servers.know(2);
    await emit();
    await reconnect(client, await servers.add({ server: RECOVERY }));
    assert.equal(client.recovered, false);
  });
}
