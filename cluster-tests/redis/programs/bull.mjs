// Bull: jobs that are delayed, repeated and failed, events, jobs at the death of the leader, and the job of a killed worker.
// Invariant: each job is done, whoever dies. `node bull.mjs worker` is the worker that is killed.
import { fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import Queue from "bull";
import { found, leaderDies, run, same, trying, until } from "./servers.mjs";

const open = (name) => new Queue(name, { redis: found }).on("error", () => {});
const hanging = open("hanging");

if (process.argv[2] === "worker") {
  hanging.process(() => (process.send("taken"), new Promise(() => {})));
} else {
  run(main, 120);
}

async function main() {
  trying("a worker that takes a job for ever");
  const worker = fork(fileURLToPath(import.meta.url), ["worker"]);
  const lost = await hanging.add({ for: "anyone" });
  await new Promise((resolve) => worker.once("message", resolve));
  let elsewhere;
  hanging.process((job) => ((elsewhere = performance.now()), job.data.for));
  worker.kill("SIGKILL");
  const killed = performance.now();

  trying("results, errors and progress");
  const queue = open("work");
  const done = [];
  queue.process(4, async ({ id, data, attemptsMade, progress }) => {
    if (data.fails > attemptsMade) throw new Error(`try ${attemptsMade + 1}`);
    done.push(data.name);
    return { id, name: data.name };
  });
  const events = [];
  queue.on("global:completed", (id) => events.push(id));
  const first = await queue.add({ name: "first" });
  same(await first.finished(), { id: first.id, name: "first" });
  same(await (await queue.add({ name: "third time", fails: 2 }, { attempts: 3, backoff: 50 })).finished().then(({ name }) => name), "third time");
  const failing = await queue.add({ name: "never", fails: 9 }, { attempts: 2 });
  same(await failing.finished().catch(({ message }) => message), "try 2");
  same((await queue.getFailed()).map(({ id }) => id), [failing.id]);
  await until(() => events.includes(String(first.id)));

  trying("order by priority, and delays");
  await queue.pause();
  const begin = Date.now();
  const jobs = [["last", { priority: 9 }], ["soon", { priority: 1 }], ["later", { delay: 1000 }]];
  const waiting = await Promise.all(jobs.map(([name, options]) => queue.add({ name }, options)));
  same((await queue.getWaiting()).length, 2);
  await queue.resume();
  await Promise.all(waiting.map((job) => job.finished()));
  same(Date.now() - begin >= 1000, true);
  same(done.slice(-3), ["soon", "last", "later"]);

  trying("a repeated job");
  await queue.add({ name: "again" }, { repeat: { every: 200, limit: 3 } });
  await until(() => done.filter((name) => name === "again").length === 3);

  trying("jobs while the leader dies");
  const many = await queue.addBulk(Array.from({ length: 100 }, (_, n) => ({ data: { name: `many ${n}` } })));
  await leaderDies();
  many.push(await queue.add({ name: "after" }));
  const states = async () => Promise.all(many.map(async ({ id }) => (await queue.getJob(id)).getState()));
  await until(async () => (await states()).every((state) => state === "completed"));
  same(new Set(done.filter((name) => name.startsWith("many"))).size, 100);

  trying("the job of the killed worker");
  same(await lost.finished(), "anyone");
  console.log(`figure the job of a killed worker runs elsewhere after ${Math.round((elsewhere - killed) / 1000)} s`);
}
