// One fleet of matchmaking.mjs and its players, in a network namespace of their own. A join that fails ends the run.
import { readdirSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { startGame } from "../../cluster-tests/games/colyseus/processes.mjs";
import { answer, readSettings } from "../../cluster-tests/rig/answer.mjs";
import { range } from "../../cluster-tests/rig/figures.mjs";
import { folder, startRedis } from "../../cluster-tests/rig/launch.mjs";
import { FAR, NEAR, startWire } from "../../cluster-tests/rig/wire.mjs";

const { side, count, before } = readSettings();
const REDIS_PORT = 25000;
/** A fleet above this size keeps copies only on three voters and two spares. */
const [SMALL_FLEET, REPLICAS] = [10, 5];
/** Light nodes have chosen their gateways after this time. */
const SETTLE_MS = 12_000;
/** Longer timeouts, so that a busy machine causes no elections. Heartbeats, probes and leases are as by default. */
const CONFIG = `[transport]
idle_timeout = "9s"
[cluster]
election_timeout_min = "2s"
election_timeout_max = "4s"
session_timeout = "5s"`;

const wire = await startWire();
const redis = side === "Redis" && (await startRedis(["--bind", NEAR, "--protected-mode", "no"], REDIS_PORT));

async function start(at) {
  const port = REDIS_PORT + 10 + at;
  const cluster = { cluster: "matchmaking", listen: `${NEAR}:${port}`, advertise: `${FAR}:${port}`, config: CONFIG };
  const place = { file: `${import.meta.dirname}/matchmaking-game.mjs`, at, count, port };
  Object.assign(place, redis ? { redis: `${FAR}:${REDIS_PORT}` } : { cluster });
  const env = { TMPDIR: folder(), NODE_ENV: "production", QUORATE_ONE_MACHINE: "true" };
  if (side === "before") {
    place.package = `${before}/index.mjs`;
    env.NAPI_RS_NATIVE_LIBRARY_PATH = undefined;
  }
  const game = await startGame(place, { env, isBare: true, showsErrors: true });
  game.ended.then(() => (console.error(`process ${at} of ${side} has ended`), process.exit(1)));
  return game;
}

const games = [];
while (games.length < count) {
  const next = range(Math.min(3, count - games.length)).map((at) => start(games.length + at));
  games.push(...(await Promise.all(next)));
}
const askAll = (...call) => Promise.all(games.map((game) => game.ask(...call)));
await askAll("open");

/** Returns the totals so far, without waking anything. V8's own threads are left out: in a short run they mostly compile. */
function spent() {
  const read = (path) => readFileSync(`/proc/${path}`, "utf8");
  const total = { ms: 0, serverMs: 0, wakeUps: 0, seconds: performance.now() / 1000 };
  for (const { pid } of redis ? [...games, redis] : games) {
    for (const task of readdirSync(`/proc/${pid}/task`)) {
      try {
        const status = read(`${pid}/task/${task}/status`);
        if (pid !== redis.pid && Number(task) !== pid && !/^Name:\s+quorate/.test(status)) continue;
        const ms = parseInt(read(`${pid}/task/${task}/schedstat`)) / 1e6;
        total.ms += ms;
        if (pid === redis.pid || Number(task) !== pid) total.serverMs += ms;
        total.wakeUps += Number(status.match(/\nvoluntary_ctxt_switches:\s+(\d+)/)[1]);
      } catch {
        // The thread has ended.
      }
    }
  }
  const [names, values] = read("net/snmp")
    .match(/^Udp:.*/gm)
    .map((row) => row.split(" "));
  return { ...total, udp: Number(values[names.indexOf("OutDatagrams")]) };
}

/** Returns what `work` has cost, with its result as `waits`. */
async function costOf(work) {
  const entries = async () => (redis ? 0 : Math.max(...(await askAll("status")).map(({ raft }) => raft.applied)));
  const first = await entries();
  await sleep(100);
  const begin = spent();
  const waits = await work();
  const cost = Object.entries(spent()).map(([kind, value]) => [kind, value - begin[kind]]);
  return { ...Object.fromEntries(cost), entries: (await entries()) - first, waits };
}

// Every side gets the same sequence of processes and rooms.
let seed = 1;
const random = () => Math.floor(((seed = (seed * 48271) % 2147483647) / 2147483647) * count);
const enter = (name, map) => games[random()].client.joinOrCreate(name, { map });
let serial = 0;
let lobby;
/** The callbacks of those who wait until the lobby shows a player, by map. */
const shown = new Map();
const seated = [];

/** Returns how long a player has waited for a seat. It leaves after `stayMs`, or after the measurement. */
async function play(name, map, stayMs) {
  const begin = performance.now();
  const room = await enter(name, map);
  const wait = performance.now() - begin;
  if (stayMs === undefined) seated.push(room);
  else await sleep(stayMs).then(() => room.leave());
  return wait;
}

const plays = {
  join: () => play("table", `m${random()}`),
  visit: () => play("table", `m${random()}`, 200),
  create: () => play("table", `new${serial++}`, 200),
  // All players use one filter, so they compete for the last seat as they do in a real queue.
  match: () => play("match", "queue", 600),
  // The wait lasts until another player sees the join in the lobby.
  async lobby(at) {
    const begin = performance.now();
    const seen = new Promise((resolve) => shown.set(`m${at % count}`, () => resolve(performance.now() - begin)));
    const [room, wait] = await Promise.all([enter("listed", `m${at % count}`), seen]);
    await room.leave();
    return wait;
  },
};

answer({
  async delay(rtt) {
    wire.set(rtt);
    // QUIC must learn the new round trip.
    await sleep(1000);
  },
  async warm(players) {
    for (let left = players; left > 0; left -= 4) {
      const [name, map] = ++serial % 2 ? ["match", `warm${serial}`] : ["table", `m${random()}`];
      const rooms = [];
      while (rooms.length < 4) rooms.push(await enter(name, map));
      await Promise.all(rooms.map((room) => room.leave()));
    }
  },
  async settle() {
    if (redis || count <= SMALL_FLEET) return;
    while ((await askAll("status")).filter(({ node }) => node.copy).length > REPLICAS) await sleep(1000);
    await sleep(SETTLE_MS);
  },
  async prepare(rooms, name) {
    await askAll("list", rooms);
    if (name === "lobby") {
      lobby = await games.at(-1).client.joinOrCreate("lobby");
      lobby.onMessage("*", (type, [, row]) => type === "+" && row.clients > 0 && shown.get(row.metadata.map)?.());
    }
    if (rooms > 0 || name === "lobby") for (const at of range(3)) await plays[name](at);
  },
  rest: (ms) => costOf(() => sleep(ms)),
  /** Begins a play at a steady rate, whether or not the earlier ones have ended. */
  async run(name, rate, players) {
    const begin = (at) => sleep((at * 1000) / rate).then(() => plays[name](at));
    const cost = await costOf(() => Promise.all(range(players).map(begin)).then((waits) => sleep(60, waits)));
    await Promise.all(seated.splice(0).map((room) => room.leave()));
    return cost;
  },
});
