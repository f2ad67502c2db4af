// Following a hash or a set.
// Invariant: every node leaves.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Node } from "quorate";
import { IS_LIGHT, cluster, haveThreeVoters, ownCluster } from "./cluster.mjs";

const DONE = { done: true, value: undefined };
const next = async (changes) => (await changes.next()).value;

async function alone(t) {
  const node = await Node.start(await ownCluster());
  t.after(() => node.leave());
  return node;
}

test("a snapshot comes first, and then each change in order", async (t) => {
  const node = await alone(t);
  await node.hset("h", "", "empty");
  const changes = node.follow("h");
  assert.deepEqual(await next(changes), { type: "snapshot", entries: new Map([["", "empty"]]) });
  await Promise.all(Array.from({ length: 2000 }, (_, at) => node.hset("h", "n", at)));
  await node.hdel("h", "", "missing");
  for (let at = 0; at < 2000; at += 1)
    assert.deepEqual(await next(changes), { type: "set", field: "n", value: `${at}` });
  assert.deepEqual(await next(changes), { type: "removed", field: "" });
});

test("the members of a set are fields, also as bytes", async (t) => {
  const node = await alone(t);
  const field = Buffer.from([0, 255]);
  const changes = node.follow(new Uint8Array([255]), { buffers: true });
  assert.deepEqual(await next(changes), { type: "snapshot", entries: new Map() });
  await node.sadd(Buffer.from([255]), field);
  assert.deepEqual(await next(changes), { type: "set", field, value: Buffer.alloc(0) });
});

test("return, a signal and a leave each end a waiting follower", async (t) => {
  const node = await alone(t);
  const controller = new AbortController();
  const followers = [node.follow("h"), node.follow("h", { signal: controller.signal }), node.follow("h")];
  const idle = node.follow("h");
  await Promise.all([...followers, idle].map(next));
  const [returned, aborted, left] = followers.map((changes) => changes.next());
  await followers[0].return();
  controller.abort();
  assert.deepEqual([await returned, await aborted], [DONE, DONE]);
  const opening = node.follow("h");
  assert.deepEqual(await Promise.all([opening.next(), opening.return()]), [DONE, DONE]);
  await node.leave();
  assert.deepEqual([await left, await idle.next()], [DONE, DONE]);
  await assert.rejects(node.follow("h").next(), { code: "STOPPED" });
});

test("wrong arguments and types are refused", async (t) => {
  const node = await alone(t);
  assert.throws(() => node.follow(), TypeError);
  assert.throws(() => node.follow("h", { signal: true }), TypeError);
  await node.set("text", "1");
  await assert.rejects(node.follow("text").next(), { code: "WRONGTYPE" });
});

test("a hundred followers see the player of a killed process leave", async (t) => {
  let node;
  t.after(() => node?.leave());
  const members = await cluster(t, 2);
  node = await Node.start({ secret: members.secret, seeds: [(await members[0].call("node.status")).node.address] });
  if (!IS_LIGHT) await haveThreeVoters(() => [node.status(), ...members.map((member) => member.call("node.status"))]);
  await members[1].call("bindField", "online", "ann", "lobby");
  const followers = Array.from({ length: 100 }, () => node.follow("online"));
  for (const { entries } of await Promise.all(followers.map(next))) assert.equal(entries.get("ann"), "lobby");
  const killedAt = performance.now();
  await members[1].kill();
  for (const change of await Promise.all(followers.map(next)))
    assert.deepEqual(change, { type: "removed", field: "ann" });
  t.diagnostic(`all knew ${Math.round(performance.now() - killedAt)} ms after the kill`);
});
