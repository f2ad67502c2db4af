// Measures the price of `reliable` and `holdOutput` in the games of `crashes.mjs`: `node reliable-cost.mjs ROUNDS`.
// For the latency, all variants play at once, so that a busy machine slows them alike. For the CPU time and the
// requests to the bucket, they take turns.
import assert from "node:assert/strict";
import { loadavg } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { GAMES, Site, VARIANTS } from "../../cluster-tests/games/colyseus/crashes-site.mjs";
import { median, printTable, quantile } from "../../cluster-tests/rig/figures.mjs";
import { finish, step } from "../../cluster-tests/rig/steps.mjs";

/** The rooms that play at a time, in all phases. */
const ROOMS = { cards: 18, arena: 3 };
/** A process with reliable clients asks for one upload in this time. */
const PHASE_MS = 10_000;

const rounds = Number(process.argv[2]);
const sites = await Promise.all([3, 1].map((size) => Site.start(size)));
const rows = sites.flatMap((site) =>
  GAMES.flatMap((game) => VARIANTS.map((variant) => ({ site, game, variant, latencies: [], costs: [] }))),
);
const rowOf = (site, game, variant) =>
  rows.find((it) => it.site === site && it.game === game && it.variant === variant);

async function usage({ fleet, bucket }) {
  const times = await Promise.all(fleet.sides.map((side) => side.ask("cpu")));
  const cpuMs = times.reduce((sum, { user, system }) => sum + (user + system) / 1000, 0);
  return { cpuMs, requests: bucket.requests, seconds: performance.now() / 1000 };
}

/** Plays one phase, and returns its matches and its cost for each second. In a fleet, every second player is forwarded. */
async function play(site, game, variants, round) {
  const sideAt = (at) => site.fleet.sides[(at + round) % site.fleet.sides.length];
  const places = Array.from({ length: ROOMS[game] / variants.length }, (_, at) => [sideAt(at), sideAt(at + 1)]);
  await site.open(
    places.flatMap((entries) => variants.map((variant) => ({ game, variant, owner: entries[0], entries }))),
  );
  const before = await usage(site);
  await sleep(PHASE_MS);
  const after = await usage(site);
  // This is also the control of `crashes.mjs`: without a fault, it must count no harm.
  const matches = await site.players.finish(variants === VARIANTS);
  for (const { counts, story } of matches)
    for (const [key, count] of Object.entries(counts))
      assert.ok(count === 0 || key === "matches" || key === "inputs", `${count} ${key} without a fault:\n${story}`);
  const rate = (key) => (after[key] - before[key]) / (after.seconds - before.seconds);
  return { matches, cpuMs: rate("cpuMs"), requests: rate("requests") };
}

async function measure(site, round) {
  for (const game of GAMES) {
    const { matches } = await play(site, game, VARIANTS, round);
    for (const { variant, latencies } of matches) rowOf(site, game, variant).latencies.push(...latencies);
  }
  for (const game of GAMES)
    for (const variant of round % 2 ? VARIANTS : VARIANTS.toReversed())
      rowOf(site, game, variant).costs.push(await play(site, game, [variant], round));
}

for (let round = 1; round <= rounds; round++) {
  const measureAll = () => Promise.all(sites.map((site) => measure(site, round)));
  await step(`round ${round}`, () => measureAll().then(() => `load ${loadavg()[0].toFixed(1)}`), 400_000);
}
printTable(
  ["machines", "game", "variant", "median ms", "95th percentile", "CPU ms a second", "requests a second"],
  rows.map(({ site, game, variant, latencies, costs }) => {
    const rates = ["cpuMs", "requests"].map((key) => median(costs.map((cost) => cost[key])));
    const figures = [median(latencies), quantile(latencies, 0.95), ...rates].map((figure) => figure?.toFixed(1));
    return [site.fleet.sides.length, game, variant, ...figures];
  }),
);
await Promise.all(sites.map(({ fleet }) => fleet.close()));
finish();
