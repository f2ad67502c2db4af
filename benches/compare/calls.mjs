// The client of calls.py and apis.py: `calls.mjs SIZE PLACE`, where PLACE is JSON. Prints its figures as JSON.
import { equal } from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import Redis from "ioredis";

const [size, { side, port, seeds, secretFile, plan }] = process.argv.slice(2).map((word) => JSON.parse(word));
setTimeout(300_000).then(() => process.exit(1));

async function embed() {
  const { Node } = await import(process.env.QUORATE_TEST_ADDON);
  const node = await Node.start({
    cluster: "quorate",
    listen: "127.0.0.1:0",
    secretFile,
    ...(seeds ? { seeds } : { bootstrapExpect: 1 }),
  });
  // The others join this one.
  if (side === "leader") console.log((await node.status()).node.address);
  while (side !== "alone" && (await node.status()).voters.length < 3) await setTimeout(10);
  equal((await node.status()).raft.role === "leader", side !== "follower");
  return node;
}

const client = port ? new Redis(port, "127.0.0.1") : await embed();
const figures = {};

async function timeHashes() {
  const calls = {
    hset: (n) => client.hset("hash", `field${n}`, `value${n}`),
    hget: async (n) => equal(await client.hget("hash", `field${n}`), `value${n}`),
  };
  // The first pass warms up, and the second replaces its figures.
  for (const width of [1, 64, 1, 64]) {
    for (const [name, call] of Object.entries(calls)) {
      const turns = Math.ceil(size / width);
      const start = performance.now();
      for (let turn = 0; turn < turns; turn++)
        await Promise.all(Array.from({ length: width }, (_, n) => call(turn * width + n)));
      figures[`${name}, ${width} at once, µs`] = ((performance.now() - start) * 1000) / turns;
    }
  }
}

async function timeOperations() {
  const call = (words) => (port ? client.call(...words) : client.command(...words));
  for (const { name, data, pipelines } of JSON.parse(readFileSync(plan, "utf8"))) {
    for (const words of data) await call(words);
    const start = performance.now();
    let turns = 0;
    do await Promise.all(pipelines[turns++ % pipelines.length].map(call));
    while (performance.now() - start < size);
    figures[name] = ((performance.now() - start) * 1000) / turns;
  }
}

await (plan ? timeOperations() : timeHashes());
process.stdout.write(JSON.stringify(figures), () => process.exit());
