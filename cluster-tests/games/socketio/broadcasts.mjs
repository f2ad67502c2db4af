// What a broadcast costs on three Socket.IO servers, with quorate's adapter and with that of Redis.
// The CPU time is that of the servers and of redis-server, and a wait lasts until every client has the event.
import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { Servers } from "../../../bindings/node/test/socket.io/servers.mjs";
import { median, printTable, range, sum } from "../../rig/figures.mjs";

const { rounds } = parseArgs({ options: { rounds: { type: "string", default: "5" } } }).values;
const CLIENTS_EACH = 4;
const LOADS = [
  { label: "100 B, one at a time", bytes: 100, burst: 1, bursts: 300 },
  { label: "100 B, 100 at once", bytes: 100, burst: 100, bursts: 20 },
  { label: "10 kB, 10 at once", bytes: 10_000, burst: 10, bursts: 30 },
  { label: "500 kB, one at a time", bytes: 500_000, burst: 1, bursts: 10 },
];

/** Starts the servers of one side, each with its clients in one room. */
async function start(adapter) {
  const servers = await Servers.start(3, { adapter });
  const connect = (server) => range(CLIENTS_EACH).map(() => servers.connect(server, { rooms: "game" }));
  for (const client of await Promise.all(servers.flatMap(connect))) client.offAny();
  return servers;
}

/** Returns the µs of CPU time so far. */
async function spent(servers) {
  const usages = await Promise.all(servers.map((server) => server.run(() => process.cpuUsage())));
  const redis = servers.redis ? parseInt(readFileSync(`/proc/${servers.redis.pid}/schedstat`, "utf8")) / 1000 : 0;
  return redis + sum(usages.map(({ user, system }) => user + system));
}

/** Resolves when `client` has received `count` events of the right size. */
function received(client, count, bytes) {
  return new Promise((resolve, reject) => {
    client.off("news").on("news", (text) => {
      if (text.length !== bytes) reject(new Error(`an event has ${text.length} bytes, not ${bytes}`));
      else if (--count === 0) resolve();
    });
  });
}

/** Returns the CPU time and the elapsed time for each broadcast, in µs. */
async function measure(servers, { bytes, burst, bursts }) {
  const emit = ({ io }, bytes, burst) => {
    for (let left = burst; left > 0; left--) io.to("game").emit("news", "x".repeat(bytes));
  };
  const before = await spent(servers);
  const begin = performance.now();
  for (const turn of range(bursts)) {
    const all = servers.clients.map((client) => received(client, burst, bytes));
    await Promise.all([servers[turn % servers.length].run(emit, bytes, burst), ...all]);
  }
  const wait = (performance.now() - begin) * 1000;
  return [(await spent(servers)) - before, wait].map((total) => total / (burst * bursts));
}

const sides = [await start("redis"), await start("quorate")];
try {
  const rows = [];
  for (const load of LOADS) {
    const results = sides.map(() => []);
    // The first round warms up.
    for (const round of range(Number(rounds) + 1))
      for (const at of round % 2 ? [1, 0] : [0, 1]) results[at].push(await measure(sides[at], load));
    const cells = [0, 1].flatMap((figure) => {
      const [redis, own] = results.map((side) => median(side.slice(1).map((result) => result[figure])));
      return [redis.toFixed(0), (own / redis).toFixed(2)];
    });
    rows.push([load.label, ...cells]);
  }
  printTable(["broadcast", "Redis, µs of CPU time", "quorate, times that", "Redis, µs", "quorate, times that"], rows);
} finally {
  await Promise.all(sides.map((servers) => servers.stop()));
}
