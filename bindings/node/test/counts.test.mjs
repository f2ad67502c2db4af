// Counts that stay out of the log: those of clients in listings, and those of players in Colyseus' statistics.
// `cluster-tests/games/colyseus/counts.mjs` has the readers that need Colyseus.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ClusterDriver, ClusterPresence, Node } from "quorate";
import { ownCluster, until } from "./cluster.mjs";

async function start(t) {
  const presence = new ClusterPresence({ ...(await ownCluster()), name: `counts-${started++}` });
  const driver = new ClusterDriver(presence);
  t.after(() => presence.handle.shared.leave());
  await driver.boot();
  return { presence, driver };
}
let started = 0;

const logged = async (driver) => (await driver.locateByIds(["r"])).get("r");

/** Adds clients to a new room until the log lacks one. */
async function deferredRoom(driver) {
  const room = { clients: 0, locked: false, roomId: "r", processId: "p", name: "game" };
  await driver.insert(room);
  await until("a deferred count", async () => {
    await driver.update(room, { $inc: { clients: 1 } });
    return (await logged(driver)).clients < room.clients;
  });
  return room;
}

const SCRIPT = "return redis.call('HGET', KEYS[1], 'r')";
// The first four are the calls of the crate's driver.
const readers = {
  query: async ({ driver }) => (await driver.query())[0],
  "query by id": async ({ driver }) => (await driver.query({ roomId: "r" }))[0],
  findOne: ({ driver }) => driver.findOne({ name: "game", locked: false, private: false }),
  findByIds: async ({ driver }) => (await driver.findByIds(["r"])).get("r"),
  hgetall: async ({ presence }) => JSON.parse((await presence.hgetall("roomcaches")).r),
  script: async ({ presence }) => JSON.parse(await new Node(presence).command("EVAL", SCRIPT, 1, "roomcaches")),
};

for (const [name, read] of Object.entries(readers)) {
  test(`the first ${name} sees a deferred count, and the next count is written at once`, async (t) => {
    const side = await start(t);
    const room = await deferredRoom(side.driver);
    assert.equal((await read(side)).clients, room.clients);
    await side.driver.update(room, { $inc: { clients: 1 } });
    assert.equal((await logged(side.driver)).clients, room.clients);
  });
}

test("a deferred count outlasts the commands that empty a database but keep the listings", async (t) => {
  for (const words of [["FLUSHALL"], ["SWAPDB", 0, 1]]) {
    const { presence, driver } = await start(t);
    const room = await deferredRoom(driver);
    await new Node(presence).command(...words);
    assert.equal((await driver.query())[0].clients, room.clients);
    await presence.handle.shared.leave();
  }
});

test("a lock and a removal are written at once", async (t) => {
  const { driver } = await start(t);
  const room = await deferredRoom(driver);
  await driver.update(room, { $set: { locked: true } });
  const { locked, clients } = await logged(driver);
  assert.deepEqual([locked, clients], [true, room.clients]);
  await driver.update(room, { $inc: { clients: -1 } });
  await driver.cleanup("p");
  assert.equal(await logged(driver), undefined);
  assert.deepEqual(await driver.query(), []);
});

test("statistics wait only if the number of rooms is the same, and never follow their removal", async (t) => {
  const { presence } = await start(t);
  await presence.subscribe("p:own", () => {});
  const stored = () => presence.hget("roomcount", "own");
  const write = (value) => presence.hset("roomcount", "own", value).then(stored);
  const lock = () => presence.hincrbyex("ch:game", "", 1, 1).then(stored);
  assert.equal(await write("1,0"), "1,0");
  assert.equal(await write("1,1"), "1,0");
  assert.equal(await lock(), "1,1");
  await write("1,2");
  await until("the held value", async () => (await stored()) === "1,2");
  await write("1,3");
  assert.equal(await write("2,4"), "2,4");
  assert.equal(await lock(), "2,4");
  await write("2,5");
  await presence.hdel("roomcount", "own");
  assert.equal(await lock(), null);
});
