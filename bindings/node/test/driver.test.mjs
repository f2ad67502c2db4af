// The driver on the node of a presence: what its calls resolve with, and that it and the presence share the node's life.
// Owns: the way of a listing into the addon and back. Does not own: what matches (the crate's tests) and Colyseus itself.
// Invariant: every node leaves.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { ClusterDriver, ClusterPresence } from "quorate";
import { ownCluster, until } from "./cluster.mjs";

let presence;
let driver;
before(async () => {
  presence = new ClusterPresence({ ...(await ownCluster()), name: "driver" });
  driver = new ClusterDriver(presence);
  await driver.boot();
});
after(() => driver.shutdown());

const room = (roomId, more) => ({ roomId, processId: "p1", name: "game", clients: 0, maxClients: 4, metadata: { mode: "a" }, ...more });

test("a room is inserted once, found, changed and removed", async () => {
  assert.equal(await driver.has("r1"), false);
  assert.equal(await driver.insert(room("r1")), true);
  assert.equal(await driver.insert(room("r1", { processId: "p2" })), false);
  assert.equal((await driver.findOne({ roomId: "r1" })).processId, "p1");
  const own = room("r1");
  assert.equal(await driver.update(own, { $set: { locked: true }, $inc: { clients: 2 } }), true);
  const { locked, clients } = await driver.findOne({ roomId: "r1" });
  assert.deepEqual([locked, clients], [true, 2]);
  assert.equal(await presence.hget("roomcaches", "r1"), JSON.stringify(own));
  assert.equal(await driver.remove("r1"), true);
  assert.equal(await driver.findOne({ roomId: "r1" }), undefined);
});

test("rooms are filtered by their fields and their metadata, and sorted", async () => {
  for (const [at, mode] of ["a", "b", "a"].entries()) await driver.persist(room(`q${at}`, { clients: at, metadata: { mode } }), true);
  const ids = async (conditions, sort) => (await driver.query(conditions, sort)).map(({ roomId }) => roomId);
  assert.deepEqual(await ids({ mode: "a" }, { clients: -1 }), ["q2", "q0"]);
  assert.deepEqual(await ids({ name: "game", mode: "b" }), ["q1"]);
  assert.deepEqual(await ids({ mode: "none" }), []);
  assert.equal((await driver.findOne({ mode: "a" }, { clients: "desc" })).roomId, "q2");
  assert.deepEqual([...(await driver.findByIds(["q1", "none", "q0"])).keys()], ["q1", "q0"]);
});

test("a process is cleaned up in one call", async () => {
  await driver.persist(room("other", { processId: "p2" }));
  await driver.cleanup("p1");
  assert.deepEqual((await driver.query()).map(({ roomId }) => roomId), ["other"]);
  await driver.clear();
  assert.deepEqual(await driver.query(), []);
});

test("calls that are not awaited take effect in their order", async () => {
  driver.persist(room("o1"));
  driver.remove("o1");
  driver.persist(room("o2"));
  assert.deepEqual((await driver.query()).map(({ roomId }) => roomId), ["o2"]);
});

test("two removals in one turn share an entry, unless the room is listed between them", async () => {
  await driver.persist(room("twice"));
  assert.deepEqual(await Promise.all([driver.remove("twice"), driver.remove("twice")]), [true, false]);
  for (const list of ["insert", "persist"]) {
    const calls = [driver.remove("twice"), driver[list](room("twice")), driver.remove("twice")];
    assert.deepEqual(await Promise.all(calls), [false, true, true]);
  }
});

test("a room's id may be a number", async () => {
  await driver.clear();
  for (const roomId of [482913, 0, 1e21]) {
    assert.equal(await driver.insert(room(roomId)), true);
    assert.equal(await driver.update(room(roomId), { $inc: { clients: 1 } }), true);
    assert.equal((await driver.findOne({ roomId: String(roomId) })).roomId, roomId);
    assert.equal((await driver.locateByIds([roomId])).get(roomId).roomId, roomId);
    assert.deepEqual((await driver.query({ roomId })).map(({ clients }) => clients), [1]);
  }
  await driver.cleanup("p1");
  assert.equal(await presence.hlen("roomcaches"), 0);
});

test("an id that JSON would change is refused", async () => {
  for (const roomId of [Infinity, new Date(0), {}, true]) {
    await assert.rejects(driver.insert(room(roomId)), { code: 500, message: /roomId must be a string or a finite number/ });
  }
  assert.equal(await driver.persist(room(NaN)), false);
  assert.equal(await presence.hlen("roomcaches"), 0);
});

