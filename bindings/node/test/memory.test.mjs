// A full state, and calls that nobody awaits.
// Invariant: every node leaves.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { ClusterDriver, ClusterPresence, Node } from "quorate";
import { meeting, place, until } from "./cluster.mjs";

const value = "x".repeat(4000);
const script = "return redis.call('SET', KEYS[1], ARGV[1])";

/** One command for each type of value, and a script, as `fill` of `member.mjs` takes them. */
const writes = [
  ["SET", "key:#", "V"],
  ["HSET", "hash", "#", "V"],
  ["RPUSH", "list", "V"],
  ["SADD", "set", "V"],
  ["ZADD", "sorted", "#", "V"],
  ["XADD", "stream", "*", "field", "V"],
  ["EVAL", script, "1", "script:#", "V"],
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
      for (let at = 0; at < 100; at += 1) {
        await node.command(...write.map((word) => (word === "V" ? at + value : word.replace("#", String(at)))));
      }
    };
    await assert.rejects(fill, { code: "OOM" });
  }
  await assert.rejects(presence.hset("more", "field", value + value), { code: "OOM" });
  await assert.rejects(presence.hincrbyex("more", value + value, 1, 9), { code: "OOM" });
  assert.equal(await presence.hincrbyex("ch:game", value + value, 1, 9), 1);
  await driver.persist({ roomId: "room", name: "game", metadata: { value } }, true);
  assert.equal(await driver.has("room"), true);
});

const onLinux = { skip: process.platform !== "linux" && "only Linux tells a process of its limits" };

const isGlibc = process.report.getReport().header.glibcVersionRuntime !== undefined;

test(
  "a game shrinks again after most of its keys were deleted",
  { skip: !isGlibc && "only glibc needs a trim" },
  async (t) => {
    const node = await Node.start({ alone: true, config: '[consensus]\nsnapshot_log_bytes = "1 MiB"' });
    t.after(() => node.leave());
    const batches = Array.from({ length: 60 }, (_, batch) => Array.from({ length: 1000 }, (_, at) => `${batch}:${at}`));
    const start = process.memoryUsage.rss();
    for (const keys of batches) await node.command("MSET", ...keys.flatMap((key) => [key, value.slice(0, 1000)]));
    const full = process.memoryUsage.rss();
    // The keys that stay keep the heap from shrinking at its end.
    for (const keys of batches) await node.del(...keys.slice(1));
    await until("half of the memory", () => process.memoryUsage.rss() < (start + full) / 2, 60_000);
  },
);

test("full processes with 400 MB each survive, restart, and take in a new one", onLinux, async (t) => {
  const [dataMax, folder] = [400_000_000, place()];
  // Only the full tier fills the default limit, which takes a minute in a debug build.
  const options = process.env.QUICK_TESTS === "1" ? { config: '[cluster]\nstate_max = "16 MiB"' } : {};
  // The limit counts the 512 MiB that V8 reserves for compiled code, and no flag makes that smaller. Without a compiler
  // it reserves none, so the limit is memory that the process can use.
  const env = { NODE_OPTIONS: `${process.env.NODE_OPTIONS ?? ""} --jitless` };
  const start = (count) => meeting(t, folder, Array(count).fill(options), dataMax, env);
  const usage = async (member) => {
    await member.call("node.command", "DBSIZE");
    const { state_bytes, state_max_bytes } = await member.call("node.status");
    return [state_bytes, state_max_bytes];
  };

  const first = await start(3);
  await until("three voters", async () => (await first[0].call("node.status")).voters.length === 3);
  const limit = await until("a limit", async () => (await usage(first[0]))[1]);
  assert.ok(limit < dataMax / 4, `a limit of ${limit}`);
  await assert.rejects(first[0].call("fill", writes, 100_000), { code: "OOM" });
  const [used] = await usage(first[0]);
  assert.ok(used > limit * 0.99, `${used} of ${limit}`);
  for (const member of first) assert.deepEqual(await usage(member), [used, limit]);

  // One of the next processes reads a journal, and the others get the state from it.
  await Promise.all(first.map((member) => member.kill()));
  const next = [...(await start(3)), ...(await start(1))];
  for (const member of next) assert.deepEqual(await usage(member), [used, limit]);

  const grow = () => next[3].call("node.command", "SETRANGE", "more", 200_000, "x");
  await assert.rejects(grow, { code: "OOM" });
  await next[3].call("persist", { roomId: "room", name: "game" });
  await next[3].call("node.del", "list");
  assert.equal(await grow(), 200_001);
});

test("one turn of the event loop makes at most 131,072 calls, however fast the node is", async (t) => {
  const presence = new ClusterPresence({ alone: true });
  const node = new Node(presence);
  t.after(() => {
    presence.shutdown();
    return node.leave();
  });
  await node.ready();
  // No queue of the addon is full: it takes 65,536 calls of each object.
  const nodes = [new Node(presence), new Node(presence), new Node(presence)];
  t.after(() => Promise.all(nodes.map((other) => other.leave())));
  const calls = Array.from({ length: 131_075 }, (_, at) =>
    nodes[at % 3].command("INCR", "count").catch((error) => error),
  );
  const refused = (await Promise.all(calls)).filter((outcome) => outcome instanceof Error);
  assert.equal(refused.length, 3);
  assert.match(refused[0].message, /^TRYAGAIN 131072 calls have no answer yet/);
  assert.equal(await presence.incr("count"), 131_073);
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
