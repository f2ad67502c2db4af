// Claims and byte streams, in one process and between several.
// Invariant: every node leaves.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { Node } from "quorate";
import { survey } from "../lib/client/claim.cjs";
import { IS_LIGHT, cluster, haveThreeVoters, ownCluster, until } from "./cluster.mjs";

async function alone(t) {
  const node = await Node.start(await ownCluster());
  t.after(() => node.leave());
  return node;
}

/** Two other processes, and a node of this one in their cluster. */
async function beside(t) {
  let node;
  t.after(() => node?.leave());
  const members = await cluster(t, 2);
  node = await Node.start({ secret: members.secret, seeds: [(await members[0].call("node.status")).node.address] });
  if (!IS_LIGHT) await haveThreeVoters(() => [node.status(), ...members.map((member) => member.call("node.status"))]);
  return [node, members[1], (await members[1].call("node.status")).node.id];
}

test("on one machine without a store, only the durable calls fail", async (t) => {
  const node = await alone(t);
  const claim = await node.claim("n");
  const fails = (call) => assert.rejects(call, { code: "NOTSTORED" });
  await Promise.all([
    claim.save("a"),
    fails(claim.save("b", { durable: true })),
    claim.save("c"),
    fails(node.durable()),
  ]);
  assert.deepEqual([`${await node.saved("n")}`, node.handle.needsUpload()], ["c", false]);
});

test("a claim has one owner, and its calls keep their order", async (t) => {
  const node = await alone(t);
  const first = await node.claim("n");
  assert.deepEqual([first.saved, await node.claim("n"), (await node.owner("n")).epoch], [null, null, first.epoch]);
  await Promise.all(Array.from({ length: 1000 }, (_, at) => first.save(`${at}`)));
  assert.equal(`${await node.saved("n")}`, "999");
  await Promise.all([
    first.save("before"),
    first.release(Buffer.from([0, 255])),
    assert.rejects(first.save("after"), { code: "LOST" }),
  ]);
  assert.deepEqual([first.lost.aborted, await node.owner("n")], [false, null]);
  const second = await node.claim("n");
  assert.deepEqual(
    [second.saved, second.epoch > first.epoch, Number.isSafeInteger(second.epoch)],
    [Buffer.from([0, 255]), true, true],
  );
  await assert.rejects(first.finish(), { code: "LOST" });
  await second.finish();
  assert.equal(await node.saved("n"), null);
});

test("a survey returns the owners and the ends of the saves", async (t) => {
  const node = await alone(t);
  await (await node.claim("owned")).save("0123456789");
  await (await node.claim("vacant")).release("ab");
  const found = await survey(node.handle.shared, ["owned", "vacant", "none"], 4);
  assert.deepEqual(
    found.map(([isOwned, tail]) => `${isOwned} ${tail}`),
    ["true 6789", "false ab", "false null"],
  );
});

test("a listing and a save can share one entry", async (t) => {
  const node = await alone(t);
  const claim = await node.claim("room");
  const applied = async () => (await node.status()).raft.applied;
  const write = (state) => {
    node.handle.batchWithSaves();
    return Promise.all([node.handle.driverPersist("a", '{"roomId":"a"}'), claim.save(state)]);
  };
  let inARow = 0;
  await until("one entry has both, ten times in a row", async () => {
    const before = await applied();
    await write(`${before}`);
    assert.equal(`${await node.saved("room")}`, `${before}`);
    inARow = (await applied()) === before + 1 ? inARow + 1 : 0;
    // A light node applies no entries.
    return IS_LIGHT || inARow === 10;
  });
  await claim.finish();
  await assert.rejects(write("late"), { code: "LOST" });
});

test("a vacant name expires, and bad input is refused", async (t) => {
  const node = await alone(t);
  const claim = await node.claim("brief", { keepMs: 50 });
  await assert.rejects(claim.save({}), TypeError);
  await assert.rejects(claim.release(Buffer.alloc(17 << 20)), /cluster\.value_max/);
  await claim.release("state");
  await until("the state is gone", async () => (await node.saved("brief")) === null);
  await assert.rejects(node.claim(), TypeError);
  await assert.rejects(node.claim("n", { keepMs: -1 }), RangeError);
  await assert.rejects(node.claim("n".repeat(1 << 20)), /cluster\.key_max/);
  await assert.rejects(node.connect("nobody", "echo"), { code: "REFUSED" });
  await assert.rejects(node.connect((await node.status()).node.id, "echo"), /nobody listens to 'echo'/);
});

test("an owner that was frozen learns of its loss, and its successor has its last save", async (t) => {
  const [node, other] = await beside(t);
  const epoch = await other.call("hold", "room", "last");
  const vacant = [];
  await node.vacant("ro", (name) => vacant.push(name));
  assert.equal(await node.claim("room"), null);
  other.child.kill("SIGSTOP");
  await until("the name is vacant", () => vacant.includes("room"));
  const claim = await node.claim("room");
  assert.deepEqual([`${claim.saved}`, claim.epoch > epoch], ["last", true]);
  other.child.kill("SIGCONT");
  assert.equal(await other.call("saveWhenLost"), "LOST");
});

test("a stream carries bytes with back pressure, and breaks when its peer dies", async (t) => {
  const [node, other, id] = await beside(t);
  await other.call("echo");
  const [stream, sent] = [await node.connect(id, "echo"), randomBytes(2 << 20)];
  stream.end(sent);
  await node.set("meanwhile", "writes go on");
  assert.equal(stream.writableFinished, false, "nobody reads the echo yet");
  assert.ok(sent.equals(await buffer(stream)));
  const idle = (await node.connect(id, "echo")).resume();
  other.kill();
  assert.deepEqual([idle.peer, (await once(idle, "error"))[0].code], [id, "ECONNRESET"]);
});
