// BullMQ: jobs that are delayed, repeated and failed, flows, events, jobs at the death of the leader, and the job of a killed worker.
// Invariant: each job is done, whoever dies. `node bullmq.mjs worker` is the worker that is killed.
import { fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { found, leaderDies, run, same, trying, until } from "./servers.mjs";

const connection = found;
const quiet = (part) => part.on("error", () => {});
const work = (name, job, options) => quiet(new Worker(name, job, { connection, ...options }));

if (process.argv[2] === "worker") {
  work("hanging", () => (process.send("taken"), new Promise(() => {})));
} else {
  run(main, 120);
}

async function main() {
  trying("a worker that takes a job for ever");
  const hanging = quiet(new Queue("hanging", { connection }));
  const worker = fork(fileURLToPath(import.meta.url), ["worker"]);
  const lost = await hanging.add("hang", { for: "anyone" });
  await new Promise((resolve) => worker.once("message", resolve));
  let elsewhere;
  work("hanging", async (job) => ((elsewhere = performance.now()), job.data.for));
  worker.kill("SIGKILL");
  const killed = performance.now();

  trying("results, errors and events");
  const queue = quiet(new Queue("work", { connection }));
  const events = quiet(new QueueEvents("work", { connection }));
  await events.waitUntilReady();
  const done = [];
  const step = async ({ name, data, attemptsMade }) => {
    if (data.fails > attemptsMade) throw new Error(`try ${attemptsMade + 1}`);
    done.push(name);
    return { name };
  };
  work("work", step, { concurrency: 4 });
  const finished = async (name, data = {}, options = {}) => (await queue.add(name, data, options)).waitUntilFinished(events, 30_000);
  same(await finished("first"), { name: "first" });
  same(await finished("third time", { fails: 2 }, { attempts: 3, backoff: 50 }), { name: "third time" });
  same(await finished("never", { fails: 9 }, { attempts: 2 }).catch(({ message }) => message), "try 2");
  same((await queue.getFailed()).map(({ name }) => name), ["never"]);

  trying("order by priority, and delays");
  await queue.pause();
  const begin = Date.now();
  const jobs = [finished("last", {}, { priority: 9 }), finished("soon", {}, { priority: 1 }), finished("later", {}, { delay: 1000 })];
  await until(async () => (await queue.getJobCountByTypes("prioritized", "delayed")) === 3);
  await queue.resume();
  await Promise.all(jobs);
  same(Date.now() - begin >= 1000, true);
  same([...done.slice(-3)].sort(), ["last", "later", "soon"]);

  trying("a repeated job, and a parent that waits for its children");
  await queue.upsertJobScheduler("every 200 ms", { every: 200, limit: 3 }, { name: "again" });
  await until(() => done.filter((name) => name === "again").length === 3);
  const flows = quiet(new FlowProducer({ connection }));
  const children = [1, 2].map((n) => ({ name: `child ${n}`, queueName: "work", data: {} }));
  const flow = await flows.add({ name: "parent", queueName: "work", data: {}, children });
  await flow.job.waitUntilFinished(events, 30_000);
  same(done.slice(-3).sort(), ["child 1", "child 2", "parent"]);
  same(Object.values(await flow.job.getChildrenValues()).length, 2);

  trying("jobs while the leader dies");
  const many = await queue.addBulk(Array.from({ length: 100 }, (_, n) => ({ name: `many ${n}`, data: {} })));
  await leaderDies();
  many.push(await queue.add("after", {}));
  await until(async () => (await Promise.all(many.map((job) => job.getState()))).every((state) => state === "completed"));
  same(new Set(done.filter((name) => name.startsWith("many"))).size, 100);

  trying("the job of the killed worker");
  await until(async () => (await lost.getState()) === "completed");
  console.log(`figure the job of a killed worker runs elsewhere after ${Math.round((elsewhere - killed) / 1000)} s`);
}
