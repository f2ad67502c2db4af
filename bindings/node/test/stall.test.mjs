// JavaScript that hangs or ends while the thread of its node runs on.
// Invariant: a hang lasts until the test has seen its effect.
import assert from "node:assert/strict";
import { execFile, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { setPriority } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Worker } from "node:worker_threads";
import { Node } from "quorate";
import { readSign } from "../lib/client/life-sign.cjs";
import { cluster, meeting, place, until } from "./cluster.mjs";

const SECRET = "5e".repeat(32);
const IMPATIENT = { hangTimeoutMs: 2_000 };
const LIFE_SIGN = new URL("../lib/client/life-sign.cjs", import.meta.url).href;

test("a blocked process keeps its rooms and claims", async (t) => {
  const folder = place();
  const [blocked, other] = await meeting(t, folder, [{}, {}]);
  for (const roomId of ["stays", "ends"]) await blocked.call("persist", { roomId, processId: "blocked" });
  const epoch = await blocked.call("hold", "match", "saved");
  const sign = await blocked.call("openSign", LIFE_SIGN);
  const woke = blocked.call("hang", join(folder, "wake"), "ends");
  await until("it counts as blocked", async () => (await readSign(sign)) === "blocked");
  // The stall goes on for another session timeout.
  await sleep(2_500);
  assert.equal((await other.call("rooms")).length, 2);
  assert.equal((await other.call("node.owner", "match")).epoch, epoch);
  writeFileSync(join(folder, "wake"), "");
  assert.deepEqual(await woke, [true, ["stays"]]);
  await until("it runs", async () => (await readSign(sign)) === "running");
  assert.equal((await blocked.call("node.status")).node.stalled_ms, null);
});

test("a closed life sign is gone for a busy reader too", async () => {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const sign = { host: "127.0.0.1", port: server.address().port, node: "dead", limitMs: 1_000 };
  await once(server.close(), "close");
  await nextTurn();
  const state = readSign(sign);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300);
  assert.equal(await state, "gone");
});

test("a life sign tells a hung, a stopped and a dead process apart", async (t) => {
  const folder = place();
  const [member] = await meeting(t, folder, [IMPATIENT]);
  const sign = await member.call("openSign", LIFE_SIGN);
  const becomes = (state) => until(`it is ${state}`, async () => (await readSign(sign)) === state);
  await becomes("running");
  assert.equal(await readSign({ ...sign, node: "another" }), "gone");
  assert.equal(await readSign(undefined), "unreachable");
  member.child.kill("SIGSTOP");
  await becomes("stopped");
  await becomes("frozen");
  member.child.kill("SIGCONT");
  await becomes("waking");
  member.call("hang", join(folder, "never")).catch(() => {});
  await becomes("hung");
  member.child.kill("SIGSTOP");
  await becomes("stopped");
  await member.kill();
  await becomes("gone");
});

test("a limit for a hang that is no whole number is refused", async () => {
  for (const hangTimeoutMs of [Infinity, NaN, -1, 1.5, "30000"])
    await assert.rejects(Node.start({ alone: true, hangTimeoutMs }), { code: "CONFIG", message: /hangTimeoutMs/ });
});

async function show(member, roomId) {
  await member.call("persist", { roomId, processId: "shower" });
  await member.call("presence.publish", "$lobby", `${roomId},0`);
}

test("a lobby catches up after its process was stopped", async (t) => {
  const [stopped, shower] = await cluster(t, 3);
  const shows = (rooms) =>
    until(`it shows ${rooms}`, async () => String(await stopped.call("lobby")) === rooms, 30_000);
  await stopped.call("openLobby");
  await stopped.call("bind", "here", "1");
  await show(shower, "old");
  await shows("old");
  stopped.child.kill("SIGSTOP");
  await until("its session has ended", async () => (await shower.call("presence.get", "here")) === null, 30_000);
  await shower.call("presence.hdel", "roomcaches", "old");
  await shower.call("presence.publish", "$lobby", "old,1");
  await show(shower, "new");
  stopped.child.kill("SIGCONT");
  await shows("new");
});

