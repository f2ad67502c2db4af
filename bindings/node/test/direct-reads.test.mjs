// Reads that the addon answers on JavaScript's thread. `cluster-tests/run partitions` checks them under faults.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { ClusterPresence, Node } from "quorate";
import { until } from "./cluster.mjs";

let node;
before(async () => {
  node = await Node.start({ alone: true });
});
after(() => node.leave());

/** Resolves to whether a call is answered before the event loop has turned. */
async function isDirect(call) {
  let isAnswered = false;
  const answered = call().finally(() => (isAnswered = true));
  for (let step = 0; step < 20; step++) await undefined;
  const result = isAnswered;
  await answered;
  return result;
}

const untilDirect = (call) => until("a direct read", () => isDirect(call));

test("a small read needs no turn of the event loop, and a large one takes the queue", async () => {
  await node.rpush("list", ...Array.from({ length: 5_000 }, (_, at) => String(at)));
  await untilDirect(async () => assert.deepEqual(await node.lrange("list", 1, 2), ["1", "2"]));
  assert.equal(await isDirect(async () => assert.equal((await node.lrange("list")).length, 5_000)), false);
  await assert.rejects(node.get("list"), { code: "WRONGTYPE" });
});

test("a direct read has the database and the key prefix of its presence", async (t) => {
  const presence = new ClusterPresence({ alone: true, db: 3, keyPrefix: "game:" });
  t.after(() => presence.shutdown());
  await presence.hset("hash", "field", "välue");
  await untilDirect(async () => assert.equal(await presence.hget("hash", "field"), "välue"));
});

test("reads see the earlier writes of their node, and are answered after them", async () => {
  let seed = 1;
  const draw = (count) => (seed = (seed * 48271) % 2147483647) % count;
  const [calls, ended] = [[], []];
  let value = 0;
  await node.set("count", "0");
  for (let at = 0; at < 3_000; at++) {
    const kind = draw(8);
    if (kind === 0) calls.push(node.command("INCR", "count").then(() => ended.push(at)));
    if (kind === 1) calls.push(node.transaction([["INCR", "count"]]));
    const expected = (value += Number(kind < 2));
    const read = node.command("GET", "count").then((found) => assert.equal(Number(found), expected));
    calls.push(read.then(() => assert.ok(kind !== 0 || ended.includes(at), "the read has overtaken its write")));
    if (draw(3) === 0) await Promise.all(calls.splice(0));
  }
  await Promise.all(calls);
});

test("a read does not overtake a subscription or a message", async (t) => {
  const presence = new ClusterPresence({ alone: true });
  t.after(() => presence.shutdown());
  for (const call of [() => presence.subscribe("news", () => {}), () => presence.publish("news", 1)]) {
    await untilDirect(() => presence.get("key"));
    const earlier = call();
    assert.equal(await isDirect(() => presence.get("key")), false);
    await earlier;
  }
});

test("after some work in the same turn of the event loop, a read takes the queue", async () => {
  await untilDirect(() => node.get("key"));
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
  assert.equal(await isDirect(() => node.get("key")), false);
});

test("a loop that polls a key lets timers run, and sees the key expire", async () => {
  await untilDirect(() => node.get("flag"));
  setTimeout(() => node.set("flag", "1"));
  while ((await node.get("flag")) === null);
  await node.command("PEXPIRE", "flag", 50);
  while ((await node.get("flag")) !== null);
  assert.equal(await node.exists("flag"), false);
});

test("answers and messages that arrive while the last ones are handled let the event loop turn", async () => {
  const work = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
  let [handled, most] = [0, 0];
  const watch = () => {
    [most, handled] = [Math.max(most, handled), 0];
    watcher = setImmediate(watch);
  };
  let watcher = setImmediate(watch);
  for (let left = 50; left > 0; left--, handled++) await Promise.all([node.set("key", "value"), work()]);

  const { promise: isEchoed, resolve } = Promise.withResolvers();
  const unsubscribe = await node.subscribe("echo", (left) => {
    handled++;
    if (left === "0") resolve();
    else node.send("echo", String(left - 1));
    work();
  });
  await node.send("echo", "50");
  await isEchoed;
  await unsubscribe();
  clearImmediate(watcher);
  assert.ok(Math.max(most, handled) <= 2, `one turn has handled ${Math.max(most, handled)}`);
});
