// What matchmaking costs a Colyseus fleet with quorate, beside RedisPresence with RedisDriver. benches/README.md has the method.
// Usage: node matchmaking.mjs [--processes 3,12] [--rtt 1,20] [--rounds 3] [--only REGEX] [--seconds 2.4] [--before FOLDER]
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { median } from "../../cluster-tests/rig/figures.mjs";
import { exitOnSignals, folder, Script } from "../../cluster-tests/rig/launch.mjs";

const DEFAULTS = { processes: "3,12", rtt: "1,20", rounds: "3", only: "", seconds: "2.4", before: "" };
const options = Object.entries(DEFAULTS).map(([name, text]) => [name, { type: "string", default: text }]);
const given = parseArgs({ options: Object.fromEntries(options) }).values;
const SIDES = ["Redis", "quorate", ...(given.before ? ["before"] : [])];
/** Node.js compiles a function only after it has run often, so each process first gets so many players. */
const WARM_UP = 40;
const IDLE_MS = 3_000;
/** So long after the last player, the timers of seats have ended, and V8 has collected its garbage. */
const QUIET_MS = 30_000;

/**
 * `play` names what a player does, in matchmaking-fleet.mjs, and `rate` how many do it each second. `rooms` further
 * rooms are listed meanwhile. A lobby reads the counts of clients, which then cost more for a while, so it comes late.
 */
const OPERATIONS = [
  { label: "join", play: "join", rate: 20 },
  { label: "create and end a room", play: "create", rate: 20 },
  { label: "player of a four-seat match", play: "match", rate: 20 },
  { label: "join and leave, 1,000 rooms", play: "visit", rate: 8, rooms: 1_000 },
  { label: "join and leave, 10,000 rooms", play: "visit", rate: 2.5, rooms: 10_000 },
  { label: "join and leave, seen in a lobby", play: "lobby", rate: 10 },
].filter(({ label }) => new RegExp(given.only).test(label));

const numbers = (text) => text.split(",").map(Number);

exitOnSignals();

/** Starts a fleet and its players in a private network. */
async function startFleet(side, count) {
  const node = [join(import.meta.dirname, "../../cluster-tests/rig/network"), "enter", process.execPath];
  const settings = { side, count, before: given.before };
  const options = { node, env: { TMPDIR: folder() }, showsErrors: true };
  const fleet = new Script(new URL("matchmaking-fleet.mjs", import.meta.url), settings, options);
  await fleet.ready;
  return fleet;
}

/** Lets the fleets take turns at some operations. Returns each fleet's idle costs, and its costs for each operation. */
async function takeTurns(fleets, operations) {
  const results = fleets.map(() => ({ idle: [], costs: operations.map(() => []) }));
  const countOf = ({ rate }) => 4 * Math.ceil((rate * given.seconds) / 4);
  for (let round = 0; round < given.rounds; round++) {
    for (const [turn, fleet] of fleets.entries()) {
      // The next fleet rests meanwhile, which gives its idle cost under the same load.
      const next = (turn + 1) % fleets.length;
      const turnMs = operations.reduce((sum, it) => sum + (1000 * countOf(it)) / it.rate, 0);
      const resting = sleep(Math.max(0, turnMs - IDLE_MS)).then(() => fleets[next].ask("rest", IDLE_MS));
      for (const [at, operation] of operations.entries())
        results[turn].costs[at].push(await fleet.ask("run", operation.play, operation.rate, countOf(operation)));
      results[next].idle.push(await resting);
    }
  }
  return results;
}

/** Returns the medians for one operation, less the fleet's idle cost. */
function summarize(costs, idle) {
  const each = (kind) => {
    const atRest = median(idle.map((it) => it[kind] / it.seconds));
    return median(costs.map((it) => (it[kind] - atRest * it.seconds) / it.waits.length));
  };
  const wait = median(costs.flatMap(({ waits }) => waits));
  const kinds = ["ms", "serverMs", "entries", "wakeUps", "udp"];
  return { wait, ...Object.fromEntries(kinds.map((kind) => [kind, each(kind)])) };
}

async function measure(count) {
  const fleets = [];
  for (const side of SIDES) fleets.push(await startFleet(side, count));
  const askAll = (...call) => Promise.all(fleets.map((fleet) => fleet.ask(...call)));
  for (const fleet of fleets) await fleet.ask("warm", WARM_UP * count);
  await askAll("settle");
  const rows = [];
  for (const operations of Map.groupBy(OPERATIONS, ({ rooms, play }) => rooms ?? play === "lobby").values()) {
    await askAll("delay", 0);
    await askAll("prepare", operations[0].rooms ?? 0, operations[0].play);
    for (const rtt of numbers(given.rtt)) {
      await askAll("delay", rtt);
      const results = await takeTurns(fleets, operations);
      for (const [at, { label }] of operations.entries())
        rows.push({ label, rtt, sides: results.map(({ costs, idle }) => summarize(costs[at], idle)) });
    }
  }
  await askAll("prepare", 0);
  await sleep(QUIET_MS);
  const idleMs = SIDES.map(() => []);
  for (let round = 0; round < given.rounds; round++)
    for (const [turn, { ms, seconds }] of (await askAll("rest", IDLE_MS)).entries()) idleMs[turn].push(ms / seconds);
  await Promise.all(fleets.map((fleet) => fleet.kill()));
  print(count, rows, idleMs.map(median));
}

function print(count, rows, idleMs) {
  const short = (value) => value.toFixed(Math.abs(value) >= 10 ? 1 : 2);
  const idle = SIDES.map((side, at) => `${side} ${short(idleMs[at])}`).join(", ");
  console.log(`\n${count} processes. Idle, in ms of CPU time a second: ${idle}.\n`);
  console.log(
    "| operation | round trip | side | CPU ms | times Redis | in nodes or Redis | wait ms | times Redis | entries | wake-ups | UDP |",
  );
  console.log(`|---|--:|---|${"--:|".repeat(8)}`);
  for (const { label, rtt, sides } of rows) {
    for (const [at, { ms, serverMs, wait, entries, wakeUps, udp }] of sides.entries()) {
      const figures = [ms, ms / sides[0].ms, serverMs, wait, wait / sides[0].wait, entries, wakeUps, udp].map(short);
      console.log(`| ${[...(at === 0 ? [label, rtt] : ["", ""]), SIDES[at], ...figures].join(" | ")} |`);
    }
  }
}

const sizes = numbers(given.processes);
for (const count of sizes) await measure(count);
console.log(`${sizes.length} passed, 0 failed`);