test("neither a lobby nor an uncaught call ends a server during an outage", { timeout: 90_000 }, async (t) => {
  const [healthy, ...others] = await cluster(t, 3);
  await healthy.call("takeCalls", "healthy");
  await healthy.call("openLobby");
  await healthy.call("persist", { roomId: "match", processId: "healthy" });
  others.forEach(({ child }) => child.kill("SIGSTOP"));
  await until("it halts", async () => (await healthy.call("node.status")).node.state === "halted", 30_000);
  await healthy.call("presence.publish", "$lobby", "match,0");
  assert.match(await healthy.call("incrementCarelessly", "score"), /CLUSTERDOWN|UNKNOWN|TRYAGAIN/);
  others.forEach(({ child }) => child.kill("SIGCONT"));
  await until("the lobby has the room", async () => String(await healthy.call("lobby")) === "match", 30_000);
});

test("a search for a seat passes over a process that has failed a health check, until it answers", async (t) => {
  const folder = place();
  const [blocked, other] = await meeting(t, folder, [{}, {}]);
  const room = { name: "game", locked: false, private: false, code: "abc" };
  await blocked.call("takeCalls", "blocked");
  await blocked.call("persist", { ...room, roomId: "party", processId: "blocked" });
  const woke = blocked.call("hang", join(folder, "wake"), "none");
  assert.equal(await other.call("seat"), "party");
  await other.call("cleanup", "blocked");
  assert.deepEqual(await Promise.all([other.call("seat"), other.call("seat", { code: "abc" })]), [null, "party"]);
  await other.call("persist", { ...room, code: "xyz", roomId: "second", processId: "other" });
  assert.equal(await other.call("seat"), "second");
  await until("a party gives up too", async () => (await other.call("seat", { code: "abc" })) === null, 30_000);
  writeFileSync(join(folder, "wake"), "");
  await woke;
  await until("its room is found again", async () => (await other.call("seat", { code: "abc" })) === "party");
});

test("the start of Colyseus outlasts an outage, and its shutdown does not wait for one", async (t) => {
  const [starting, ...others] = await cluster(t, 3);
  await starting.call("takeCalls", "starting");
  for (const other of others) other.child.kill("SIGSTOP");
  await until("it is halted", async () => (await starting.call("node.status")).node.state === "halted");
  const counts = starting.call("presence.hgetall", "roomcount");
  // This read starts later, and fails when its time is up.
  await assert.rejects(starting.call("node.get", "key"), { code: /CLUSTERDOWN|TRYAGAIN/ });
  for (const other of others) other.child.kill("SIGCONT");
  assert.deepEqual(await counts, {});

  for (const other of others) other.child.kill("SIGSTOP");
  // A read could still succeed under the leader's lease.
  const write = starting.call("node.incr", "key").catch(() => "failed");
  const shutdown = starting
    .call("presence.hdel", "roomcount", "starting")
    .then(() => starting.call("cleanup", "starting"));
  assert.equal(await Promise.race([shutdown.then(() => "shut down"), write]), "shut down");
});

test("the rooms of a hung process are hidden, and back before its first call", async (t) => {
  const folder = place();
  const [hung, other] = await meeting(t, folder, [IMPATIENT, {}]);
  for (const roomId of ["stays", "ends"]) await hung.call("persist", { roomId, processId: "hung" });
  await hung.call("hold", "match", "saved");
  const woke = hung.call("hang", join(folder, "wake"), "ends");
  await until("its rooms are hidden", async () => (await other.call("rooms")).length === 0);
  assert.equal(await other.call("node.owner", "match"), null);
  assert.equal((await other.call("node.status")).sessions, 2, "its node is still a member");
  writeFileSync(join(folder, "wake"), "");
  assert.deepEqual(await woke, [true, ["stays"]]);
  assert.deepEqual(await other.call("rooms"), ["stays"]);
  assert.equal(await hung.call("saveWhenLost"), "LOST");
  assert.equal((await hung.call("node.status")).node.stalled_ms, null);
});

