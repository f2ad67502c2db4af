// A fleet with a small processor quota gets three times the joins that it can take: `node overload.mjs [seconds] [cluster|movable]...`.
// Before that, a fleet without a quota gets one burst. Players come at a fixed rate, whether or not the earlier ones got in.
import assert from "node:assert/strict";
import { loadavg } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { finish, step, within } from "../../rig/steps.mjs";
import { echo, fragile, quiet, talk } from "./players.mjs";
import { embedded, startAll, startGame } from "./processes.mjs";
import { Quota, memory } from "./usage.mjs";

const [seconds = 60, ...chosen] = process.argv.slice(2);
const CORES = Number(process.env.QUORATE_TEST_CORES ?? 0.4);
const [PROCESSES, ROOMS_EACH] = [3, 4];
const [MEASURE_MS, PATIENCE_MS, RECOVERY_MS] = [6_000, 10_000, 10_000];
const [CROWD, WARM_UP_JOINS, MEASURED_JOINS] = [64, 1_500, 400];
const BURST_JOINS = 1_500;
const GROWTH_MAX_MIB = 200;

let turn = 0;

/** Joins, hears an answer and leaves. Four players in a row ask for the same room. Returns the time, or nothing after a failure. */
async function visit(sides) {
  const [begin, side, mode] = [performance.now(), sides[turn % sides.length], `visit-${turn++ >> 2}`];
  const play = async () => {
    // Unlike the SDK's own request, this one closes its connection when the player gives up.
    const request = {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ mode }),
      signal: AbortSignal.timeout(PATIENCE_MS),
    };
    const seat = await (await fetch(`${side.address}/matchmake/joinOrCreate/game`, request)).json();
    assert.ok(seat.sessionId);
    const room = fragile(quiet(await side.client.consumeSeatReservation(seat)));
    await within(PATIENCE_MS, echo(room, 1)).finally(() => void room.leave().catch(() => {}));
  };
  return within(PATIENCE_MS, play()).then(
    () => performance.now() - begin,
    () => undefined,
  );
}

/** Returns the joins a second of a crowd in which each player comes again as soon as it has left. */
async function capacity(sides, joins) {
  const begin = performance.now();
  let count = 0;
  await Promise.all(
    Array.from({ length: CROWD }, async () => {
      while (joins-- > 0) if (await visit(sides)) count++;
    }),
  );
  return (1000 * count) / (performance.now() - begin);
}

/** Starts visits at a rate, and returns them when the last has begun. */
async function arrive(sides, rate, ms) {
  const visits = [];
  for (const begin = performance.now(); visits.length < (rate * ms) / 1000; await sleep(10)) {
    while (visits.length < (rate * Math.min(ms, performance.now() - begin)) / 1000) visits.push(visit(sides));
  }
  return visits;
}

async function outcome(visits) {
  const times = (await Promise.all(visits)).filter(Boolean).sort((a, b) => a - b);
  return {
    failed: visits.length - times.length,
    text: `${times.length} of ${visits.length}, median ${times[times.length >> 1]?.toFixed(0) ?? "-"} ms`,
  };
}

/** Asks for many seats at once, with players who wait however long it takes. */
async function burst(sides) {
  const begin = performance.now();
  const ask = async (_, at) => {
    const url = `${sides[at % sides.length].address}/matchmake/joinOrCreate/game`;
    const body = JSON.stringify({ mode: `burst-${at % 50}` });
    const reply = await fetch(url, { method: "POST", headers: { "content-type": "application/json" }, body });
    return (await reply.json()).sessionId ? "seated" : reply.status === 503 ? "refused" : "failed";
  };
  const all = await Promise.all(Array.from({ length: BURST_JOINS }, (...words) => ask(...words).catch(() => "failed")));
  const count = (outcome) => all.filter((one) => one === outcome).length;
  const seconds = ((performance.now() - begin) / 1000).toFixed(1);
  console.log(
    `figure: burst: ${count("seated")} seated, ${count("refused")} refused and ${count("failed")} failed in ${seconds} s`,
  );
  assert.equal(count("refused"), 0);
}

