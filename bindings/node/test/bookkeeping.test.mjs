// The writes that Colyseus does not await, while the cluster has no leader.
// They must not reject, and must take effect afterwards.
// Invariant: the other voter is stopped, never killed.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ClusterDriver, ClusterPresence, Node } from "quorate";
import { cluster, place, until } from "./cluster.mjs";

test("listings and counts outlast a halt, and other writes reject", async (t) => {
  const members = await cluster(t, 1);
  const [other] = members;
  // A folder of its own, so that it cannot go on without the other.
  const locks = place();
  const config = `[node]\nlock_dir = ${JSON.stringify(locks)}\n[consensus]\nrequest_timeout = "1s"`;
  const presence = new ClusterPresence({
    secret: members.secret,
    seeds: [(await other.call("node.status")).node.address],
    config,
  });
  const [node, driver] = [new Node(presence), new ClusterDriver(presence)];
  t.after(() => Promise.all([presence.shutdown(), node.leave()]));
  await driver.boot();
  await until("two vote", async () => (await node.status()).voters.length === 2);
  const [kept, closed] = ["kept", "closed"].map((roomId) => ({ roomId, name: "game", processId: "p", clients: 1 }));
  await Promise.all([driver.persist(kept), driver.persist(closed)]);
  other.child.kill("SIGSTOP");
  await until("it is halted", async () => (await node.status()).node.state === "halted");
  const refused = assert.rejects(presence.hset("other", "f", "v"));
  const [sum] = await Promise.all([
    presence.hincrbyex("ch:game", "key", 1, 10),
    presence.hset("roomcount", "p", "1,5"),
    driver.update(kept, { $inc: { clients: 4 } }),
    driver.remove("closed"),
    refused,
  ]);
  assert.equal(sum, undefined);
  other.child.kill("SIGCONT");
  await until("the count is there", async () => (await presence.hget("roomcount", "p")) === "1,5");
  await until(
    "the listings are there",
    async () => (await driver.query()).map(({ roomId, clients }) => roomId + clients).join() === "kept5",
  );
});
