// A full state, and calls that nobody awaits.
// Owns: what a game sees of both limits. Does not own: how the state is counted. Invariant: every node leaves.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { ClusterDriver, ClusterPresence, Node } from "quorate";
import { until } from "./cluster.mjs";

const value = "x".repeat(4000);
const script = "return redis.call('SET', KEYS[1], ARGV[1])";

/** @type {Array<(at: number) => Array<string | number>>} */
const writes = [
  (at) => ["SET", `key:${at}`, value],
  (at) => ["HSET", "hash", at, value],
  () => ["RPUSH", "list", value],
  (at) => ["SADD", "set", at + value],
  (at) => ["ZADD", "sorted", at, at + value],
  () => ["XADD", "stream", "*", "field", value],
  (at) => ["EVAL", script, 1, `key:${at}`, value],
];

test("each type fills the state, and rooms are listed all the same", async (t) => {
  const presence = new ClusterPresence({ alone: true, config: '[cluster]\nstate_max = "256 KiB"' });
  const [node, driver] = [new Node(presence), new ClusterDriver(presence)];
  t.after(() => {
    presence.shutdown();
    driver.shutdown();
    return node.leave();
  });
  await until("a limit", async () => (await node.status()).state_max_bytes === 256 * 1024);
  for (const write of writes) {
    await node.command("FLUSHALL");
    const fill = async () => {
      for (let at = 0; at < 100; at += 1) await node.command(...write(at));
    };
    await assert.rejects(fill, { code: "OOM" });
  }
  await assert.rejects(presence.hset("more", "field", value + value), { code: "OOM" });
  await assert.rejects(presence.hincrbyex("more", value + value, 1, 9), { code: "OOM" });
  assert.equal(await presence.hincrbyex("ch:game", value + value, 1, 9), 1);
  await driver.persist({ roomId: "room", name: "game", metadata: { value } }, true);
  assert.equal(await driver.has("room"), true);
});

test("writes that nobody awaits are refused when 64 MiB of them wait", async (t) => {
  // The node takes no call before a second one comes.
  const options = { secret: randomBytes(32).toString("hex"), bootstrapExpect: 2 };
  const node = new Node(options);
  t.after(() => node.leave());
  const large = Buffer.alloc(1024 * 1024);
  const calls = Array.from({ length: 100 }, () => node.set("key", large));
  const errors = new Set(await Promise.all(calls.slice(63).map((call) => call.catch((error) => error))));
  assert.equal(errors.size, 1, "the refused calls share one error");
  const [error] = errors;
  assert.equal(error.code, "TRYAGAIN");
  assert.match(error.message, /64 MiB wait already/);

  const second = new Node({ ...options, seeds: [(await node.status()).node.address] });
  t.after(() => second.leave());
  await Promise.allSettled(calls);
  assert.equal(await node.set("key", large), true);
});
