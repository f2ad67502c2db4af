// `attach`: clients whose requests go to any process. Real balancers are in `cluster-tests/games/socketio`.
import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "../cluster.mjs";
import { drain, start, through } from "./servers.mjs";

const KINDS = [["polling"], ["polling", "websocket"]];
const poll = (server, sid, options) =>
  fetch(`http://127.0.0.1:${server.port}/socket.io/?EIO=4&transport=polling${sid ? `&sid=${sid}` : ""}`, options);
const open = async (server) => JSON.parse((await (await poll(server)).text()).slice(1)).sid;
const isPolled = (server, sid) =>
  server.run(({ io }, sid) => io.engine.clients[sid]?.transport.writable ?? "closed", sid);

async function forwarded(servers, owner, others, transports) {
  const client = await servers.connect(owner, { transports, agent: through(owner, others) });
  await until("it has its transport", () => client.io.engine.transport.name === transports.at(-1));
  return client;
}

test("forwarding on three processes", async (t) => {
  const servers = await start(t, 3, { isAttached: true, passSockets: false, server: { cors: { origin: true } } });
  const [owner, ...others] = servers;

  for (const transports of KINDS) {
    await t.test(`text and bytes go both ways by ${transports.at(-1)}`, async () => {
      const client = await forwarded(servers, owner, others, transports);
      for (const value of ["é", "x".repeat(900_000), Buffer.alloc(300_000, 7)])
        assert.deepEqual(await client.emitWithAck("echo", value), value);
      await drain(others[0], [client]);
      client.disconnect();
      await until("the owner sees the end", () => owner.run(({ io }) => io.engine.clientsCount === 0));
    });
  }

  await t.test("the owner sees the client's request, and the client the owner's response", async () => {
    await owner.run(({ io }) => {
      io.engine.generateId = () => `own${Math.random()}`;
      io.engine.on("headers", (headers, request) => {
        headers["set-cookie"] = [request.headers.cookie ?? "", `from=${request.socket.remoteAddress}`];
      });
    });
    const sid = await open(owner);
    assert.match(sid, /_own/);
    await owner.run(({ io }, sid) => void io.engine.clients[sid].send("x".repeat(5_000)), sid);
    const response = await poll(others[0], sid, { headers: { cookie: "a=1", "quorate-request": "nonsense" } });
    assert.deepEqual(
      [response.headers.getSetCookie(), response.headers.get("content-encoding")],
      [["a=1", "from=127.0.0.1"], "gzip"],
    );
    assert.equal((await response.text()).length, 5_001);
  });

  await t.test("a poll that is broken off ends its session", async () => {
    const [sid, stop] = [await open(owner), new AbortController()];
    poll(others[0], sid, { signal: stop.signal }).catch(() => {});
    await until("the poll waits", () => isPolled(owner, sid));
    stop.abort();
    await until("the session ends", async () => (await isPolled(owner, sid)) === "closed");
  });

  await t.test("unknown sessions and large bodies are refused", async () => {
    const sid = await open(owner);
    for (const wrong of ["x", `${sid}x`, "0".repeat(13) + sid.slice(13), `${sid.slice(0, 13)}${"a".repeat(12)}_x`]) {
      const response = await poll(others[0], wrong, { headers: { origin: "http://localhost" } });
      assert.deepEqual(
        [response.status, (await response.json()).code, response.headers.get("access-control-allow-origin")],
        [400, 1, "http://localhost"],
      );
    }
    assert.equal(
      await poll(others[0], sid, { method: "POST", body: "4".repeat(3e6) }).then(
        ({ ok }) => ok,
        () => false,
      ),
      false,
    );
    await drain(owner, [await forwarded(servers, owner, others, KINDS[0])]);
  });

  await t.test("a forwarder that closes lets its process end", async () => {
    const clients = await Promise.all(KINDS.map((transports) => forwarded(servers, owner, [others[1]], transports)));
    await others[1].run(async (context) => {
      context.isClosing = true;
      await context.close();
      setImmediate(() => process.disconnect());
    });
    assert.equal(await others[1].ended, 0);
    await until("its clients are told", () => clients.every(({ connected }) => !connected));
  });
});

test(
  "a passed WebSocket outlasts the process that has accepted it",
  { skip: process.platform !== "linux" },
  async (t) => {
    const servers = await start(t, 3, { isAttached: true });
    const [owner, ...others] = servers;
    const clients = await Promise.all(others.map((other) => forwarded(servers, owner, [other], KINDS[1])));
    const sockets = await owner.run(({ io }) =>
      Object.values(io.engine.clients).map(({ transport }) => transport.socket._socket.constructor.name),
    );
    assert.deepEqual(sockets, ["Socket", "Socket"]);
    const value = Buffer.alloc(300_000, 7);
    await others[0].kill();
    await others[1].run(async (context) => {
      context.isClosing = true;
      await context.close();
      setImmediate(() => process.disconnect());
    });
    assert.equal(await others[1].ended, 0);
    for (const client of clients) assert.deepEqual(await client.emitWithAck("echo", value), value);
    for (const client of clients) client.disconnect();
    await until("the owner sees the ends", () => owner.run(({ io }) => io.engine.clientsCount === 0));
  },
);

test("a WebSocket is passed beside another server and a timeout", { skip: process.platform !== "linux" }, async (t) => {
  const servers = await start(t, 2, { isAttached: true });
  const [owner, other] = servers;
  await other.run(({ io, http, seen }) => {
    http.setTimeout(60_000);
    new io.constructor(http, { path: "/admin", destroyUpgradeTimeout: 200 });
    http.on("upgrade", () => setTimeout(() => seen.push("the other server has given up"), 200));
  });
  const client = await forwarded(servers, owner, [other], KINDS[1]);
  await until("the other server has given up", () => other.run(({ seen }) => seen.length > 0));
  await other.kill();
  assert.equal(await client.timeout(10_000).emitWithAck("echo", "still here"), "still here");
});

for (const [place, isApart] of [
  ["one host", false],
  ["three hosts", true],
]) {
  test(`the clients of a dead owner are told without a ping, on ${place}`, async (t) => {
    const servers = await start(t, 3, { isAttached: true, isApart });
    const [owner, ...others] = servers;
    const clients = await Promise.all(KINDS.map((transports) => forwarded(servers, owner, others, transports)));
    const sid = await open(owner);
    const began = Date.now();
    await owner.kill();
    await until("they are disconnected", () => clients.every(({ connected }) => !connected));
    const told = Date.now();
    assert.equal((await poll(others[0], sid)).status, 400);
    t.diagnostic(`disconnected after ${told - began} ms; a later request was refused in ${Date.now() - told} ms`);
  });
}
