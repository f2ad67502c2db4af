// Crowds ask for seats while processes are killed, stopped and cut off: `node seats-faults.mjs OLD_ADDON [ROUNDS]`.
// The same events happen to a fleet on Redis, to one of this release, and to one that mixes it with 0.8.0 and the Redis port.
// Invariant: it runs in namespaces of its own, and each process is on a machine of its own.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { range } from "../../rig/figures.mjs";
import { folder, startRedis } from "../../rig/launch.mjs";
import { BRIDGE_IP, NAME, Network } from "../../rig/machines.mjs";
import { finish, step, until, within } from "../../rig/steps.mjs";
import { startGame } from "./processes.mjs";
import { closeAndAsk, crowd, leave } from "./seats-players.mjs";

const [oldAddon, rounds = 2] = process.argv.slice(2);
const [PLAYERS, SEATS] = [24, 4];
/** Longer than a link, a session and a call of Colyseus last. */
const FAULT_MS = 3_000;
const OLD = { NAPI_RS_NATIVE_LIBRARY_PATH: oldAddon };
const OLD_LEVEL = { config: "[cluster]\nfeature_level_max = 5" };
const LIGHT = { QUORATE_COPY: "never" };
/** The variables of each process. `port` is a process with RedisPresence, on the machine of the first. */
const FLEETS = {
  Redis: [{}, {}, {}, {}, {}],
  quorate: [{}, {}, {}, LIGHT, LIGHT],
  mixed: [{}, OLD, {}, LIGHT, { ...OLD, ...LIGHT }, "port"],
};

const network = new Network(folder());
await network.isUp;

class Fleet {
  games = [];
  url = `quorate://${randomBytes(32).toString("hex")}@${NAME}`;

  constructor(name) {
    this.name = name;
  }

  async start() {
    if (this.name === "Redis") this.redis = await startRedis(["--bind", "0.0.0.0", "--protected-mode", "no"]);
    for (const slot of FLEETS[this.name].keys()) await this.launch(slot, network.add());
  }

  async launch(slot, machine) {
    const variables = FLEETS[this.name][slot];
    let store = this.redis
      ? { redis: `${BRIDGE_IP}:${this.redis.port}` }
      : { cluster: { ...(slot === 0 && { redis: 6379 }), ...(this.name === "mixed" && OLD_LEVEL) } };
    if (variables === "port") [store, machine] = [{ redis: "127.0.0.1:6379" }, this.games[0].machine];
    if (!machine.holder) await machine.boot();
    if (!this.redis && variables !== "port") network.list(machine, true);
    const env = { QUORATE_URL: this.url, ...(variables !== "port" && variables) };
    const release = env.NAPI_RS_NATIVE_LIBRARY_PATH && "quorate-0.8.0";
    const place = { ...store, file: "rooms/seats.mjs", package: release };
    this.games[slot] = await startGame(place, { machine, env, limitMs: 90_000 });
  }

  /** Waits until every process seats players again, and they all meet. */
  async settle() {
    await until(
      async () => {
        const { players, rooms, errors } = await crowd(this.games, this.games.length, { seats: 100 });
        leave(players);
        return errors.length === 0 && rooms.length === 1;
      },
      { everyMs: 500 },
    );
    if (this.redis) return;
    await until(async () => (await this.games[0].ask("status")).voters.length === 3, { everyMs: 200 });
  }

  async stop() {
    for (const game of this.games) (game.kill(), network.list(game.machine, false));
    await this.redis?.kill();
  }
}

/** Each resolves when the fault is over. */
const EVENTS = {
  "no fault": async () => {},
  async kill(fleet, slot) {
    const game = fleet.games[slot];
    await Promise.all([game.kill(), sleep(FAULT_MS)]);
    await fleet.launch(slot, game.machine);
  },
  async stall({ games }, slot) {
    games[slot].kill("SIGSTOP");
    await sleep(FAULT_MS);
    games[slot].kill("SIGCONT");
  },
  async cut({ games }, slot) {
    const others = new Set(games.filter((_, at) => at !== slot).map(({ machine }) => machine));
    const mend = await network.cut([games[slot].machine], [...others]);
    await sleep(FAULT_MS);
    await mend();
  },
};

/** The rooms that the crowds of each event have filled in all rounds, by fleet. */
const filled = {};
for (const name of Object.keys(FLEETS)) {
  const fleet = new Fleet(name);
  await fleet.start();
  for (const [event, happen] of Object.entries(EVENTS)) {
    // Players share the bridge with Redis, so a cut would not part a process from it. A stall comes closest.
    if (fleet.redis && event === "cut") continue;
    const play = async () => {
      const sums = (filled[`${name}, ${event}`] = { rooms: 0, unseated: 0 });
      let slowest = 0;
      for (const round of range(Number(rounds))) {
        await fleet.settle();
        // The first process stays, because it has the Redis port.
        const slot = 1 + (round % 4);
        const healthy = fleet.games.filter((_, at) => at !== slot || event === "no fault");
        const asking = crowd(healthy, PLAYERS, { seats: SEATS, delayMs: 20 });
        const begin = performance.now();
        const noteWait = () => (slowest = Math.max(slowest, Math.round(performance.now() - begin)));
        const fault = sleep((round * 37) % 150).then(() => happen(fleet, slot));
        const [{ players, rooms, errors }] = await Promise.all([within(60_000, asking).finally(noteWait), fault]);
        sums.rooms += rooms.length;
        sums.unseated += errors.length;
        leave(players);
        await fleet.settle();
        leave(await closeAndAsk(fleet.games, fleet.games[slot], round % 2 ? "lock" : "private"));
        // Only a process of this release checks a seat against its room.
        const faults = (await Promise.all(fleet.games.map((game) => game.ask("faults")))).flat();
        assert.deepEqual(name === "quorate" ? faults : faults.filter((text) => /overfilled/.test(text)), []);
      }
      return `${sums.rooms} rooms for ${rounds} crowds of ${PLAYERS}, ${sums.unseated} players without a seat, the longest wait ${slowest} ms`;
    };
    await step(`${name}, ${event}`, play, 90_000 * rounds);
  }
  await fleet.stop();
}

await step("a healthy fleet of this release fills every room", async () => {
  assert.deepEqual(filled["quorate, no fault"], { rooms: (rounds * PLAYERS) / SEATS, unseated: 0 });
});
await step("over all events, no fleet needs more rooms than Redis, or leaves more players out", async () => {
  const total = (name, figure) =>
    ["no fault", "kill", "stall"].reduce((sum, event) => sum + filled[`${name}, ${event}`][figure], 0);
  // Chance decides how many players a killed process takes along. That is at most one room in each round.
  const slack = { rooms: Number(rounds), unseated: rounds * SEATS };
  for (const name of ["quorate", "mixed"])
    for (const figure of ["rooms", "unseated"])
      assert.ok(total(name, figure) <= total("Redis", figure) + slack[figure], `${name} has more ${figure}`);
});
finish();
