// Measures what one container pays for waiting for its store: the time of a write, the requests to the bucket, and the wait
// of a join, which is taken while the game writes.
//
//   node benches/store_cost/run.mjs [CHECKOUT]...
//
// It compares the default with `store_loss=2s`, and with the default of each other checkout. Each checkout needs its addon,
// and `npm install` in `bindings/node/examples/colyseus`.
import { fork } from "node:child_process";
import { randomBytes } from "node:crypto";
import { on, once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Bucket } from "../../cluster-tests/rig/bucket.mjs";
import { freeUdpPort } from "../../cluster-tests/rig/launch.mjs";

const ROOT = resolve(import.meta.dirname, "../..");
const SECONDS = 12;
const JOINS = 8;
const { Client } = createRequire(join(ROOT, "bindings/node/examples/colyseus/package.json"))("@colyseus/sdk");

/** @param {number[]} values */
const median = (values) => Math.round(values.toSorted((one, other) => one - other)[values.length >> 1]);

/** @param {import("node:child_process").ChildProcess} game */
async function resultOf(game) {
  for await (const [message] of on(game, "message", { close: ["exit"] })) if (message.result) return message.result;
  throw new Error("the game has ended");
}

/** Returns the times of joins that each create a room. @param {number} port @param {string} type @param {number} afterMs */
function timeJoins(port, type, afterMs) {
  const timed = async (/** @type {unknown} */ _, /** @type {number} */ number) => {
    await sleep(afterMs + number * 1_370);
    const start = performance.now();
    const room = await new Client(`ws://127.0.0.1:${port}`).create(type);
    room.reconnection.enabled = false;
    return performance.now() - start;
  };
  return Promise.all(Array.from({ length: JOINS }, timed));
}

/** @param {string} checkout @param {Record<string, string>} variables @param {number} rewriteMs */
async function measure(checkout, variables, rewriteMs) {
  const bucket = Object.assign(await Bucket.start("127.0.0.1", 30), { rewriteMs });
  const folder = mkdtempSync(join(tmpdir(), "store-cost-"));
  const url = `quorate://${randomBytes(32).toString("hex")}@127.0.0.1:${await freeUdpPort()}`;
  const own = { QUORATE_URL: url, QUORATE_RENDEZVOUS: folder, NODE_ENV: "production" };
  const env = { PATH: process.env.PATH, ...bucket.env, ...own, ...variables };
  const game = fork(join(import.meta.dirname, "game.mjs"), [checkout], {
    env,
    execArgv: ["--preserve-symlinks"],
    silent: true,
  });
  /** @param {number} perSecond */
  const write = async (perSecond) => {
    const [before, start] = [bucket.requests, performance.now()];
    game.send([perSecond * SECONDS, 1_000 / perSecond + 1]);
    const ms = median(await resultOf(game));
    return { ms, daily: Math.round(((bucket.requests - before) * 86_400) / (performance.now() - start)) * 1_000 };
  };
  try {
    const port = await resultOf(game);
    // The first refusal shows the game the limit of the bucket.
    game.send([40, 50]);
    await resultOf(game);
    const [rare, busy] = [await write(1), await write(100)];
    const [plain, movable] = await Promise.all([
      timeJoins(port, "plain", 0),
      timeJoins(port, "movable", 600),
      write(100),
    ]);
    return {
      "write, ms, at 1/s": rare.ms,
      "at 100/s": busy.ms,
      "requests a day, at 1/s": rare.daily,
      "the same at 100/s": busy.daily,
      "join, ms": median(plain),
      "join of a movable room": median(movable),
    };
  } finally {
    game.kill("SIGKILL");
    await once(game, "exit");
    rmSync(folder, { recursive: true });
  }
}

/** @type {[string, string, Record<string, string>][]} */
const sides = [
  ["default", ROOT, {}],
  ["store_loss=2s", ROOT, { QUORATE_STORE_LOSS: "2s" }],
];
for (const checkout of process.argv.slice(2)) sides.push([checkout, resolve(checkout), {}]);
/** @type {Record<string, object>} */
const table = {};
for (const [bucket, rewriteMs] of Object.entries({ "30 ms": 0, "one write a second": 1_000 }))
  for (const [name, checkout, variables] of sides)
    table[`${bucket}, ${name}`] = await measure(checkout, variables, rewriteMs);
console.table(table);
process.exit();