async function overload(kind, sides, stayers, pids) {
  await capacity(sides, WARM_UP_JOINS);
  for (const pid of pids) quota.add(pid);
  // The best round counts, since other load on the machine would make the overload milder.
  let rate = 0;
  for (let round = 0; round < 3; round++) rate = Math.max(rate, await capacity(sides, MEASURED_JOINS));
  assert.ok(rate > 0, "no join succeeds");
  const before = await outcome(await arrive(sides, rate / 3, MEASURE_MS));
  const [base, unlisted] = [pids.map(memory), new Set()];
  let [growth, isOver] = [0, false];
  const look = async (side) => {
    growth = Math.max(growth, ...pids.map((pid, at) => memory(pid) - base[at]));
    const rows = await side.ask("query", { mode: "stay" });
    for (const { room } of stayers) if (!rows.some(({ roomId }) => roomId === room.roomId)) unlisted.add(room.roomId);
  };
  const watching = (async () => {
    // A search may be refused during the overload. Those after it must not be.
    for (let at = 0; !isOver; await sleep(1_000)) await within(2_000, look(sides[at++ % sides.length])).catch(() => {});
  })();
  const rush = await arrive(sides, 3 * rate, seconds * 1000);
  await sleep(RECOVERY_MS);
  const after = await outcome(await arrive(sides, rate / 3, MEASURE_MS));
  isOver = true;
  await watching;
  await Promise.all(sides.map(look));
  const lost = stayers.filter(({ left }) => left !== null).length;
  console.log(`figure: ${kind} takes ${rate.toFixed(0)} joins a second on ${CORES} cores, at load ${loadavg()[0]}`);
  console.log(
    `figure: ${kind} joins before: ${before.text}; in ${seconds} s of overload: ${(await outcome(rush)).text}; 10 s later: ${after.text}`,
  );
  console.log(
    `figure: ${kind} rooms: of ${stayers.length}, ${lost} lost and ${unlisted.size} unlisted at some time; a process grew by ${growth.toFixed(0)} MiB at most`,
  );
  assert.deepEqual(
    { lost, unlisted: unlisted.size, failedAfterwards: after.failed },
    { lost: 0, unlisted: 0, failedAfterwards: 0 },
  );
  assert.ok(growth < GROWTH_MAX_MIB, "memory is not bounded");
  assert.equal(
    sides
      .map((side) => side.output)
      .join("")
      .match(/.*(has lost the room|the program hangs|is given up).*/)?.[0],
    undefined,
  );
}

const unlimited = await startAll(PROCESSES, embedded());
await step("nobody is refused in a burst", () => burst(unlimited), 120_000);
await Promise.all(unlimited.map((side) => side.kill()));

let quota;
try {
  quota = new Quota(CORES);
} catch (error) {
  console.log(`left out: the overload, because no cgroup can be made: ${error.message}`);
  finish();
}
for (const kind of chosen.length > 0 ? chosen : ["cluster", "movable"]) {
  const backend = embedded();
  const [sides, stayers] = [[], []];
  await step(
    `${kind}: three times the joins that it can take`,
    async () => {
      const log = process.env.QUORATE_TEST_KEEP ? (text) => process.stderr.write(text) : undefined;
      while (sides.length < PROCESSES)
        sides.push(await startGame({ ...backend.place(), moves: kind === "movable" }, { log }));
      while (stayers.length < PROCESSES * ROOMS_EACH) {
        const side = sides[stayers.length % PROCESSES];
        stayers.push(
          talk(await side.client.joinById((await side.ask("create", "game", { mode: "stay" })).roomId), 1_000),
        );
      }
      await overload(
        kind,
        sides,
        stayers,
        sides.map(({ pid }) => pid),
      );
    },
    seconds * 1000 + 240_000,
  );
  await Promise.all(sides.map((side) => side.kill()));
}
finish();
