// Many players on four processes that are deployed, killed, frozen and cut off: `node moving-load.mjs FAULT [rounds] [rooms]`.
// A round of `deploy` replaces all four processes; the faults `kill-apart` and `cut` give each its own machine.
// Invariant: no player and no room is lost, and at the end each client has the server's state.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { loadavg } from "node:os";
import { median, range } from "../../rig/figures.mjs";
import { folder } from "../../rig/launch.mjs";
import { Network } from "../../rig/machines.mjs";
import { finish, step, until } from "../../rig/steps.mjs";
import { Fleet, complaints, end } from "./moving-fleet.mjs";

const [fault, rounds = 2, rooms = 100] = process.argv.slice(2).map((word, at) => (at === 0 ? word : Number(word)));
const [SEATS, MOVE_EVERY_MS, TICK_MS, SAVE_EVERY_MS] = [4, 1_000, 1_000, 1_000];
/** When the balancer finds that a frozen process fails its health check. */
const HEALTH_CHECK_MS = 2_000;

const network = ["kill-apart", "cut"].includes(fault) && new Network(folder());
const machines = range(4).map(() => network && network.add());
const url = `quorate://${randomBytes(32).toString("hex")}@${machines.map(({ ip }) => ip)}`;
const fleet = new Fleet({
  saveEveryMs: fault === "deploy" ? 0 : SAVE_EVERY_MS,
  // Without a life sign, a stopped process looks like a frozen machine.
  hangTimeoutMs: fault === "freeze" ? 0 : undefined,
});
const startOn = (machine) => fleet.add({}, machine ? { machine, env: { QUORATE_URL: url } } : {});
if (network) await Promise.all(machines.map((machine) => machine.boot()));
await Promise.all(machines.map(startOn));
await fleet.whole();
const players = [];
const pauses = [];

async function inParallel(items, work) {
  const left = [...items];
  await Promise.all(
    Array.from({ length: 10 }, async () => {
      while (left.length > 0) await work(left.pop());
    }),
  );
}

/** Waits until the others have all rooms of a process, and all players are back. Pauses count from `since`, or else from each drop. */
async function recovered(victim, since) {
  const witness = fleet.sides.find((side) => side !== victim);
  await until(
    async () =>
      (await witness.ask("query").catch(() => [])).filter((row) => row.processId !== victim.processId).length === rooms,
  );
  await until(() => players.every((player) => player.isBack));
  // A player that has not noticed its drop yet would not answer.
  await Promise.all(players.map((player) => player.ask("ping")));
  for (const player of players) {
    const own = player.pauses.splice(0);
    if (since === undefined) pauses.push(...own.map(([dropped, back]) => back - dropped));
    else if (own.length > 0) pauses.push(own.at(-1)[1] - since);
  }
}

async function kill(round) {
  const victim = fleet.sides[round % 3];
  const since = performance.now();
  await victim.kill();
  await recovered(victim, since);
  await startOn(victim.machine);
}

/** The process with most rooms. */
async function busiest() {
  const counts = await Promise.all(fleet.sides.map(async (side) => (await side.ask("counts")).roomCount));
  return fleet.sides[counts.indexOf(Math.max(...counts))];
}

const faults = {
  async deploy() {
    for (const old of [...fleet.sides]) {
      await fleet.grow();
      await end(old);
      await recovered(old);
    }
  },
  kill,
  "kill-apart": kill,
  async freeze() {
    const [victim, since] = [await busiest(), performance.now()];
    victim.kill("SIGSTOP");
    const check = new Promise((resolve) => setTimeout(() => resolve(fleet.markDown(victim)), HEALTH_CHECK_MS));
    await Promise.all([check, recovered(victim, since)]);
    victim.kill("SIGCONT");
    await until(async () => (await victim.ask("counts")).roomCount === 0);
    victim.isDown = false;
  },
  async cut() {
    const [victim, since] = [await busiest(), performance.now()];
    const heal = await network.cut(
      [victim.machine],
      machines.filter((machine) => machine !== victim.machine),
    );
    await recovered(victim, since);
    await heal();
    await until(async () => (await victim.ask("counts")).roomCount === 0);
  },
};

await step(
  `${rooms} rooms with ${rooms * SEATS} players, ${rounds} times ${fault}`,
  async () => {
    await inParallel(Array(rooms).keys(), async (number) => {
      const { roomId } = await fleet.sides[number % 4].ask("create", "game", { tickMs: TICK_MS });
      // Node.js accepts one connection for each port in each turn of its event loop. Hundreds of clients make those
      // turns long, so on one port they would wait for this process and not for the fleet.
      const address = await fleet.balancer.listen();
      for (let seat = 0; seat < SEATS; seat++)
        players.push(await fleet.enter(address, "joinById", roomId, { name: `p${seat}` }));
    });
    let turn = 0;
    const moving = setInterval(() => {
      turn = (turn + 1) % 20;
      for (const [at, player] of players.entries())
        if (at % 20 === turn && player.droppedAt === undefined) player.room.send("move");
    }, MOVE_EVERY_MS / 20);
    await players.at(-1).mature();
    for (let round = 0; round < rounds; round++) {
      await faults[fault](round);
      await until(() => fleet.whole().catch(() => false));
    }
    clearInterval(moving);
    await Promise.all(players.map((player) => player.hears()));
    await inParallel(players, (player) => player.agrees());
    const [lost, made] = ["lost", "acknowledged"].map((key) => players.reduce((sum, player) => sum + player[key], 0));
    const spread = await Promise.all(fleet.sides.map(async (side) => (await side.ask("counts")).roomCount));
    console.log(
      `figure: ${fault}: ${pauses.length} pauses, median ${Math.round(median(pauses))} ms, longest ${Math.round(Math.max(...pauses))} ms; ` +
        `${lost} of ${made + lost} acknowledged moves lost; ${fleet.checkSaves()} saves; rooms at the end ${spread.join(" ")}; load ${loadavg()[0].toFixed(1)}`,
    );
    if (fault === "deploy") {
      console.log(
        `figure: deploy: the clock of a room stood still for a median of ${Math.round(median(await Promise.all(players.map((player) => player.ask("standstill")))))} ms`,
      );
      assert.equal(lost, 0);
    }
    const rows = await fleet.sides[0].ask("query");
    assert.deepEqual(
      [rows.length, rows.filter((row) => row.clients === SEATS && row.locked).length, complaints],
      [rooms, rooms, []],
    );
    await inParallel(players, (player) => player.room.leave());
    const counted = async (key) => Object.values(await fleet.sides[0].ask("hash", key));
    await until(async () => (await counted("disposed")).length === rooms);
    assert.deepEqual(
      [await counted("left"), await counted("disposed")],
      [players.map(() => "1"), Array(rooms).fill("1")],
    );
  },
  120_000 + rounds * 90_000,
);
if (process.env.QUORATE_TEST_OUTPUT) console.log(fleet.output);
finish();
