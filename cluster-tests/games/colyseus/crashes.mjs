// Plays cards and a 20 Hz game through real faults: `node crashes.mjs ROUNDS kill|container|cut [chromium]`.
// cluster-tests/docs/tools.md describes the faults and the counts.
// Invariant: each round has new matches, which are placed alike for all variants and share one fault.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { printTable } from "../../rig/figures.mjs";
import { finish, step, until } from "../../rig/steps.mjs";
import { GAMES, network, Site, VARIANTS } from "./crashes-site.mjs";
import { complaints } from "./moving-fleet.mjs";

const HARMS = {
  ended: "matches ended",
  hung: "matches hung",
  undone: "moves undone",
  lost: "inputs lost",
  doubled: "inputs doubled",
  missed: "messages missed",
  repeated: "messages repeated",
  wrong: "wrong screens",
};
const COLUMNS = { matches: "matches", inputs: "inputs", ...HARMS };
/** The harms that the manual states for each game and variant. Any other fails the round. */
const ALLOWED = {
  cards: { stock: ["ended", "lost", "missed", "repeated"], reliable: [], held: [] },
  arena: { stock: ["hung", "undone", "lost", "missed", "repeated"], reliable: ["undone", "repeated"], held: [] },
};
/** Without held output, the store may lack a match that is younger than `store_loss`. */
const STORE_LOSS_MS = 2_000;
const ROUND_MAX_MS = 400_000;

/** Returns a time up to `maxMs`. The golden ratio spreads those of any number of rounds evenly. */
const spread = (round, maxMs) => maxMs * ((round * 0.618) % 1);

async function restart(machine, round) {
  const reboots = round % 3 === 0;
  if (reboots) await machine.unplug();
  await sleep(spread(round, 3_000));
  if (reboots) await machine.boot();
  await site.run(machine);
}

/** Each fault resolves to the results of its matches. */
const FAULTS = {
  async kill(victim, round) {
    await victim.kill();
    const [matches] = await Promise.all([site.players.finish(true), restart(victim.machine, round)]);
    return matches;
  },
  async container(victim) {
    await sleep(STORE_LOSS_MS);
    await victim.kill();
    await victim.machine.unplug();
    const machine = network.add();
    await machine.boot();
    await site.run(machine);
    return site.players.finish(true);
  },
  async cut(victim, round) {
    const others = site.fleet.sides.filter((side) => side !== victim).map(({ machine }) => machine);
    const heal = await network.cut([victim.machine], others);
    await sleep(1_000 + spread(round, 9_000));
    await heal();
    await site.whole();
    return site.players.finish(true);
  },
};

/** Moves the players into a page that loads the SDK and `quorate/client` by script tags. Returns the browser. */
async function playInChromium() {
  const { browser, page } = await (await import("../../rig/browser.mjs")).launch();
  page.on("pageerror", (error) => complaints.push(error.message));
  await page.goto(site.address);
  for (const file of ["@colyseus/sdk/dist/colyseus.js", "quorate/client.js"])
    await page.addScriptTag({ path: `node_modules/${file}` });
  const players = await page.evaluateHandle(
    async (url, address) => {
      const { Players } = await import(url);
      return new Players(new window.Colyseus.Client(address), window.quorateClient.reliable);
    },
    `data:text/javascript;base64,${readFileSync(new URL("crashes-players.mjs", import.meta.url), "base64")}`,
    site.address,
  );
  for (const method of ["join", "warmUp", "finish"])
    site.players[method] = (value) => players.evaluate((all, name, given) => all[name](given), method, value);
  return browser;
}

/** Returns the processes, with the victim first. That is the leader in every second round. */
async function lineUp(round) {
  const { sides } = site.fleet;
  const statuses = await Promise.all(sides.map((side) => side.ask("status")));
  const leader = statuses.findIndex(({ raft, node }) => raft.leader === node.id);
  return leader >= 0 && sides.map((_, at) => sides[(leader + (round % 2) + at) % sides.length]);
}

async function play(round) {
  await site.whole();
  const [victim, second = victim, third = victim] = await until(() => lineUp(round));
  const places = [
    { game: "cards", owner: victim, entries: [victim, second] },
    { game: "cards", owner: victim, entries: [second, third] },
    { game: "cards", owner: second, entries: [victim, second] },
    { game: "arena", owner: round % 5 === 0 ? second : victim, entries: [victim, third] },
  ];
  // Chromium opens a page's WebSockets one by one, and ever more slowly, so many players would come back far apart.
  if (browser) places.splice(1, 2);
  await site.open(places.flatMap((place) => VARIANTS.map((variant) => ({ ...place, variant }))));
  await sleep(1_000 * Math.random());
  const matches = await FAULTS[fault](victim, round);
  results.push(...matches);
  const failures = matches.flatMap(({ game, variant, counts, story }) => {
    const harms = Object.keys(HARMS).filter((key) => counts[key] > 0 && !ALLOWED[game][variant].includes(key));
    return harms.length > 0
      ? `${game}, ${variant}: ${harms.map((key) => `${counts[key]} ${HARMS[key]}`)}\n${story}`
      : [];
  });
  const log = site.fleet.output.split("\n");
  const news = log.filter((line) => !oldLines.has(line));
  oldLines = new Set(log);
  assert.ok(failures.length === 0, [...failures, ...news].join("\n"));
  assert.deepEqual(complaints.splice(0), []);
  assert.equal(site.fleet.sides.length, size, "a process has ended by itself");
}

const [rounds, fault = "kill", client] = process.argv.slice(2);
assert.ok(FAULTS[fault] && [undefined, "chromium"].includes(client), "usage: kill|container|cut [chromium]");
const size = fault === "container" ? 1 : 3;
const site = await Site.start(size);
const browser = client && (await playInChromium());
const results = [];
/** What the servers have printed in earlier rounds. */
let oldLines = new Set();
const total = (key, matches) => matches.reduce((sum, { counts }) => sum + counts[key], 0);

for (let round = 1; round <= Number(rounds); round++) await step(`${fault} ${round}`, () => play(round), ROUND_MAX_MS);
await step("the faults have cost stock clients some inputs", async () => assert.ok(total("lost", results) > 0));
await browser?.close();
if (process.env.QUORATE_TEST_OUTPUT) console.log(site.fleet.output);
const rowOf = (game, variant) => {
  const matches = results.filter((match) => match.game === game && match.variant === variant);
  return [game, variant, ...Object.keys(COLUMNS).map((key) => total(key, matches))];
};
printTable(
  ["game", "variant", ...Object.values(COLUMNS)],
  GAMES.flatMap((game) => VARIANTS.map((variant) => rowOf(game, variant))),
);
await site.fleet.close();
finish();
