// A Colyseus server from `defineServer` on a hosting platform. `cluster-tests/run compat colyseus` has the longer checks.
import assert from "node:assert/strict";
import { test } from "node:test";
import { runToEnd } from "../../../cluster-tests/rig/launch.mjs";
import { make } from "../lib/colyseus/index.cjs";
import { place, until } from "./cluster.mjs";
import { COLYSEUS, EXAMPLE, play, startGame } from "./colyseus/games.mjs";

const ALONE = { quorate: { alone: true } };
const SECRET = "4d".repeat(32);

const join = (game, name, query = "") =>
  fetch(`${game.url}/matchmake/create/${name}${query}`, {
    method: "POST",
    headers: { "content-type": "application/json", origin: "http://page.test" },
    body: "{}",
    redirect: "manual",
  });

test("defineServer names the calls for a Colyseus without it", () => {
  assert.throws(() => make({}, {}, "0.16.5").defineServer({}), { code: "CONFIG", message: /ClusterPresence/ });
});

test("defineServer", COLYSEUS, async (t) => {
  const game = await startGame(t, { ...ALONE, publicAddress: "own.test" });

  await t.test("keeps the game's routes", async () => {
    assert.equal(await (await fetch(`${game.url}/own`)).text(), "own");
    assert.equal((await fetch(`${game.url}/__healthcheck`)).status, 200);
  });

  await t.test("gives the public address only to rooms that cannot move", async () => {
    assert.equal((await (await join(game, "counter")).json()).publicAddress, undefined);
    assert.equal((await (await join(game, "plain")).json()).publicAddress, "own.test");
  });

  await t.test("saves a room every second, unless it says otherwise", async (t) => {
    const rooms = [await play(t, game, "unscheduled"), await play(t, game, "counter")];
    const saves = () =>
      game.run(
        ({ node }, ids) => Promise.all(ids.map(async (id) => (await node.saved(`room:${id}`)).toString("hex"))),
        rooms.map(({ roomId }) => roomId),
      );
    let last;
    // The first change may be the save of a join.
    for (let round = 0; round < 2; round++) {
      last = await saves();
      await Promise.all(rooms.map((room) => room.add()));
      await until("a new save", async () => (await saves())[1] !== last[1]);
    }
    assert.equal((await saves())[0], last[0]);
  });

  await t.test("refuses options that it would have to ignore", async () => {
    const define = (options) => game.run(({ defineServer }, options) => void defineServer(options), options);
    await assert.rejects(define({ presence: {} }), { code: "CONFIG", message: /remove 'presence'/ });
    await assert.rejects(define({ quorate: { clustre: "a" } }), { code: "CONFIG", message: /clustre/ });
    for (const packages of [["rules"], { rules: true }, { "rules-*": "game" }, { "@colyseus/*": "game" }])
      await assert.rejects(define({ quorate: { alone: true, packages } }), { code: "CONFIG", message: /packages/ });
  });
});

test("defineServer keeps a test from the fleet of its variables", COLYSEUS, async (t) => {
  const env = { QUORATE_URL: `quorate://${SECRET}@127.0.0.1:1/real?join_only=true`, QUORATE_RENDEZVOUS: place() };
  const game = await startGame(t, { quorate: { cluster: "game" } }, { ...env, QUORATE_TEST_RUN: "own" });
  assert.match(await game.run(async ({ node }) => (await node.status()).cluster.id), /own/);
});

test("a server that throws while its node waits for a cluster exits", COLYSEUS, async () => {
  const url = `quorate://${SECRET}@127.0.0.1:1/absent?join_only=true`;
  const program = `import { defineServer } from "quorate/colyseus";
    defineServer({ rooms: {}, quorate: { url: "${url}", isolateTests: false } });
    setTimeout(() => { throw new Error("a bug"); }, 200);`;
  const env = { QUORATE_RENDEZVOUS: place() };
  const words = ["--preserve-symlinks", "--input-type=module", "--eval", program];
  const { code, stderr } = await runToEnd([process.execPath, ...words], { cwd: EXAMPLE, env, limitMs: 60_000 });
  assert.equal(code, 1);
  assert.match(stderr, /a bug/);
  assert.doesNotMatch(stderr, /TRYAGAIN/, "no call of the shutdown waits for its timeout");
});

test("keepPublicAddress keeps it for movable rooms", COLYSEUS, async (t) => {
  const game = await startGame(t, { quorate: { alone: true, keepPublicAddress: true }, publicAddress: "own.test" });
  assert.equal((await (await join(game, "counter")).json()).publicAddress, "own.test");
});

