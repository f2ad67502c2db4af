// Tests when a process gives its vote away before it leaves, and how its leave affects its claims.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Node } from "quorate";
import { IS_LIGHT, Member, cluster, place, until } from "./cluster.mjs";

/** @param {import("./cluster.mjs").Member} member @param {NodeJS.Signals} name */
const signal = (member, name) => member.call("survive", name).then(() => member.child.kill(name));

/** @type {Record<string, (member: import("./cluster.mjs").Member) => Promise<unknown>>} */
const CAUSES = {
  "a call": (member) => member.call("node.drain"),
  SIGTERM: (member) => signal(member, "SIGTERM"),
  SIGINT: (member) => signal(member, "SIGINT"),
  "the shutdown of Colyseus": (member) =>
    member.call("listen", "p:own").then(() => member.call("presence.hdel", "roomcount", "own")),
};

for (const [cause, begin] of Object.entries(CAUSES)) {
  test(`after ${cause} one of two processes serves without a vote`, async (t) => {
    const [old, next] = await cluster(t, 2);
    await next.call("presence.hdel", "roomcount", "another");
    await begin(old);
    await until("the other process votes alone", async () => {
      const { voters, node } = await next.call("node.status");
      return voters.join() === node.id;
    });
    assert.equal(await old.call("node.incr", "n"), 1);
    // A signal during the hand-over would abort it, and the other process may learn of its end first.
    await old.call("node.drain");
    // An early signal counts as a duplicate of the first.
    await until("a signal ends it", () => !old.child.kill("SIGTERM"));
    assert.equal(await old.ended, "SIGTERM");
  });
}

/** @param {Member} member @param {number} count */
const untilVoters = (member, count) =>
  until(`${count} processes vote`, async () => (await member.call("node.status")).voters.length === count, 30_000);

test("one of three processes drains, and keeps its vote but not the lead", { skip: IS_LIGHT }, async (t) => {
  const members = await cluster(t, 3);
  await untilVoters(members[0], 3);
  const all = await Promise.all(members.map((member) => member.call("node.status")));
  const leader = members[all.findIndex(({ node, raft }) => raft.leader === node.id)];
  await leader.call("node.drain");
  const { node, raft, voters } = await leader.call("node.status");
  assert.notEqual(raft.leader, node.id);
  assert.equal(voters.length, 3);
});

/** @type {Record<string, (member: Member) => Promise<unknown>>} */
const RETURNS = {
  "a call": (member) => member.call("node.cancelDrain"),
  "the shutdown of Colyseus": (member) => member.call("presence.hset", "roomcount", "own", "0,0"),
};

for (const [cause, undo] of Object.entries(RETURNS)) {
  test(`a process that undoes ${cause} gets its vote back`, { skip: IS_LIGHT }, async (t) => {
    const [returning, other] = await cluster(t, 2);
    for (let round = 0; round < 2; round++) {
      await untilVoters(other, 2);
      await CAUSES[cause](returning);
      await untilVoters(other, 1);
      await undo(returning);
    }
    await untilVoters(other, 2);
  });
}

test("a second signal ends a hand-over that is stuck, with the exit code 1", { skip: IS_LIGHT }, async (t) => {
  const secret = "6f".repeat(32);
  // Each has a lock folder of its own, as on separate machines, so that neither goes on alone.
  const start = (seeds) => new Member({ secret, seeds }, { TMPDIR: place() });
  const old = start([]);
  t.after(() => old.kill());
  await old.call("node.ready");
  const next = start([(await old.call("node.status")).node.address]);
  t.after(() => next.kill());
  await next.call("node.ready");
  await until("both vote", async () => (await old.call("node.status")).voters.length === 2, 30_000);
  next.child.kill("SIGSTOP");
  await signal(old, "SIGTERM");
  await until("it listens for a second signal", () => old.call("awaitsSecondSignal"));
  assert.equal(await old.kill("SIGTERM"), 1);
});

test("a leave counts against a claim's state only after an uncaught exception", async (t) => {
  const secret = "5e".repeat(32);
  const first = await Node.start({ secret, seeds: [] });
  t.after(() => first.leave());
  const seeds = [(await first.status()).node.address];
  for (const hasCrashed of [false, true]) {
    const [name, claims] = [`auction:${hasCrashed}`, []];
    await (await first.claim(name)).release("120");
    if (hasCrashed) process.emit("uncaughtExceptionMonitor", new Error("a bad state"));
    while (claims.length < 5) {
      const owner = await Node.start({ secret, seeds });
      claims.push(await owner.claim(name));
      await owner.leave();
    }
    assert.equal((await first.claim(name)).givenUp, hasCrashed);
  }
});