test("searches tell apart all values and names that a listing can have", async () => {
  const values = ["\ud83d", "\ud83e", "\ufffd"];
  for (const [at, value] of values.entries()) {
    await driver.persist(room(`s${at}`, { metadata: { mode: value, [value]: at, version: [3 - at, 0] } }));
  }
  for (const [at, value] of values.entries()) {
    assert.equal((await driver.findOne({ mode: value })).roomId, `s${at}`);
    assert.deepEqual((await driver.query({ [value]: at })).map(({ roomId }) => roomId), [`s${at}`]);
  }
  assert.equal((await driver.findOne({}, { version: 1 })).roomId, "s2");
  assert.equal((await driver.findOne({}, { "\ud83d": 1, mode: 1 })).roomId, "s0");
  assert.deepEqual(await driver.query(JSON.parse('{"__proto__":"a"}')), []);
  await driver.clear();
});

test("a row of Colyseus 0.16 keeps fields of any name", async () => {
  await driver.createInstance(room("own", { handle: "ada", removed: 1 })).save();
  assert.equal((await driver.findOne({ handle: "ada", removed: 1 })).roomId, "own");
  await driver.clear();
});

test("db and keyPrefix separate keys and rooms on one node, but not channels", async (t) => {
  const all = [{ db: 2 }, { keyPrefix: "p:" }, { db: "2", keyPrefix: "p:" }].map((keys) => {
    const other = new ClusterPresence(keys);
    t.after(() => other.shutdown());
    assert.equal(other.handle.shared, presence.handle.shared);
    return { other, rooms: new ClusterDriver(other) };
  });
  const heard = [];
  for (const [at, { other, rooms }] of all.entries()) {
    await other.subscribe("news", () => heard.push(at));
    await other.sadd("banned", at);
    await other.rpush("queue", at);
    await rooms.persist(room(`n${at}`));
  }
  for (const [at, { other, rooms }] of all.entries()) {
    assert.deepEqual(await other.sinter("banned", "banned"), [`${at}`]);
    assert.deepEqual(await other.brpop("none", "queue", 1), [at === 0 ? "queue" : "p:queue", `${at}`]);
    assert.deepEqual((await rooms.query()).map(({ roomId }) => roomId), [`n${at}`]);
  }
  assert.deepEqual([await presence.exists("banned"), await driver.query()], [false, []]);
  assert.deepEqual([await presence.smembers("p:banned"), await presence.hlen("p:roomcaches")], [["1"], 1]);
  await presence.publish("news", 1);
  await until("all have heard the message", () => heard.length === all.length);

  const alone = new ClusterDriver({ db: 2, keyPrefix: "p:" });
  t.after(() => alone.shutdown());
  assert.equal(await alone.has("n2"), true);
});

test("a wrong db or keyPrefix is refused", () => {
  for (const Class of [ClusterPresence, ClusterDriver]) {
    for (const db of [-1, 16, 1.5, NaN, "", "two", true]) {
      assert.throws(() => new Class({ db }), { code: "CONFIG", message: /^db must be a whole number from 0 to 15/ });
    }
    for (const keyPrefix of [1, {}, "x".repeat(257)]) {
      assert.throws(() => new Class({ keyPrefix }), { code: "CONFIG", message: /^keyPrefix must be a string/ });
    }
  }
});

test("a driver without a presence uses the shared node, and the last of the two leaves", async () => {
  const other = new ClusterPresence({ ...(await ownCluster()), name: "shared" });
  const own = new ClusterDriver(other);
  await own.boot();
  own.persist(room("last"));
  other.shutdown();
  await own.shutdown();
  await assert.rejects(other.get("k"), { code: "STOPPED" });
});

test("lobbies look up a closed room again when its removal has ended", async (t) => {
  const listing = driver.createInstance(room("closed"));
  await listing.save();
  const { handle } = presence;
  const remove = handle.driverRemove.bind(handle);
  let release;
  t.mock.method(handle, "driverRemove", (id) => new Promise((resolve) => (release = resolve)).then(() => remove(id)));
  const seen = [];
  await presence.subscribe("$lobby", async () => seen.push(await driver.has("closed")));
  listing.remove();
  await presence.publish("$lobby", "closed,0");
  await until("the first message", () => seen.length === 1);
  release();
  await until("its repeat", () => seen.length === 2);
  assert.deepEqual(seen, [true, false]);
});
