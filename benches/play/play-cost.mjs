// What playing costs with quorate, as a multiple of plain Colyseus: `node play-cost.mjs ROUNDS [FLEET/GAME[:ROOMS]|calls|save]...`.
// It must run in a network namespace of its own, in which it makes its machines.
//
// With Redis alone, a player connects to its room's process. On the other sides, the players take turns among the
// processes, as behind a balancer.
// `QUORATE_TEST_BEFORE` adds a side with the package in that folder, on the same addon.
// Invariant: a side fails if a player is dropped or an answer is missing, and never by a time.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { cpSync, readFileSync, writeFileSync } from "node:fs";
import { loadavg } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import WebSocket from "ws";
import { startGame } from "../../cluster-tests/games/colyseus/processes.mjs";
import { Bucket } from "../../cluster-tests/rig/bucket.mjs";
import { median, quantile, range, sum } from "../../cluster-tests/rig/figures.mjs";
import { folder, newFolder, startRedis, startServer } from "../../cluster-tests/rig/launch.mjs";
import { BRIDGE_IP, Network } from "../../cluster-tests/rig/machines.mjs";
import { finish, step, until } from "../../cluster-tests/rig/steps.mjs";

/**
 * `everyMs` is the time between two inputs of a player, and `answered` the share of inputs that get an answer. In `visits`,
 * each input is a friend who joins the player's room and leaves.
 */
const GAMES = {
  arena: { type: "Arena", rooms: 12, players: 8, everyMs: 50, answered: 0.05, warmUpInputs: 3_000 },
  shooter: { type: "Shooter", rooms: 6, players: 8, everyMs: 50, answered: 0.05, warmUpInputs: 3_000 },
  tables: { type: "Table", rooms: 150, players: 2, everyMs: 20_000, answered: 1, warmUpInputs: 200, waits: true },
  waiting: { type: "Table", rooms: 300, players: 2, everyMs: 120_000, answered: 1, warmUpInputs: 200, waits: true },
  visits: { type: "Table", rooms: 12, players: 2, everyMs: 800, hasVisitors: true, warmUpInputs: 100 },
};
const REDIS = { name: "Redis", size: 3, hasRedis: true, isApart: true };
const APART = { name: "three machines", size: 3, hasQuorate: true, isApart: true };
/** The sides of each fleet. The first is the reference. */
const FLEETS = {
  one: [
    { name: "plain Colyseus", size: 1 },
    { name: "with a store", size: 1, hasQuorate: true, hasStore: true },
  ],
  three: [REDIS, { name: "one machine", size: 3, hasQuorate: true }],
  apart: [REDIS, APART],
  proxied: [
    REDIS,
    { ...REDIS, name: "Redis behind HAProxy", hasProxy: true },
    { ...APART, name: "fly-replay", isOnFly: true },
  ],
};
const DEFAULT_WORDS = [
  "calls",
  "save",
  "one/arena",
  "one/shooter",
  "one/waiting",
  "three/tables",
  "three/visits",
  "apart/arena",
  "proxied/arena",
];
/** The timed steps, and how often each is repeated in one sample. */
const TIMED = {
  calls: {
    type: "Calls",
    samples: 30,
    steps: { callMethod: 200_000, awaitValue: 500, awaitMethod: 500, awaitPromise: 500, startTimer: 500 },
  },
  save: { type: "Crowd", samples: 20, steps: { save: 1 }, needsQuorate: true },
};
const BEFORE = "quorate-before";
/** Each of the sides that run at the same time needs a machine. */
const MACHINES = 4;
const GAME_PORT = 2567;
const FIRST_PROXY_PORT = 8000;
const START_MAX_MS = 180_000;
const JOINS_AT_ONCE = 12;
const WARM_UP_MS = 3_000;
const MEASURE_MS = 6_000;
/** Waiting rooms warm up and are measured for this long, so that the scans of `deepSleep` count in full. */
const WAITING_MS = 25_000;
/** A side whose answers take longer has not kept pace, so its figures are too low. */
const ANSWER_MAX_MS = 20;
const JOIN_MAX_MS = 100;
const CLOCK_TICK_MS = 10;
// Bytes of Colyseus' protocol. An input is the MessagePack of its type, and of an array of three small numbers.
const JOIN_ROOM = 10;
const LEAVE_ROOM = 12;
const ROOM_DATA = 13;
const INPUT = [ROOM_DATA, 0xa5, ...Buffer.from("input"), 0x93];

const proc = (path) => readFileSync(`/proc/${path}`, "utf8");
const cpuMsOf = (pid) => CLOCK_TICK_MS * sum(proc(`${pid}/stat`).split(") ")[1].split(" ").slice(11, 13).map(Number));
const mibOf = (pid) => /VmRSS:\s+(\d+)/.exec(proc(`${pid}/status`))[1] / 1024;
const udpPacketsOf = ({ holder }) => Number(/^Udp: (\d+)/m.exec(proc(`${holder.pid}/net/snmp`))[1]);

