// Wrong arguments of a `Node`, a claim, a presence and a driver.
// Each fails at its call, and says what is wrong.
// Invariant: none of them has an effect.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { ClusterDriver, ClusterPresence, Node } from "quorate";

const node = new Node({ alone: true });
after(() => node.leave());

test("a wrong argument rejects its call", async () => {
  for (const [call, message] of [
    [() => node.psubscribe("*", "listener"), /a listener must be a function, not string/],
    [() => node.subscribe("news"), /a listener must be a function, not undefined/],
    [() => node.subscribe(undefined, () => {}), /a channel must be a string/],
    [() => node.respond("ask", {}), /a responder must be a function/],
    [() => node.vacant("room:"), /a listener must be a function/],
    [() => node.listen("echo", null), /a listener must be a function, not null/],
    [() => node.connect(undefined, "echo"), /the id of a node/],
    [() => node.publish("news", { text: "hi" }), /a payload must be .* JSON.stringify/],
    [() => node.send(undefined, "hi"), /a channel must be/],
    [() => node.request("ask", "", { timeoutMs: -1 }), /timeoutMs must be a number from 0 to 4294967295, not -1/],
    [() => node.request("ask", "", 500), /the options of request must be an object, not number/],
    [() => node.get(undefined), /the first argument of GET is undefined/],
    [() => node.set("k", Promise.resolve("v")), /must be a string, a number or bytes, not object/],
    [() => node.set("k", "v", { if: "NX" }), /"absent" or "present", not NX/],
    [() => node.bound.hset("k", { field: {} }), /not object/],
    [() => node.zadd("k", () => {}, 1), /not function/],
    [() => node.zadd("k", 100, "42"), /zadd takes the member .* not number and string/],
    [() => node.zadd("k", 100, 42), /not number and number/],
    [() => node.zadd("k", "100", "42"), /not string and string/],
    [() => node.bound.zincrby("k", 5, "42"), /zincrby takes the member/],
    [() => node.zaround("k", "ann", "5"), /reach must be a whole number/],
    [() => node.zrevrange("k", 0, 9, "WITHSCORES"), /zrevrange takes 3 arguments at most, not 4/],
    [() => node.hset("k", "a", "1", "b", "2"), /hset takes 3 arguments at most, not 5/],
    [() => node.hset("k", ["a", "1"]), /hset takes no array/],
    [() => node.hset("k", { a: ["1", "b", "2"] }), /not array/],
    [() => node.hset("k", { a: "1" }, { b: "2" }), /not object/],
    [() => node.hset("k", "a"), /not undefined/],
    [() => node.set("k", null), /not null/],
    [() => node.set("k", ["v", "NX"]), /set takes no array/],
    [() => node.set("k", new Float32Array(2)), /not object/],
    [() => node.set("k", "v", "EX", 60), /set takes 3 arguments/],
    [() => node.set("k", "v", { EX: 60 }), /set has no option EX; it has ttlMs, if/],
    [() => node.buffers.lpop("k", 2), /lpop takes 1 argument/],
    [() => node.expire("k", 5, "NX"), /expire takes 2 arguments/],
    [() => node.sadd("k", "a", undefined), /not undefined/],
    [() => ["a"].map(node.sadd.bind(node, "k"))[0], /the index and the collection/],
    [() => node.send("news", ["a", "b"]), /send takes no array/],
    [() => node.claim("lock", 5_000), /the options of claim must be an object/],
    [() => node.vacant("room:", () => {}, { wait: false }), /vacant has no option wait/],
    [async () => node.ports.ioredis({ db: 1 }), /ioredis takes 0 arguments/],
    [async () => new Node({ alone: true }, { db: 1 }), /a Node takes 1 argument/],
    [() => node.transaction("SET k v"), /an array of commands/],
    [() => node.transaction(["SET", "k", "v"]), /an array of words, not string/],
  ]) {
    await assert.rejects(
      call(),
      (error) => (error instanceof TypeError || error instanceof RangeError) && message.test(error.message),
      `${call}`,
    );
  }
  assert.deepEqual([await node.command("DBSIZE"), await node.publish("news", "hi")], [0, 0]);
});

test("values with a text of their own, and fields as bytes, pass", async () => {
  await node.hset("h", Buffer.from("field"), new URL("http://localhost/"));
  assert.deepEqual({ ...(await node.hgetall("h")) }, { field: "http://localhost/" });
});

test("a method can be the callback of an iteration", async () => {
  assert.deepEqual(await Promise.all(["a", "b", "a"].map(node.incr.bind(node))), [1, 1, 2]);
});

test("a claim is not finished by a call that means to save it", async () => {
  const claim = await node.claim("match");
  await assert.rejects(claim.finish("the last state"), /finish takes 0 arguments/);
  await assert.rejects(claim.save("state", { durabel: true }), /save has no option durabel/);
  await claim.release("the last state");
  assert.equal(String(await node.saved("match")), "the last state");
});

test("a presence rejects what RedisPresence would drop from a write", async (t) => {
  const presence = new ClusterPresence({ alone: true });
  t.after(() => new ClusterDriver(presence).shutdown());
  for (const [name, ...words] of [
    ["set", "k", "v", "EX", 60],
    ["hset", "k", "a", "1", "b", "2"],
    ["sadd", "k", "a", "b"],
    ["del", "k", "other"],
    ["incr", "k", 5],
    ["zincrby", "k", 5, "42"],
  ])
    await assert.rejects(presence[name](...words), TypeError, name);
  assert.equal(await presence.exists("k"), false);
  await Promise.all(["a", "b"].map(presence.sadd.bind(presence, "k")));
  new Set(["c"]).forEach(presence.sadd.bind(presence, "k"));
  assert.deepEqual((await presence.smembers("k", "ignored")).sort(), ["a", "b", "c"]);
});

test("a driver refuses the options of a node", () => {
  assert.throws(() => new ClusterDriver({ cluster: "other" }), { code: "CONFIG", message: /no option cluster/ });
});