test("a server that is aside has released its rooms, and takes them back afterwards", COLYSEUS, async (t) => {
  // Without the global, Colyseus would end each reconnection.
  const game = await startGame(t, ALONE, {
    NODE_OPTIONS: "--preserve-symlinks --no-experimental-websocket --no-warnings",
  });
  const [moving, ...staying] = await Promise.all(["counter", "unsavable", "plain"].map((name) => play(t, game, name)));
  assert.equal((await moving.add()).count, 1);
  let drops = 0;
  moving.onDrop(() => drops++);
  await game.run(({ shared, seen }) => {
    shared.native.handOverReady = () => seen.push("ready");
    shared.native.noteVisitor = () => seen.push("visitor");
    shared.happened("handingOver");
  });
  const health = await fetch(`${game.url}/__ready`);
  assert.deepEqual([health.status, await health.text()], [503, "not ready: another instance has taken over\n"]);
  assert.deepEqual(await game.run(({ seen }) => seen), []);

  const { status, headers } = await join(game, "counter", "?own=1");
  assert.deepEqual(
    [status, ...["location", "connection", "access-control-allow-origin"].map((name) => headers.get(name))],
    [307, "?own=1&quorate-redirects=1", "close", "http://page.test"],
  );
  assert.equal((await join(game, "counter", "?quorate-redirects=18")).status, 503);
  assert.deepEqual(await game.run(({ seen }) => seen.slice(0, 2)), ["visitor", "visitor"]);

  await until("the server is ready to hand over", () => game.run(({ seen }) => seen.includes("ready")), 15_000);
  await until("a reconnection is refused", () => drops > 1);
  assert.equal(await game.run(({ node }, id) => node.owner(`room:${id}`), moving.roomId), null);
  for (const room of staying) assert.equal((await room.add()).count, 1);

  const joining = play(t, game, "counter");
  await game.run(({ shared }) => shared.happened("serving"));
  assert.equal((await moving.add()).count, 2);
  assert.equal((await (await joining).add()).count, 1);
  assert.equal((await fetch(`${game.url}/__ready`)).status, 200);
});

test("the last server plays on while it awaits a successor, and then moves its room there", COLYSEUS, async (t) => {
  const old = await startGame(t, { quorate: { secret: SECRET, drainSeconds: 60 } }, { NODE_ENV: "production" });
  const room = await play(t, old, "counter");
  await old.run(({ shared, seen }) => {
    // It takes the place of a name in DNS.
    shared.native.awaitsSuccessor = (call) => seen.push(setImmediate(() => shared.take(call).resolve(true)));
  });
  old.child.kill("SIGTERM");
  await until("it has asked for 6 s", () => old.run(({ seen }) => seen.length > 12), 30_000);
  assert.deepEqual(await room.add(), { count: 1, pid: old.child.pid });
  assert.equal(await (await fetch(`${old.url}/__ready`)).text(), "not ready: shutting down\n");
  const next = await startGame(t, { quorate: { secret: SECRET, seeds: [old.address] } });
  assert.equal(await old.ended, 0);
  const count = await next.run(({ matchMaker }, id) => matchMaker.getLocalRoomById(id).count, room.roomId);
  assert.equal(count, 1);
});

/** Runs a program with the example's packages, outside any test. */
function inProduction(program) {
  const env = { QUORATE_RENDEZVOUS: place(), QUORATE_TEST_RUN: "", npm_lifecycle_event: "" };
  const start = `for (const name of ["NODE_TEST_CONTEXT", "NODE_TEST_WORKER_ID"]) delete process.env[name];`;
  const words = ["--preserve-symlinks", "--input-type=module", "--eval", `${start} ${program}`];
  return runToEnd([process.execPath, ...words], { cwd: EXAMPLE, env, limitMs: 60_000 });
}

test("a presence and a server of one cluster share a node, or else get a warning", COLYSEUS, async () => {
  const { output } = await inProduction(`const { ClusterPresence } = await import("quorate");
    const { defineServer } = await import("quorate/colyseus");
    const own = new ClusterPresence({ cluster: "game", isolateTests: true });
    const { presence } = defineServer({ rooms: {}, quorate: { cluster: "game" } }).options;
    console.log("shared:", own.handle.shared === presence.handle.shared);
    new ClusterPresence({ cluster: "game", hangTimeoutMs: 0 });
    setImmediate(() => process.exit(0));`);
  assert.match(output, /shared: true/);
  assert.equal(output.match(/QUORATE_SECOND_NODE.*differ in hangTimeoutMs\./g)?.length, 1, output);
});

test("`listen` rejects if the node cannot start", COLYSEUS, async () => {
  const servers = [
    `(await import("quorate/colyseus")).defineServer({ rooms: {}, quorate })`,
    `((presence) => core.defineServer({ rooms: {}, presence, driver: new ClusterDriver(presence) }))(new ClusterPresence(quorate))`,
  ];
  for (const server of servers) {
    const { output } = await inProduction(`const { ClusterDriver, ClusterPresence } = await import("quorate");
      const core = await import("@colyseus/core");
      const taken = (await import("node:dgram")).createSocket("udp4");
      await new Promise((resolve) => taken.bind(0, "127.0.0.1", resolve).unref());
      const quorate = { secret: "${SECRET}", bootstrapExpect: 1, listen: "127.0.0.1:" + taken.address().port };
      const server = ${server};
      await server.listen(0, "127.0.0.1").catch((error) => console.log("rejected:", error.name, error.message));
      process.exit(0);`);
    assert.match(output, /rejected: QuorateError/, output);
  }
});