/** Resolves to a socket that has got its first message. Follows `fly-replay`, where a Machine's id is its address. */
function openSocket(address, path) {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(address + path, { headers: { "fly-forwarded-port": "443" } });
    socket.on("error", reject).once("message", () => resolve(socket));
    socket.on("unexpected-response", (_, { headers, statusCode }) => {
      const machine = /instance=([^;]+)/.exec(headers["fly-replay"])?.[1];
      if (machine) resolve(openSocket(`ws://${machine}:${GAME_PORT}`, path));
      else reject(new Error(`a connection is refused with ${statusCode}`));
    });
  });
}

/** The players of one side. They do not decode the state, so that they leave the processors to the servers. */
class Players {
  /** For each player, the function that sends an input. */
  inputs = [];
  unanswered = 0;
  dropped = 0;
  answerMs = [];

  constructor(game) {
    this.game = game;
  }

  async #connect(roomId, owner, entrance) {
    const url = `${owner.address}/matchmake/joinById/${roomId}`;
    // Each player has a connection of its own.
    const headers = { "content-type": "application/json", connection: "close" };
    const reply = await fetch(url, { method: "POST", headers, body: "{}" });
    const seat = await reply.json();
    if (reply.status === 503) return sleep(500).then(() => this.#connect(roomId, owner, entrance));
    assert.ok(seat.sessionId, JSON.stringify(seat));
    const socket = await openSocket(entrance, `/${seat.processId}/${roomId}?sessionId=${seat.sessionId}`);
    socket.send(Buffer.of(JOIN_ROOM));
    return socket;
  }

  async #visit(...seat) {
    const begin = performance.now();
    this.unanswered++;
    const socket = await this.#connect(...seat);
    await once(socket, "message");
    this.answerMs.push(performance.now() - begin);
    socket.send(Buffer.of(LEAVE_ROOM));
    await once(socket, "close");
    this.unanswered--;
  }

  async join(...seat) {
    const socket = await this.#connect(...seat);
    const askedAt = [];
    socket.on("close", () => this.dropped++);
    if (this.game.hasVisitors) return void this.inputs.push(() => this.#visit(...seat).catch(() => this.dropped++));
    socket.on("message", ([code]) => {
      if (code !== ROOM_DATA) return;
      this.unanswered--;
      this.answerMs.push(performance.now() - askedAt.shift());
    });
    this.inputs.push(() => {
      const wantsAnswer = Math.random() < this.game.answered;
      if (wantsAnswer) askedAt.push(performance.now());
      this.unanswered += wantsAnswer;
      socket.send(Buffer.of(...INPUT, Math.random() * 10, Math.random() * 10, wantsAnswer));
    });
  }

  async warmUp(processCount) {
    for (const at of range(processCount * this.game.warmUpInputs)) {
      this.inputs[at % this.inputs.length]();
      while (this.unanswered > 10 && this.dropped === 0) await sleep(1);
    }
  }

  /** Sends inputs at random phases, for `ms`. */
  async play(ms) {
    const { everyMs } = this.game;
    const turns = this.inputs.map((send) => ({ send, phase: Math.random() })).sort((a, b) => a.phase - b.phase);
    // Few of the rare inputs fall into a measurement, and each side must get as many.
    if (this.game.waits) turns.forEach((turn, at) => (turn.phase = at / turns.length));
    const begin = performance.now();
    for (let at = 0; ; at++) {
      const { send, phase } = turns[at % turns.length];
      const dueMs = (Math.floor(at / turns.length) + phase) * everyMs;
      const waitMs = begin + Math.min(dueMs, ms) - performance.now();
      if (waitMs > 0) await sleep(waitMs);
      if (dueMs >= ms) return;
      send();
    }
  }
}

/** Starts a TCP proxy on a machine, with a port for each process. */
function startProxy({ enter, ip }, processes) {
  const routes = processes.map(
    ({ address }, at) => `listen p${at}\n  bind ${ip}:${FIRST_PROXY_PORT + at}\n  server s ${new URL(address).host}`,
  );
  const timeouts = ["connect", "client", "server"].map((name) => `  timeout ${name} 10m`);
  const file = `${folder()}/haproxy-${ip}.cfg`;
  writeFileSync(file, ["global", "  maxconn 4000", "  nbthread 1", "defaults", ...timeouts, ...routes, ""].join("\n"));
  return startServer([...enter, "haproxy", "-W", "-db", "-f", file], /New worker \((\d+)\)[^]*Loading success/);
}

