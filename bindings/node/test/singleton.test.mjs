// `node.singleton`, in one process and between several.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Node } from "quorate";
import { Member, cluster, ownCluster, until } from "./cluster.mjs";

async function alone(t) {
  const node = await Node.start(await ownCluster());
  t.after(() => node.leave());
  return node;
}

/** Starts three processes that compete for the job. Returns the one that runs it, and the others. */
async function competing(t) {
  const members = await cluster(t, 3);
  await Promise.all(members.map((member) => member.call("compete", "job")));
  const owner = await runnerAmong(members);
  return [owner, members.filter((member) => member !== owner)];
}

async function runnerAmong(members) {
  let runners;
  const find = async () => {
    const runs = await Promise.all(members.map((member) => member.call("runs")));
    runners = members.filter((_, at) => runs[at].at(-1)?.isRunning);
    return runners.length > 0;
  };
  await until("a process runs the job", find, 30_000);
  assert.equal(runners.length, 1);
  return runners[0];
}

test("after a kill, one other process runs the job with the last save", async (t) => {
  const [owner, others] = await competing(t);
  const [first] = await owner.call("runs");
  await owner.kill();
  const [next] = await (await runnerAmong(others)).call("runs");
  assert.deepEqual([first.saved, next.saved, next.epoch > first.epoch], ["", `begun by ${owner.pid}`, true]);
});

test("at a leave, the job can still save, and the process ends", async (t) => {
  const [owner, others] = await competing(t);
  assert.equal(await owner.stop(), 0);
  const [next] = await (await runnerAmong(others)).call("runs");
  assert.equal(next.saved, `ended by ${owner.pid}`);
});

test("when a signal shuts Colyseus down, the job can still save", { skip: process.platform === "win32" }, async (t) => {
  const [owner, others] = await competing(t);
  await owner.call("shutDownAtSignal");
  assert.equal(await owner.kill("SIGTERM"), 0);
  const [next] = await (await runnerAmong(others)).call("runs");
  assert.equal(next.saved, `ended by ${owner.pid}`);
});

test(
  "a process that has lost its claim aborts the job, and competes again",
  { skip: process.platform === "win32" },
  async (t) => {
    const [owner, others] = await competing(t);
    owner.kill("SIGSTOP");
    await runnerAmong(others);
    owner.kill("SIGCONT");
    await until("the job has ended", async () => (await owner.call("runs"))[0].error === "LOST", 30_000);
    await Promise.all(others.map((member) => member.call("withdraw")));
    await runnerAmong([owner]);
  },
);

test("a job that throws gives a warning, and like one that returns it starts again", async (t) => {
  const node = await alone(t);
  const warning = once(process, "warning");
  const saves = [];
  await node.singleton("job", async (claim) => {
    saves.push(claim.saved?.toString() ?? "");
    await claim.save(`run ${saves.length}`);
    if (saves.length === 1) throw new Error("a bug");
  });
  await until("three runs", () => saves.length >= 3);
  assert.deepEqual(saves.slice(0, 3), ["", "run 1", "run 2"]);
  const [{ code, message }] = await warning;
  assert.equal(code, "QUORATE_SINGLETON_FAILED");
  assert.match(message, /'job' has failed: Error: a bug/);
});

test("the returned function aborts the job without a warning, and frees the name", async (t) => {
  const node = await alone(t);
  const warn = t.mock.method(process, "emitWarning");
  const job = t.mock.fn((_, signal) => sleep(3_600_000, null, { signal }));
  const stop = await node.singleton("job", job);
  await until("the job runs", () => job.mock.callCount() === 1);
  await stop();
  assert.deepEqual([await node.owner("job"), job.mock.callCount(), warn.mock.callCount()], [null, 1, 0]);
});

test("a job that ignores its signal does not prevent a leave", async (t) => {
  const node = await alone(t);
  const job = t.mock.fn(() => new Promise(() => {}));
  await node.singleton("job", job);
  await until("the job runs", () => job.mock.callCount() === 1);
  const [[{ message }]] = await Promise.all([once(process, "warning"), node.leave()]);
  assert.match(message, /still runs/);
});

test("in a trial or a rehearsal, the job does not run", async (t) => {
  const members = [{ QUORATE_TRIAL: "1" }, {}].map(
    (env) => new Member({ alone: true }, { QUORATE_COPY: undefined, ...env }),
  );
  t.after(() => Promise.all(members.map((member) => member.kill())));
  const [trial, real] = members;
  await trial.call("compete", "job");
  await real.call("compete", "job");
  await runnerAmong([real]);
  assert.deepEqual([await trial.call("runs"), await trial.call("node.owner", "job")], [[], null]);
  assert.equal(await trial.stop(), 0);
});

test("wrong arguments are refused", async (t) => {
  const node = await alone(t);
  const job = () => {};
  for (const given of [[7, job], ["job"], ["job", job, {}]]) await assert.rejects(node.singleton(...given), TypeError);
  await assert.rejects(node.singleton("n".repeat(1 << 20), job), { code: "ERR", message: /cluster\.key_max/ });
});