test("JavaScript that waits for a processor does not hang", async (t) => {
  if (process.platform !== "linux") return console.error("left out: starving a thread, which needs Linux");
  const folder = place();
  const [starved, other] = await meeting(t, folder, [IMPATIENT, {}]);
  await starved.call("hold", "match", "saved");
  // Both settings apply only to the main thread.
  const [, core] = /Cpus_allowed_list:\s*(\d+)/.exec(readFileSync("/proc/self/status", "utf8"));
  execFileSync("taskset", ["-pc", core, `${starved.child.pid}`]);
  setPriority(starved.child.pid, 19);
  const hog = spawn("taskset", ["-c", core, "sh", "-c", "while kill -0 $PPID; do :; done"]);
  const woke = starved.call("spin", join(folder, "wake"));
  await sleep(4_000);
  hog.kill();
  writeFileSync(join(folder, "wake"), "");
  await woke;
  assert.notEqual(await other.call("node.owner", "match"), null);
});

test("an endless loop hangs", { timeout: 60_000 }, async (t) => {
  const folder = place();
  const [hung, other] = await meeting(t, folder, [IMPATIENT, {}]);
  await hung.call("hold", "match", "saved");
  hung.call("spin", join(folder, "never")).catch(() => {});
  while (await other.call("node.owner", "match")) await sleep(50);
});

test("a failed health check of Colyseus unlists no room of a living member", async (t) => {
  const [slow, other] = await meeting(t, place(), [{}, {}]);
  await slow.call("takeCalls", "slow");
  for (const processId of ["slow", "gone"]) {
    await slow.call("persist", { roomId: processId, processId });
    await other.call("cleanup", processId);
  }
  assert.deepEqual(await other.call("rooms"), ["slow"]);
  await slow.call("cleanup", "slow");
  assert.deepEqual(await other.call("rooms"), []);
});

test("a cleanup that meets the return of a stopped process unlists none of its rooms", async (t) => {
  // The cleanup runs at a follower, whose reads take long enough for the return to fall between two.
  const [, other, stopped] = await cluster(t, 3);
  await stopped.call("takeCalls", "stopped");
  await stopped.call("persist", { roomId: "room", processId: "stopped" });
  await stopped.call("bind", "is-back", "yes");
  for (let round = 0; round < (process.env.QUICK_TESTS ? 2 : 5); round++) {
    stopped.kill("SIGSTOP");
    await until("the end of its session", async () => (await other.call("rooms")).length === 0);
    await other.call("keepCleaning", "stopped");
    stopped.kill("SIGCONT");
    await until("its return", () => other.call("node.get", "is-back"));
    await other.call("counted");
    assert.deepEqual(await other.call("rooms"), ["room"], `in round ${round}`);
  }
});

/** A worker that starts a node, binds a key, and ends in the given way when it is told to. */
const WORKER = `
  const { parentPort, workerData: { entry, options, way } } = require("node:worker_threads");
  require(entry).Node.start(options).then(async (node) => {
    await node.bound.set("online", "1");
    await node.subscribe("news", () => {});
    parentPort.postMessage("up");
    parentPort.once("message", () => {
      if (way === "throw") throw new Error("a bug");
      if (way === "exit") process.exit(1);
      if (way === "terminate") for (;;);
    });
  });`;
const entry = new URL("../index.cjs", import.meta.url).pathname;

test("the node of a worker thread ends with the thread", async (t) => {
  const node = await Node.start({ secret: SECRET });
  t.after(() => node.leave());
  const options = { secret: SECRET, seeds: (await node.status()).node.address };
  for (const way of ["end", "throw", "exit", "terminate"]) {
    const worker = new Worker(WORKER, { eval: true, workerData: { entry, options, way } }).on("error", () => {});
    await once(worker, "message");
    assert.equal(await node.get("online"), "1");
    worker.postMessage("end");
    if (way === "terminate") await worker.terminate();
    await until(`it has left after '${way}'`, async () => {
      const { sessions, voters } = await node.status();
      return sessions === 1 && voters.length === 1;
    });
    assert.deepEqual([await node.get("online"), await node.publish("news", "")], [null, 0]);
  }
});

test("a process survives the only thread that has loaded the addon", async () => {
  const workerData = { entry, options: { alone: true }, way: "throw" };
  const program = `const { Worker } = require("node:worker_threads");
    const start = (then) => new Worker(${JSON.stringify(WORKER)}, { eval: true, workerData: ${JSON.stringify(workerData)} })
      .on("message", function () { this.postMessage("end"); }).on("error", () => {}).on("exit", then);
    start(() => start(() => console.log("alive")));`;
  assert.equal((await promisify(execFile)(process.execPath, ["-e", program])).stdout, "alive\n");
});