async function seat(game, processes, side) {
  const entranceOf = (first, owner) => {
    if (side.hasProxy && first !== owner) return `ws://${machines[first].ip}:${FIRST_PROXY_PORT + owner}`;
    return processes[side.hasQuorate ? first : owner].address;
  };
  const seats = [];
  const opened = await Promise.all(processes.map((one) => one.ask("open", Math.ceil(game.rooms / side.size))));
  for (const [at, owner] of processes.entries())
    for (const roomId of opened[at].flatMap((id) => Array(game.players).fill(id)))
      seats.push([roomId, owner, entranceOf(seats.length % side.size, at)]);
  const players = new Players(game);
  const waiting = seats.values();
  await Promise.all(
    range(JOINS_AT_ONCE).map(async () => {
      for (const one of waiting) await players.join(...one);
    }),
  );
  return players;
}

const machinesOf = ({ isApart, size, number }) => (isApart ? machines.slice(0, size) : [machines[number]]);

async function startProcesses(type, side, redis) {
  const own = newFolder();
  const secret = randomBytes(32).toString("hex");
  const common = {
    ...(side.isApart && { QUORATE_URL: `quorate://${secret}@${machinesOf(side).map(({ ip }) => ip)}` }),
    ...(side.hasStore && { QUORATE_SECRET: secret, ...(await Bucket.start(BRIDGE_IP, 0)).env }),
  };
  const place = {
    file: `${import.meta.dirname}/play-cost-game.mjs`,
    game: type,
    package: side.package,
    options: side.options,
    port: side.isApart ? GAME_PORT : 0,
    ...(side.hasQuorate ? { cluster: { cluster: "play" } } : { redis: redis && `${BRIDGE_IP}:${redis.port}` }),
  };
  const startOn = (machine) => {
    const env = { ...common, QUORATE_RENDEZVOUS: `${own}/${machine.name}`, FLY_MACHINE_ID: side.isOnFly && machine.ip };
    return startGame(place, { machine, env, limitMs: START_MAX_MS });
  };
  return Promise.all(range(side.size).map((at) => startOn(machinesOf(side)[side.isApart ? at : 0])));
}

const killAll = (processes) => Promise.all(processes.map((one) => one.kill()));

/** Returns a function whose calls resolve once it has been called `count` times. */
function barrier(count) {
  let open;
  const opened = new Promise((resolve) => (open = resolve));
  return () => (--count === 0 ? open() : opened);
}

/** Starts a side, and returns its figures for each of `rounds`. `ready` waits for the other sides that run at the same time. */
async function measure(game, side, rounds, ready) {
  const redis = side.hasRedis && (await startRedis(["--bind", BRIDGE_IP, "--protected-mode", "no"]));
  const processes = await startProcesses(game.type, side, redis);
  const proxies = side.hasProxy
    ? await Promise.all(machinesOf(side).map((machine) => startProxy(machine, processes)))
    : [];
  const askAll = (method) => Promise.all(processes.map((one) => one.ask(method)));
  try {
    const status = async () => side.hasQuorate && processes[0].ask("status");
    await until(async () => !side.hasQuorate || (await status()).voters.length === side.size);
    const players = await seat(game, processes, side);
    await askAll("warmUp");
    await players.warmUp(side.size);
    await ready();
    await players.play(game.waits ? WAITING_MS : WARM_UP_MS);
    await askAll("watchTicks");
    const pids = processes.map(({ pid }) => pid);
    const count = async () => ({
      entries: (await status())?.raft.applied ?? 0,
      cpuMs: sum([...pids, ...proxies.map(({ match }) => match[1]), ...(redis ? [redis.pid] : [])].map(cpuMsOf)),
      packets: sum(side.hasQuorate ? machinesOf(side).map(udpPacketsOf) : []) / players.inputs.length,
      at: performance.now(),
    });
    const results = [];
    while (results.length < rounds) {
      const first = await count();
      players.answerMs = [];
      await players.play(game.waits ? WAITING_MS : MEASURE_MS);
      const last = await count();
      await until(() => players.unanswered === 0 || players.dropped > 0);
      assert.equal(players.dropped, 0, "players were dropped");
      const tickMs = quantile((await askAll("tickDelays")).flat(), 0.99) ?? 0;
      const rates = Object.keys(last).map((key) => [key, (1000 * (last[key] - first[key])) / (last.at - first.at)]);
      results.push({
        ...Object.fromEntries(rates),
        mib: median(pids.map(mibOf)),
        answerMs: median(players.answerMs) ?? 0,
        tickMs,
      });
    }
    return results;
  } catch (error) {
    console.log(side.name, error, ...processes.map((one) => one.output));
    throw error;
  } finally {
    await killAll(processes);
    await Promise.all(proxies.map((proxy) => proxy.terminate()));
    await redis?.kill();
  }
}

