// The steps of docs/redis/migration.md under load, there and back: `node move.mjs KEYS HASHES`.
// Owns: their order and their figures. Invariant: after each step the fleet is one pool, and no command has failed.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { checkProfiles, digests, fill, fillProfiles } from "./data.mjs";
import { Fleet } from "./fleet.mjs";
import { finish, step } from "../../rig/steps.mjs";
import { node, redis } from "./servers.mjs";

const [keys, hashes] = process.argv.slice(2).map(Number);
const PATIENCE = 120_000 + (keys + hashes) / 4;
const [old, fleet] = [await redis(), new Fleet()];
let bridge, others, expected;

/** One step of the guide. */
const guide = (name, work) =>
  step(name, async () => {
    const began = performance.now();
    fleet.longest = 0;
    await work();
    const seconds = (performance.now() - began) / 1000;
    await fleet.check();
    console.log(`| ${name} | ${seconds.toFixed(2)} s | longest write ${fleet.longest.toFixed(0)} ms |`);
  }, PATIENCE);
const moveTo = async (...servers) => {
  for (const server of servers) await fleet.replace(server.port);
};
const hasAll = async (server) => {
  assert.deepEqual(await digests(server.client, keys), expected);
  await checkProfiles(server.client, hashes);
};

/** Compares the most memory that a node has had with the manual's budget. */
async function isWithinBudget({ client, pid }) {
  const state = Number(/used_memory:(\d+)/.exec(await client.info("memory"))[1]) / 2 ** 20;
  const peak = Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1]) / 1024;
  const figures = `${peak.toFixed(0)} MiB for a state of ${state.toFixed(0)} MiB`;
  assert.ok(peak <= 4 * state + 64, figures);
  return figures;
}

await step(`a fleet runs on a Redis with ${keys + hashes} keys`, async () => {
  await fill(old.client, keys);
  await fillProfiles(old.client, hashes);
  expected = await digests(old.client, keys);
  await fleet.add(old.port);
  await fleet.add(old.port);
}, PATIENCE);
await guide("follow with three nodes", async () => {
  bridge = await node(["follow", old.url]);
  others = await Promise.all([node(["serve"], bridge), node(["serve"], bridge)]);
  await Promise.all([bridge.reaches("following"), bridge.hasVoters(3)]);
});
await guide("move the processes to the bridge", () => moveTo(bridge, bridge));
await guide("promote and write back", () => bridge.follow("--promote", "--write-back"));
await guide("take that back", () => bridge.follow("--demote"));
await guide("follow again", () => bridge.reaches("following"));
await guide("promote", () => bridge.follow("--promote"));
await guide("move the processes to other nodes", () => moveTo(...others));
await step("the cluster has every key", () => hasAll(others[0]), PATIENCE);
await guide("copy to an empty Redis", async () => {
  await old.client.flushall();
  await old.client.script("FLUSH");
  await bridge.follow("--write-back");
  await bridge.reaches("writing");
});
await guide("move the processes back to the bridge", () => moveTo(bridge, bridge));
await guide("demote", () => bridge.follow("--demote"));
await guide("move the processes to Redis", () => moveTo(old, old));
if (hashes > 0) await step("the nodes have kept their budget", async () => (await Promise.all([bridge, ...others].map(isWithinBudget))).join("; "));
await guide("stop the nodes", () => Promise.all([bridge, ...others].map((one) => one.terminate())));
await step("Redis has each acknowledged write once", () => fleet.settle(old.port), PATIENCE);
await step("Redis has every key", () => hasAll(old), PATIENCE);
finish();
