// Plays the selected rows side by side, and prints each as a line of a Markdown table when it is finished.
// twin.sh describes the options. The exit code is 1 if a row has failed.
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { exitOnSignals } from "../../rig/launch.mjs";
import { cached } from "./cache.mjs";
import { COLUMNS, compare, WAIT_TOLERANCE_MS } from "./compare.mjs";
import { play } from "./play.mjs";
import { GATE, LIMITS, RELIABLE_GAMES, rowName, TRIALS } from "./rows.mjs";
import { STARVED } from "./slowdown.mjs";

/** Starting a fleet takes most of its CPU time. Many starts at once would stall the fleets that are being measured. */
const START_INTERVAL_MS = 2500;

const { values: flags } = parseArgs({
  options: {
    only: { type: "string", default: "" },
    jobs: { type: "string", default: "5" },
    gate: { type: "boolean" },
    list: { type: "boolean" },
    "no-sticky": { type: "boolean" },
    "pass-sockets": { type: "boolean" },
  },
});
const only = new RegExp(flags.only);
const logFolder = join(process.env.TWIN_FOLDER, "logs", new Date().toISOString().replaceAll(":", "-"));
const outcomes = { passed: 0, failed: 0 };
let nextStartAt = 0;

function selectedRows(trial) {
  const rows = trial.games.map((game) => ({ game, name: rowName(trial, game) }));
  return rows.filter(({ name }) => only.test(name) && (!flags.gate || GATE.test(name)));
}

function printLine(cells) {
  console.log(`| ${cells.join(" | ")} |`);
}

async function playInTurn(trial, side) {
  const delayMs = Math.max(0, nextStartAt - performance.now());
  nextStartAt = performance.now() + delayMs + START_INTERVAL_MS;
  await sleep(delayMs);
  const options = { isSticky: side === "redis" || !flags["no-sticky"], passesSockets: flags["pass-sockets"] };
  return play(trial, side, options).catch((error) => ({ log: error.stack, error: "the fleet did not close" }));
}

/** Writes one file with what the players saw on both sides, and with the logs of both fleets. */
function keepLogs({ game, name }, runs) {
  const lines = [name];
  for (const [side, { results, file }] of Object.entries(runs)) {
    const { matches = [], calls = [] } = results?.[game] ?? {};
    lines.push("", `== what the players saw on ${side}${file ? `, kept in ${file}` : ""}`);
    lines.push(...[...matches, ...calls].map((thing) => JSON.stringify(thing)));
  }
  for (const [side, { log }] of Object.entries(runs)) lines.push("", `== the fleet on ${side}`, log);
  mkdirSync(logFolder, { recursive: true });
  writeFileSync(join(logFolder, `${name.toLowerCase().replaceAll(/\W+/g, "-")}.log`), lines.join("\n"));
}

function judge(trial, { game, name }, runs) {
  const sides = Object.entries(runs);
  for (const [side, { error }] of sides) {
    if (error) return { cells: COLUMNS.map(() => ""), outcome: "failed", verdict: `**NOT RUN** on ${side}: ${error}` };
  }
  const limits = LIMITS.filter(({ rows }) => rows.test(name)).map((it) => ({ ...it, bounds: it.bounds(trial) }));
  const row = compare(runs.redis.results[game], runs.quorate.results[game], limits, RELIABLE_GAMES.includes(game));
  for (const [side, { results, slowdown }] of sides) {
    if (slowdown >= STARVED) row.verdict += `; starved on ${side} (${slowdown.toFixed(1)} times slower)`;
    if (results[game].crashes > 0) row.verdict += `; ${results[game].crashes} crashed on ${side}`;
  }
  return row;
}

async function work(queue) {
  while (queue.length > 0) {
    const trial = queue.shift();
    const redis = await cached(trial, () => playInTurn(trial, "redis"));
    const runs = { redis, quorate: await playInTurn(trial, "quorate") };
    for (const row of selectedRows(trial)) {
      const { cells, outcome, verdict } = judge(trial, row, runs);
      outcomes[outcome]++;
      printLine([row.name, ...cells, verdict]);
      if (outcome !== "passed" || process.env.QUORATE_TEST_KEEP) keepLogs(row, runs);
    }
  }
}

const queue = TRIALS.filter((trial) => selectedRows(trial).length > 0);
if (queue.length === 0) {
  console.error("no row has such a name; --list names them");
  process.exit(2);
}
if (flags.list) {
  for (const { name } of queue.flatMap(selectedRows)) console.log(name);
  process.exit(0);
}

// The Colyseus client narrates its reconnections.
console.info = console.warn = () => {};
exitOnSignals();

console.log(`Each cell is Redis / quorate. Waits may differ by ${WAIT_TOLERANCE_MS / 1000} s.\n`);
const header = ["row", ...COLUMNS, "verdict"];
printLine(header);
printLine(header.map(() => "---"));
await Promise.all(Array.from({ length: Number(flags.jobs) }, () => work(queue)));
console.log();
if (outcomes.failed > 0) console.log(`The logs of the failed rows are in ${logFolder}`);
console.log(`${outcomes.passed} passed, ${outcomes.failed} failed`);
// Clients that are between two attempts to reconnect would keep the process alive.
process.exit(outcomes.failed > 0 ? 1 : 0);