function sidesOf(fleet, game) {
  const last = fleet.at(-1);
  const sides = [...fleet];
  if (process.env.QUORATE_TEST_BEFORE && !last.isOnFly)
    sides.splice(-1, 0, { ...last, name: `${last.name}, before`, package: BEFORE });
  if (game.waits) sides.push({ ...last, name: `${last.name}, deepSleep`, options: { deepSleep: true } });
  return sides.map((side, number) => ({ ...side, number }));
}

/** The sides take turns for each sample. */
async function compareSteps(game, rounds) {
  const sides = sidesOf(FLEETS.one, game).filter((side) => side.hasQuorate || !game.needsQuorate);
  const starts = sides.map((side) => startProcesses(game.type, { ...side, options: { saveEveryMs: 0 } }));
  const processes = (await Promise.all(starts)).flat();
  try {
    for (const one of processes) await one.ask("open", 1);
    console.log(`| step, µs | ${sides.map(({ name }) => name).join(" | ")} |`);
    for (const [method, count] of Object.entries(game.steps)) {
      const samples = processes.map(() => []);
      while (samples[0].length < rounds * game.samples)
        for (const [at, one] of processes.entries()) samples[at].push(await one.ask("time", method, count));
      console.log(`| ${method} | ${samples.map((all) => +median(all).toPrecision(3)).join(" | ")} |`);
    }
  } finally {
    await killAll(processes);
  }
}

async function compare(game, fleet, rounds) {
  const sides = sidesOf(fleet, game);
  const results = Object.fromEntries(sides.map(({ name }) => [name, []]));
  // Sides that mostly wait run at the same time, unless they need the same ports. They then start only once.
  const groups =
    game.waits && !fleet.at(-1).isApart
      ? [sides]
      : range(rounds).flatMap((round) => (round % 2 ? sides.toReversed() : sides).map((side) => [side]));
  for (const group of groups) {
    const ready = barrier(group.length);
    // A side that fails must not keep the others waiting, or leave them running beside the next game.
    const runs = group.map((side) => measure(game, side, group === sides ? rounds : 1, ready).finally(ready));
    await Promise.allSettled(runs);
    for (const [at, { name }] of group.entries()) results[name].push(...(await runs[at]));
  }
  console.log(
    `| ${game.name}, ${game.rooms} rooms | CPU time, as a multiple (each round) | ms a second | MiB a process | entries a second | packets a player-second | answer, ms | tick delay p99, ms |`,
  );
  for (const [name, all] of Object.entries(results)) {
    const ratios = all.map(({ cpuMs }, round) => (cpuMs / results[sides[0].name][round].cpuMs).toFixed(2));
    const medians = ["cpuMs", "mib", "entries", "packets", "answerMs", "tickMs"].map((key) =>
      median(all.map((one) => one[key])),
    );
    const maxMs = game.hasVisitors ? JOIN_MAX_MS : ANSWER_MAX_MS;
    const remark = all.some(({ answerMs }) => answerMs > maxMs) ? " (has not kept pace)" : "";
    console.log(
      `| ${name}${remark} | ${median(ratios)} (${ratios.join(", ")}) | ${medians.map((one) => +one.toPrecision(3)).join(" | ")} |`,
    );
  }
  return `load ${loadavg()[0].toFixed(1)}`;
}

const [rounds, ...words] = process.argv.slice(2);
assert.ok(process.env.QUORATE_TEST_NETWORK, "this needs a private network: use compat colyseus");
const network = new Network(folder());
const machines = range(MACHINES).map(() => network.add());
for (const machine of machines) {
  await machine.boot();
  // A node without a URL finds its own address by this route.
  await machine.run(`ip link set lo mtu 1500; ip route replace default via ${BRIDGE_IP}`);
}
if (process.env.QUORATE_TEST_BEFORE) {
  const copy = `node_modules/${BEFORE}`;
  cpSync(process.env.QUORATE_TEST_BEFORE, copy, { recursive: true, filter: (path) => !path.endsWith("/node_modules") });
}
for (const word of words.length > 0 ? words : DEFAULT_WORDS) {
  if (word in TIMED) {
    await step(word, () => compareSteps(TIMED[word], Number(rounds)), rounds * 300_000);
    continue;
  }
  const [fleet, name, rooms] = word.split(/[/:]/);
  assert.ok(
    fleet in FLEETS && name in GAMES,
    `name one of ${Object.keys(FLEETS)}, a slash, and one of ${Object.keys(GAMES)}`,
  );
  const game = { ...GAMES[name], name, ...(rooms && { rooms: Number(rooms) }) };
  await step(word, () => compare(game, FLEETS[fleet], Number(rounds)), rounds * (400_000 + 600 * game.rooms));
}
finish();
