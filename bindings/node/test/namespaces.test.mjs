// The options `db` and `keyPrefix`, and numeric room ids, across processes. `driver.test.mjs` has them within one.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { ClusterDriver, ClusterPresence } from "quorate";
import { Member, startReplica, until } from "./cluster.mjs";
import { COLYSEUS, play, startGame } from "./colyseus/games.mjs";

const KEYS = { db: 2, keyPrefix: "[prod]*:" };
const room = (roomId, processId) => ({ roomId, processId, name: "game", clients: 1 });

for (const copy of ["always", "never"]) {
  test(`the rooms and counts of a namespace end with their process, with QUORATE_COPY=${copy}`, async (t) => {
    const replica = await startReplica();
    const options = { ...replica.options, ...KEYS, vote: false };
    const [doomed, watcher] = [0, 1].map(() => new Member(options, { QUORATE_COPY: copy }));
    t.after(() => Promise.all([replica, doomed, watcher].map((member) => member.kill())));
    await watcher.call("persist", room("stays", "watcher"));
    await doomed.call("persist", room(482913, "doomed"));
    await doomed.call("presence.hset", "roomcount", "doomed", "1,1");
    await doomed.call("presence.set", "own", "kept");
    await doomed.call("takeCalls", "doomed");
    await watcher.call("listen", "$lobby");

    await watcher.call("cleanup", "doomed");
    assert.deepEqual((await watcher.call("rooms")).sort(), [482913, "stays"], "a living process keeps its rooms");
    assert.deepEqual(await replica.call("rooms"), []);

    await doomed.kill();
    await until("the lobby is told", async () => (await watcher.call("received")).length > 0, 60_000);
    assert.deepEqual(await watcher.call("received"), [["$lobby", "482913,1"]]);
    assert.deepEqual(await watcher.call("rooms"), ["stays"]);
    assert.deepEqual(await watcher.call("presence.hgetall", "roomcount"), {});
    assert.equal(await watcher.call("presence.get", "own"), "kept");
  });
}

test("the status page and the options for Redis clients follow the namespace", async (t) => {
  const presence = new ClusterPresence({ alone: true, ...KEYS });
  const driver = new ClusterDriver(presence);
  const server = createServer(presence.ports.handler()).listen(0, "127.0.0.1");
  t.after(() => (server.close(), driver.shutdown()));
  await once(server, "listening");
  await driver.persist(room(482913, "p"));
  const page = await (await fetch(`http://127.0.0.1:${server.address().port}/page/rooms/0`)).json();
  assert.deepEqual([page.rooms.map(({ id }) => id), page.unreadable], [["482913"], 0]);
  const { db, keyPrefix } = presence.ports.ioredis();
  assert.deepEqual({ db, keyPrefix }, KEYS);
  assert.equal(presence.ports.nodeRedis().database, KEYS.db);
});

test("movable rooms stay within their namespace, in a deploy and after a crash", COLYSEUS, async (t) => {
  const replica = await startReplica();
  t.after(() => replica.kill());
  const start = (keys) =>
    startGame(
      t,
      { quorate: { ...replica.options, vote: false, ...keys } },
      { NODE_ENV: "production" },
      { keepsErrors: true },
    );
  const listed = (game) => game.run(async ({ matchMaker }) => (await matchMaker.query()).map(({ roomId }) => roomId));
  const hosts = (game) => game.run(({ matchMaker }) => matchMaker.getLocalRoomById(482913)?.count);
  const [first, stranger] = await Promise.all([start(KEYS), start({})]);
  const numbered = await play(t, first, "numbered");
  await numbered.add();

  const second = await start(KEYS);
  first.child.kill("SIGTERM");
  assert.equal(await first.ended, 0);
  assert.deepEqual([await hosts(second), await listed(second), await listed(stranger)], [1, ["482913"], []]);

  assert.doesNotMatch(first.stderr, /QUORATE_OTHER_KEYS/);

  await second.kill();
  const third = await start(KEYS);
  await until("the room is restored", async () => (await listed(third)).length > 0, 60_000);
  assert.deepEqual([await hosts(third), await hosts(stranger), await listed(stranger)], [1, undefined, []]);
  assert.equal(await third.run(async ({ matchMaker }) => (await matchMaker.joinById(482913)).roomId), "482913");

  third.child.kill("SIGTERM");
  await until("the last process of its namespace warns", () => third.stderr.includes("QUORATE_OTHER_KEYS"), 30_000);
});

test("a player reaches a plain room with a numeric id through another process", COLYSEUS, async (t) => {
  const host = await startGame(t, { quorate: { secret: "4d".repeat(32) } });
  const guest = await startGame(t, { quorate: { secret: "4d".repeat(32), seeds: [host.address] } });
  await host.run(async ({ matchMaker }) => void (await matchMaker.handleCreateRoom("plainNumbered", {})));
  const joined = await play(t, guest, "7", "joinById");
  assert.deepEqual(await joined.add(), { count: 1, pid: host.child.pid });
});

test("a movable room with an id that cannot be listed is refused, and leaves nothing behind", COLYSEUS, async (t) => {
  const game = await startGame(t, { quorate: { alone: true } });
  const outcomes = await game.run(async ({ matchMaker, node }) => {
    const all = [];
    for (const pin of [123n, true, NaN, new Date(0), {}]) {
      // Options must be savable, so the id comes by another way.
      globalThis.oddPin = pin;
      const { message } = await matchMaker.handleCreateRoom("numbered", {}).catch((error) => error);
      all.push([message, await node.saved(`room:${String(pin)}`)]);
    }
    return all;
  });
  for (const [message, saved] of outcomes) {
    assert.match(message, /a roomId must be a string or a finite number/);
    assert.equal(saved, null);
  }
});
