// Measures the page of the data on a game's own node: how long each view takes, and what the game notices meanwhile.
//
//   node benches/browse.mjs [KEYS]
//
// The game reads and writes in a loop. Its longest call and the longest delay of its event loop are taken while the
// views are asked for without a pause, and for as long while nobody asks. It needs the release build of the addon.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { monitorEventLoopDelay } from "node:perf_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import { answer, readSettings } from "../cluster-tests/rig/answer.mjs";
import { Script } from "../cluster-tests/rig/launch.mjs";

const ROUNDS = 5;
const BATCH = 1_000;

/** @param {number[]} values */
const median = (values) => values.toSorted((one, other) => one - other)[values.length >> 1];
/** @param {string} name */
const id = (name) => Buffer.from(name).toString("base64url");

/** Names the keys in several styles, of which one has no prefix at all. @param {number} at */
const keyAt = (at) => [`player:${at}:cart`, `player:${at}:name`, `session_${randomUUID()}`, randomUUID()][at % 4];

/** @param {number} keys */
async function runGame(keys) {
  const { Node } = await import("../bindings/node/index.mjs");
  const node = await Node.start({ alone: true, http: 0 });
  for (let from = 0; from < keys; from += BATCH) {
    const numbers = Array.from({ length: Math.min(BATCH, keys - from) }, (_, at) => from + at);
    await node.command("MSET", ...numbers.flatMap((at) => [keyAt(at), "x".repeat(100)]));
    await node.command("ZADD", "scores", ...numbers.filter((at) => at % 4 === 0).flatMap((at) => [at, `player-${at}`]));
  }
  let isPlaying = false;
  async function play() {
    const delays = monitorEventLoopDelay({ resolution: 1 });
    delays.enable();
    let longestCall = 0;
    for (isPlaying = true; isPlaying; await sleep(1)) {
      const key = keyAt(4 * Math.floor((Math.random() * keys) / 4));
      const start = performance.now();
      await node.set(key, String(await node.get(key)));
      longestCall = Math.max(longestCall, performance.now() - start);
    }
    delays.disable();
    return { longestCall, longestDelay: delays.max / 1e6 };
  }
  answer({ play, pause: () => void (isPlaying = false) }, await node.ports.addresses());
}

/** @param {number} keys */
async function measure(keys) {
  const game = new Script(new URL(import.meta.url), { keys }, { showsErrors: true });
  const { http } = await game.ready;
  const [file] = String((await fetch(`http://${http}/value`)).headers.get("quorate-token-file")).split(", ");
  const authorization = `Basic ${btoa(`:${readFileSync(file, "utf8").split(" ")[2]}`)}`;
  /** @type {[string, string, (answer: any) => boolean][]} */
  const views = [
    ["all keys", "data/keys", (it) => it.keys === keys + 1],
    ["one prefix", `data/keys?prefix=${id("player:")}`, (it) => it.keys === keys / 2],
    ["a search", "data/keys?find=:4000:", (it) => it.keys === 1],
    ["a page of a sorted set", `value?key=${id("scores")}&cursor=${keys >> 3}`, (it) => it.page.rows.length === 100],
  ];
  const times = views.map(() => /** @type {number[]} */ ([]));
  async function browse() {
    for (const [at, [name, path, isRight]] of views.entries()) {
      const start = performance.now();
      assert.ok(isRight(await (await fetch(`http://${http}/${path}`, { headers: { authorization } })).json()), name);
      times[at].push(performance.now() - start);
    }
  }
  /** @param {() => Promise<unknown>} work */
  async function playDuring(work) {
    const played = game.ask("play");
    const start = performance.now();
    await work();
    await game.ask("pause");
    return { ...(await played), elapsed: performance.now() - start };
  }
  const rounds = [];
  for (let round = 0; round < ROUNDS; round += 1) {
    const browsed = await playDuring(browse);
    rounds.push({ browsed, quiet: await playDuring(() => sleep(browsed.elapsed)) });
  }
  await game.kill();
  console.log(`${keys} keys; ms, the median of ${ROUNDS} rounds and the worst`);
  /** @param {string} name @param {number[]} values */
  const print = (name, values) =>
    console.log(`| ${name} | ${median(values).toFixed(1)} | ${Math.max(...values).toFixed(1)} |`);
  views.forEach(([name], at) => print(name, times[at]));
  for (const side of /** @type {const} */ (["browsed", "quiet"])) {
    print(
      `longest delay of the event loop, ${side}`,
      rounds.map((it) => it[side].longestDelay),
    );
    print(
      `longest read and write, ${side}`,
      rounds.map((it) => it[side].longestCall),
    );
  }
}

await (process.send ? runGame(readSettings().keys) : measure(Number(process.argv[2] ?? 1_000_000)));
