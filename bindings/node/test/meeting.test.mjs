// Processes without any option: they meet on this machine.
// Owns: that they form one cluster, that two names are two clusters, and that restarts keep the state. Does not own: how they
// meet. Invariant: they meet in a folder of the test's own, not where the developer's processes do.
import assert from "node:assert/strict";
import { test } from "node:test";
import { freeUdpPort } from "../../../cluster-tests/rig/launch.mjs";
import { meeting, place, until } from "./cluster.mjs";

test("processes without options are one cluster, and go on when all but one are gone", async (t) => {
  const folder = place();
  const started = Date.now();
  const [one, two, three] = await meeting(t, folder, [{}, {}, {}]);
  assert.ok(Date.now() - started < 20_000);
  await one.call("presence.set", "met", "1");
  assert.deepEqual([await two.call("presence.get", "met"), await three.call("presence.get", "met")], ["1", "1"]);
  const [other] = await meeting(t, folder, [{ cluster: "other" }]);
  assert.equal(await other.call("presence.get", "met"), null);
  await Promise.all([one.kill(), two.kill()]);
  assert.equal(await three.call("presence.get", "met"), "1");
  assert.equal(await three.call("presence.set", "met", "2"), null);
  assert.equal(await three.call("presence.get", "met"), "2");
});

test("of two processes that count, each goes on while the other stands still, and both live on with all of it", async (t) => {
  const members = await meeting(t, place(), [{}, {}]);
  await Promise.all(members.map((member, at) => member.call("count", `n${at}`)));
  for (const [stopped, other] of [members, [...members].reverse()]) {
    await until("both vote", async () => (await other.call("node.status")).voters.length === 2);
    stopped.child.kill("SIGSTOP");
    for (let write = 0; write < 3; write += 1) await other.call("node.incr", "alone");
    stopped.child.kill("SIGCONT");
    await until("the one that stood still writes again", () => stopped.call("node.incr", "again").catch(() => false));
  }
  for (const [at, member] of members.entries()) {
    const [acknowledged, unknown] = await member.call("counted");
    const [value, same] = await Promise.all(members.map((reader) => reader.call("presence.get", `n${at}`)));
    assert.equal(value, same);
    assert.ok(value >= acknowledged && value <= acknowledged + unknown, `${acknowledged} acknowledged, ${unknown} unknown, ${value} there`);
  }
});

test("two processes that are replaced one after the other keep the state, though no replacement is waited for", async (t) => {
  const folder = place();
  const start = () => meeting(t, folder, [{}]);
  let [[one], [two]] = await Promise.all([start(), start()]);
  for (let round = 1; round <= 3; round += 1) {
    await one.call("presence.incr", "stops");
    assert.equal(await one.stop(), 0);
    const first = start();
    await two.call("presence.incr", "stops");
    assert.equal(await two.stop(), 0);
    [[one], [two]] = await Promise.all([first, start()]);
    assert.equal(await one.call("presence.get", "stops"), String(2 * round));
    assert.equal(await two.call("presence.get", "stops"), String(2 * round));
  }
});

test("the state outlives all processes, unless an option says otherwise", async (t) => {
  const folder = place();
  const [one, two] = await meeting(t, folder, [{}, {}]);
  await one.call("presence.set", "kept", "1");
  await two.call("bind", "bound", "1");
  await Promise.all([one.stop(), two.stop()]);
  const [next] = await meeting(t, folder, [{}]);
  assert.deepEqual([await next.call("presence.get", "kept"), await next.call("presence.get", "bound")], ["1", null]);
  await next.stop();
  const [last] = await meeting(t, folder, [{ keepStateMs: 0 }]);
  assert.equal(await last.call("presence.get", "kept"), null);
});

test("processes of two machines are one cluster by QUORATE_URL alone, which no status shows", async (t) => {
  const secret = "5e".repeat(32);
  const env = { QUORATE_URL: `quorate://${secret}@127.0.0.1:${await freeUdpPort()}/fleet` };
  const all = (await Promise.all([meeting(t, place(), [{}, {}], 0, env), meeting(t, place(), [{}], 0, env)])).flat();
  const statuses = await Promise.all(all.map((member) => member.call("node.status")));
  assert.equal(new Set(statuses.map(({ cluster }) => `${cluster.id} ${cluster.formation}`)).size, 1);
  assert.equal(statuses[0].cluster.id, "fleet");
  assert.ok(!JSON.stringify(statuses).includes(secret));
});
