// Compares movable rooms with plain Colyseus, on generated games. Prints each failure as a short game and script.
//
//   node run.cjs 0.17|0.18 FIRST[..LAST] [--package FOLDER] [--no-shrink] [--logs]
"use strict";

const { spawnSync } = require("node:child_process");
const { mkdtempSync, rmSync, writeFileSync } = require("node:fs");
const { tmpdir } = require("node:os");
const { join, resolve } = require("node:path");
const { parseArgs } = require("node:util");

/** Loaded games are never freed, so each process plays only this many. */
const BATCH = 100;

const { positionals, values } = parseArgs({
  allowPositionals: true,
  options: {
    package: { type: "string", default: join(__dirname, "../..") },
    "no-shrink": { type: "boolean" },
    logs: { type: "boolean" },
  },
});
const [first, last = first] = positionals[1].split("..").map(Number);
process.env.PARITY_LINE = positionals[0];

const { World } = require("./world.cjs");
const { crossCheckSaves, crossCheckScans } = require("../saves/cross-check.cjs");
const { generate, membersOf, smallerThan, sourceOf } = require("./generate.cjs");
const { Play, optionsOf } = require("./play.cjs");

const folder = mkdtempSync(join(tmpdir(), "quorate-parity-"));
process.on("exit", () => rmSync(folder, { recursive: true }));
const classes = new Map();
const totals = { observations: 0, moves: 0 };

function classOf(game) {
  const source = sourceOf(game);
  if (!classes.has(source)) {
    const file = join(folder, `game-${classes.size}.cjs`);
    writeFileSync(file, source);
    classes.set(source, require(file));
  }
  return classes.get(source)();
}

/** Returns the first line that differs for each observer, the earliest first. */
function differencesOf(expected, actual) {
  const all = Object.keys({ errors: [], game: [], ...expected, ...actual }).flatMap((observer) => {
    const [plain, other] = [expected[observer] ?? [], actual[observer] ?? []];
    const at = [...plain, undefined].findIndex((line, index) => line !== other[index]);
    const step = Math.min(...[plain[at], other[at]].map((line) => line?.match(/\d+/)[0] ?? Infinity));
    return at < 0 ? [] : { observer, step, plain: plain[at], other: other[at] };
  });
  return all.sort((a, b) => a.step - b.step);
}

async function compare(world, scenario, modes = ["movable", "moved"]) {
  const Game = classOf(scenario.game);
  const Movable = world.quorate.movable(classOf(scenario.game), optionsOf(scenario.game));
  const expected = await new Play(world, scenario, Game, "plain").run();
  totals.observations += Object.values(expected).flat().length;
  for (const mode of modes) {
    const play = new Play(world, scenario, Movable, mode);
    const actual = await play.run();
    totals.moves += play.moves;
    const [difference] = differencesOf(expected, actual);
    if (difference) return { ...difference, scenario, mode, expected, actual };
  }
  return undefined;
}

/** Removes each part of a scenario without which the same observer still sees a difference. */
async function shrink(world, failure) {
  const { game, script } = failure.scenario;
  failure = (await compare(world, { game, script: script.slice(0, failure.step + 1) }, [failure.mode])) ?? failure;
  for (let at = 0, scenario; (scenario = [...smallerThan(failure.scenario)][at]);) {
    const found = await compare(world, scenario, [failure.mode]);
    if (found?.observer === failure.observer) failure = found;
    else at++;
  }
  return failure;
}

async function playBatch() {
  // The SDK comments on each reconnection.
  console.info = console.warn = () => {};
  const scenarios = Array.from({ length: last - first + 1 }, (_, at) => generate(first + at));
  // quorate lists the loaded scripts again for each new one, so load them together.
  for (const { game } of scenarios) classOf(game);
  const world = new World(resolve(values.package));
  if (values.package === join(__dirname, "../..")) {
    crossCheckSaves(world);
    crossCheckScans(world);
  }
  await world.start();
  let failed = 0;
  for (const [at, scenario] of scenarios.entries()) {
    let failure = await compare(world, scenario);
    if (!failure) continue;
    failed++;
    if (!values["no-shrink"]) failure = await shrink(world, failure);
    const { mode, expected, actual } = failure;
    console.log(`FAILED seed ${first + at}`);
    for (const { observer, plain, other } of differencesOf(expected, actual))
      console.log(`  ${observer}, plain: ${plain}\n  ${observer}, ${mode}: ${other}`);
    if (values.logs) console.log(expected, actual);
    if (values["no-shrink"]) continue;
    const { game, script } = failure.scenario;
    console.log(`movable(class {\n${membersOf(game)}\n}, ${JSON.stringify(optionsOf(game))})`);
    script.forEach((event, step) => console.log(`  step ${step}: ${JSON.stringify(event)}`));
  }
  console.log(`seeds ${first}..${last}: ${failed} failed, ${totals.moves} moves, ${totals.observations} observations`);
  return failed;
}

async function playBatches() {
  let failed = 0;
  for (let from = first; from <= last; from += BATCH) {
    const seeds = `${from}..${Math.min(last, from + BATCH - 1)}`;
    const words = process.argv.slice(1).map((word) => (word === positionals[1] ? seeds : word));
    if (spawnSync(process.execPath, words, { stdio: "inherit" }).status !== 0) failed++;
  }
  return failed;
}

process.exitCode = 1;
(last - first < BATCH ? playBatch() : playBatches())
  .catch(console.error)
  .then((failed) => process.exit(failed === 0 ? 0 : 1));
