// Plays seeded plans with quorate's adapter and with the Redis adapter on a real Redis, and compares what is seen.
// Usage: main.mjs MANUAL [--seeds FIRST..END | --seed SEED]. END is left out, and a single seed prints all its steps.
//
// The servers are in this process, on three nodes that form a cluster. Each seed has a `key` of its own.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { Redis } from "ioredis";
import { Node } from "quorate";
import { createAdapter } from "quorate/socket.io";
import { haveThreeVoters } from "../../../../bindings/node/test/cluster.mjs";
import { startRedis } from "../../../rig/launch.mjs";
import { SERVERS_MAX, planOf } from "./plan.mjs";
import { Play } from "./play.mjs";
import { DIFFERENCES, Reference, differencesIn, forgetFirstId, reviveBuffer, uses, withBuffers } from "./reference.mjs";
import { describe } from "./values.mjs";

/** How many seeds are played at a time. Each mostly waits for its barriers. */
const JOBS = 16;
const REPORTS_MAX = 10;
/** So many seeds must need each allowed difference, or the list has an entry too many. */
const COMPLETE_SEEDS = 1_000;

const options = { seeds: { type: "string", default: "1..101" }, seed: { type: "string" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
const isReplay = values.seed !== undefined;
const [first, end] = isReplay ? [Number(values.seed), Number(values.seed) + 1] : values.seeds.split("..").map(Number);
assert.ok(Number.isInteger(first) && Number.isInteger(end) && first < end, "give --seeds FIRST..END, or --seed SEED");
assert.deepEqual(
  differencesIn(readFileSync(positionals[0], "utf8")),
  Object.values(DIFFERENCES),
  "the manual must list exactly the differences that the reference corrects",
);

// The nodes of a debug build would warn all the time that they lack processor time.
process.env.QUORATE_LOG ??= "off";

async function startNodes() {
  const secret = randomBytes(32).toString("hex");
  const nodes = [await Node.start({ secret, seeds: [] })];
  const seeds = [(await nodes[0].status()).node.address];
  while (nodes.length < 3) nodes.push(await Node.start({ secret, seeds }));
  await haveThreeVoters(() => nodes.map((node) => node.status()));
  await Promise.all(nodes.map((node) => node.subscribe("barrier", () => {})));
  return nodes;
}

/** @returns {import("./play.mjs").Backend} */
function quorateBackend(key, { hasRecovery, isOnline }) {
  return {
    adapter: (server, requestTimeoutMs) =>
      createAdapter(nodes[server % nodes.length], { key, requestTimeoutMs, online: isOnline }),
    hasRecovery,
    subscribed: async () => {},
    // A counted message has an answer from each subscribed node, which has then handled the earlier ones.
    delivered: () => Promise.all(nodes.map((node) => node.publish("barrier", ""))),
    echoed: async () => {},
    toServers: (value) => value,
    fromServers: (value) => value,
    afterMiddlewares() {},
  };
}

/** @returns {import("./play.mjs").Backend} */
function redisBackend(key, connections) {
  const adapters = [];
  let subscribedCount = 0;
  return {
    adapter: (server, timeoutMs) =>
      function (namespace) {
        return new Reference(namespace, connections[server], { key, timeoutMs }, adapters);
      },
    hasRecovery: false,
    async subscribed() {
      const changes = adapters.length + adapters.filter(({ isClosed }) => isClosed).length;
      if (changes > subscribedCount) await Promise.all(connections.map(({ sub }) => sub.ping()));
      subscribedCount = changes;
    },
    delivered: async () => {},
    // After its timeout, the Redis adapter would take its own request for that of another server.
    echoed: (server) => connections[server].pub.ping().then(() => connections[server].sub.ping()),
    toServers: withBuffers,
    fromServers: reviveBuffer,
    afterMiddlewares: forgetFirstId,
  };
}

const indented = (lines, prefix) => lines.map((line) => `    ${prefix} ${line}\n`).join("");

/** Returns the first step whose outcomes differ, as text. */
function firstDifference(expected, actual) {
  for (let at = 0; at < Math.max(expected.length, actual.length); at += 1) {
    const [wanted, got] = [expected, actual].map((record) => record[at]?.seen ?? ["has no such step"]);
    const hasFailed = wanted.at(-1)?.startsWith("failure");
    if (!hasFailed && wanted.join("\n") === got.join("\n")) continue;
    const linesOf = (observer, lines) => lines.filter((line) => observerOf(line) === observer).join("\n");
    const differs = (line) => hasFailed || linesOf(observerOf(line), wanted) !== linesOf(observerOf(line), got);
    const step = describe((expected[at] ?? actual[at]).step);
    return `  step ${at}: ${step}\n${indented(wanted.filter(differs), "Redis:  ")}${indented(got.filter(differs), "quorate:")}`;
  }
  return undefined;
}

const observerOf = (line) => line.split(" ", 2).join(" ");

async function compare(seed, connections) {
  const key = `seed-${seed}`;
  const { setup } = planOf(seed);
  const plays = [redisBackend(key, connections), quorateBackend(key, setup)].map(
    (backend) => new Play(planOf(seed), backend),
  );
  running.add(seed);
  await Promise.all(plays.map((play) => play.run()));
  running.delete(seed);
  await Promise.all(connections.map(({ sub }) => sub.removeAllListeners("messageBuffer").unsubscribe()));
  const [expected, actual] = plays.map(({ record }) => record);
  totals.steps += expected.length;
  if (isReplay) {
    console.log(describe(setup));
    for (const [at, { step, seen }] of actual.entries())
      process.stdout.write(`  step ${at}: ${describe(step)}\n${indented(seen, "quorate:")}`);
  }
  const difference = firstDifference(expected, actual);
  if (!difference) return;
  if (totals.failed.push(seed) > REPORTS_MAX) return;
  console.log(`FAILED  seed ${seed}, with ${describe(setup)}\n${difference}`);
  console.log(
    `  replay: cluster-tests/run compat socketio --unpacked --line ${process.env.SOCKET_IO_LINE} compare -- --seed ${seed}\n`,
  );
}

async function job() {
  const connect = () => new Redis({ host: "127.0.0.1", port: redis.port, enableReadyCheck: false }).setMaxListeners(0);
  const connections = Array.from({ length: SERVERS_MAX }, () => ({ pub: connect(), sub: connect() }));
  // A client that is still connecting would count as subscribed.
  await Promise.all(connections.flatMap(({ pub, sub }) => [pub.ping(), sub.ping()]));
  while (nextSeed < end) await compare(nextSeed++, connections);
  await Promise.all(connections.flatMap(({ pub, sub }) => [pub.quit(), sub.quit()]));
}

const totals = { steps: 0, failed: [], uncaught: 0 };
const running = new Set();
let nextSeed = first;
const redis = await startRedis();
const nodes = await startNodes();
const noteUncaught = (error) => {
  if (++totals.uncaught <= REPORTS_MAX) console.log(`FAILED  one of the seeds ${[...running].join(" ")} throws`, error);
};
process.on("uncaughtException", noteUncaught);
const jobs = Array.from({ length: Math.min(JOBS, end - first) }, job);
await Promise.all(jobs).finally(() => process.off("uncaughtException", noteUncaught));

console.log(
  `figure: ${end - first} seeds with ${totals.steps} steps, of which ${totals.failed.length} seeds differ; ${totals.uncaught} uncaught errors`,
);
if (totals.failed.length > 0) console.log(`FAILED  seeds ${totals.failed.sort((a, b) => a - b).join(" ")}`);
const unused = end - first < COMPLETE_SEEDS ? [] : [...uses].filter(([, count]) => count === 0);
for (const [name] of unused) console.log(`FAILED  no seed has needed the allowed difference "${name}"`);
process.exit(totals.failed.length + totals.uncaught + unused.length > 0 ? 1 : 0);
