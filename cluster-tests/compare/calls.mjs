// The client of calls.py: `calls.mjs COUNT PORT` or `calls.mjs COUNT SEED SECRET_FILE URL`. Prints its figures as JSON.
import { equal } from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import Redis from "ioredis";

const [count, place, secretFile, url] = process.argv.slice(2);
const { Node } = await import(process.env.QUORATE_TEST_ADDON);
const client = secretFile
  ? await Node.start({ cluster: "quorate", listen: "127.0.0.1:0", seeds: place, secretFile })
  : new Redis(Number(place), "127.0.0.1");
while (url && (await (await fetch(`${url}/status`)).json()).voters.length < 3) await setTimeout(10);

const calls = {
  hset: (n) => client.hset("hash", `field${n}`, `value${n}`),
  hget: async (n) => equal(await client.hget("hash", `field${n}`), `value${n}`),
};
const figures = {};
// The first pass warms up, and the second replaces its figures.
for (const width of [1, 64, 1, 64]) {
  for (const [name, call] of Object.entries(calls)) {
    const turns = Math.ceil(count / width);
    const start = performance.now();
    for (let turn = 0; turn < turns; turn++) await Promise.all(Array.from({ length: width }, (_, n) => call(turn * width + n)));
    figures[`${name}, ${width} at once, µs`] = ((performance.now() - start) * 1000) / turns;
  }
}
process.stdout.write(JSON.stringify(figures), () => process.exit());
