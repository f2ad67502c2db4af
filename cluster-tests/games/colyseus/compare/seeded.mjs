// Plays the plan of each seed on two processes with quorate and on two with Redis, step by step, and compares them.
// Invariant: a step's outcomes are equal, or `differences.mjs` allows it; otherwise the seed fails.
import { inspect } from "node:util";
import { within } from "../../../rig/steps.mjs";
import { embedded, redisServer, startGame } from "../processes.mjs";
import { DIFFERENCES, MESSAGE_WITHOUT_JSON, SAME_ID } from "./differences.mjs";
import { NAMESPACES, drawPlan } from "./plan.mjs";

const LINE = process.env.QUORATE_TEST_COLYSEUS.slice(0, 4);
const DEADLINE_MS = 60_000;
/** Colyseus gives a remote call up after this time, which a busy machine must not reach. */
const REMOTE_CALL_MS = 10_000;
/** In a run of this many seeds, each allowed difference must occur. One that does not is no longer needed. */
const SEEDS_FOR_ALL_DIFFERENCES = 2_000;
/** The differences that such a run meets only before Colyseus 0.18. */
const OF_OLDER_LINES = [MESSAGE_WITHOUT_JSON, SAME_ID];

const shorten = (text) => text.replace(/x{100,}/g, "xxx…");
const show = (value) => shorten(inspect(value, { depth: 6, breakLength: Infinity, compact: true }));

function showStep({ on, namespace, target, method, args, creates, room }) {
  const subject = room ? `room ${show(room.roomId)}` : target;
  const call = `process ${on}, ${show(NAMESPACES[namespace])}: ${subject}.${method}(${args.map(show).join(", ")})`;
  return creates ? `${call}, with a new room ${show(creates)}` : call;
}

/** The two processes of one backend. */
class Pair {
  static async start(backend) {
    const env = { COLYSEUS_PRESENCE_SHORT_TIMEOUT: REMOTE_CALL_MS };
    const place = (index) => ({ ...backend.place(index), file: "compare/side.mjs", index });
    const pair = new Pair();
    pair.sides = await Promise.all([0, 1].map((index) => startGame(place(index), { env })));
    const processIds = pair.sides.map((side) => side.processId);
    await pair.askBoth("meet", processIds);
    return pair;
  }

  ask(on, ...words) {
    return within(DEADLINE_MS, this.sides[on].ask(...words));
  }

  askBoth(...words) {
    return Promise.all([0, 1].map((on) => this.ask(on, ...words)));
  }

  /** Returns what `side.mjs` says about a step, with an outcome that includes its effects on both processes. */
  async play({ on, target, method, isRead }, index, wanted) {
    if (target === "matchmaker" && !isRead) await this.ask(1 - on, "expect", index);
    const played = await this.ask(on, "play", index, wanted);
    const hasAftermath = target === "presence" || target === "driver" ? /^(publish|clear)$/.test(method) : !isRead;
    const effects = hasAftermath ? await this.askBoth("settle", index) : [];
    return { ...played, outcome: [played.outcome, ...effects.map((it, at) => `process ${at}: ${it}`)].join("; ") };
  }

  async end() {
    await this.askBoth("end");
    await this.ask(0, "takeKeys");
  }
}

/** Returns the first difference of a seed that is not allowed, if any. Calls `tally` with each one that is. */
async function compareSeed(seed, { cluster, redis }, tally, log) {
  const { steps, type } = drawPlan(seed, LINE);
  if (type) log(`rooms of the type ${show(type)}`);
  const begin = (pair) => pair.askBoth("begin", seed).then(() => "works", String);
  const [began, mustBegin] = await Promise.all([cluster, redis].map(begin));
  if (began !== "works" || mustBegin !== "works") return { what: "the start", expected: mustBegin, actual: began };
  for (const [index, step] of steps.entries()) {
    const actual = await cluster.play(step, index);
    const expected = await redis.play(step, index, actual.rooms);
    const isEqual = actual.outcome === expected.outcome;
    log(`${index}: ${showStep(step)}\n     ${shorten(actual.outcome)}`);
    tally("steps");
    if (isEqual) [...actual.noted, ...expected.noted].forEach(tally);
    else if (expected.allowed) tally(expected.allowed);
    else return { what: `step ${index}, ${showStep(step)}`, expected: expected.outcome, actual: actual.outcome };
    if (!expected.allowed) continue;
    // After such a write, the two may have different data.
    if (!step.isRead) return void log(`the seed ends at an allowed difference: ${expected.allowed}`);
    // Such a read may leave an error behind, which must not count for the next step.
    await Promise.all([cluster, redis].map((pair) => pair.askBoth("settle", index)));
  }
  const finish = async (pair) => [...(await pair.askBoth("settle", "end")), await pair.ask(0, "takeKeys")].join("; ");
  const [actual, expected] = await Promise.all([cluster, redis].map(finish));
  return actual === expected ? undefined : { what: "the end", expected, actual };
}

/** Compares the seeds from `first` to `last`. A single seed is printed step by step. Returns how many have failed. */
export async function compareSeeds(first, last) {
  const server = await redisServer();
  const [cluster, redis] = await Promise.all([Pair.start(embedded()), Pair.start(server)]);
  const counts = new Map(["steps", ...DIFFERENCES].map((name) => [name, 0]));
  const tally = (name) => counts.set(name, counts.get(name) + 1);
  let failed = 0;
  for (let seed = first; seed <= last; seed++) {
    const replay = `replay: cluster-tests/run compat colyseus --line ${LINE} compare -- --seeds ${seed}`;
    try {
      const found = await compareSeed(seed, { cluster, redis }, tally, first === last ? console.log : () => {});
      if (found) {
        failed++;
        const outcomes = shorten(`  Redis   ${found.expected}\n  quorate ${found.actual}`);
        console.log(`FAILED  seed ${seed}, ${found.what}\n${outcomes}\n  ${replay}`);
      }
      await Promise.all([cluster.end(), redis.end()]);
    } catch (cause) {
      const output = [...cluster.sides, ...redis.sides].map((side) => side.output).join("");
      throw new Error(`${output}\nseed ${seed} could not be played; ${replay}`, { cause });
    }
  }
  const seeds = last - first + 1;
  console.log(`figure: ${seeds} seeds with ${counts.get("steps")} steps compared with Redis, ${failed} different`);
  for (const name of DIFFERENCES) {
    const mustOccur = seeds >= SEEDS_FOR_ALL_DIFFERENCES && LINE >= "0.18" && !OF_OLDER_LINES.includes(name);
    const isStale = mustOccur && counts.get(name) === 0;
    console.log(`${isStale ? "FAILED " : "allowed"} ${counts.get(name)} times: ${name}`);
    if (isStale) failed++;
  }
  await Promise.all([...cluster.sides, ...redis.sides].map((side) => side.stop()));
  await server.close();
  return { passed: seeds - failed, failed };
}
