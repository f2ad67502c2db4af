// Kills one of three servers under load. No request may fail or miss a survivor's client, and recovery may lose no packet.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { until } from "../cluster.mjs";
import { RECOVERY, Servers, drain, range, reconnect } from "./servers.mjs";

const CLIENTS = 30;
const SETUPS = {
  "one host": {},
  "three hosts": { isApart: true },
  "one host, with recovery": { server: RECOVERY },
  "three hosts, with recovery": { server: RECOVERY, isApart: true },
};
/** No request may time out on a busy machine. */
const TIMEOUT_MS = 60_000;

/** Broadcasts 50 numbered packets a second. */
function broadcast({ io, seen }, name) {
  seen.timer = setInterval(() => io.to("game").emit(name, (seen.sent = (seen.sent ?? 0) + 1) - 1), 20);
}

/** Begins a request of each kind every 40 ms, and notes how many answers each gets. */
function ask({ io, seen }, timeoutMs) {
  seen.asking = setInterval(() => {
    const count = ({ length }) => length;
    const acks = io.to("game").timeout(timeoutMs).emitWithAck("ask");
    seen.push(io.in("game").fetchSockets().then(count, String));
    seen.push(acks.then(count, (error) => (error.code === "GONE" ? "gone" : String(error))));
  }, 40);
}

async function round(options, victim) {
  const servers = await Servers.start(3, { ...options, settings: { requestTimeoutMs: TIMEOUT_MS } });
  try {
    const clients = await Promise.all(range(CLIENTS).map((at) => servers.connect(servers[at % 3], { rooms: "game" })));
    // Players take a moment to answer, so some requests are under way at the kill.
    for (const client of clients) client.on("ask", (ack) => setTimeout(ack, 50, 1));
    const survivors = servers.filter((_, at) => at !== victim);
    const orphans = clients.filter((_, at) => at % 3 === victim);
    await Promise.all(servers.map((server, at) => server.run(broadcast, `from ${at}`)));
    await survivors[0].run(ask, TIMEOUT_MS);
    await sleep(1_000);
    await servers[victim].kill();
    await sleep(500);
    if (options.server) await Promise.all(orphans.map((client, at) => reconnect(client, survivors[at % 2])));
    await sleep(2_500);
    const counts = await survivors[0].run(({ seen }) => clearInterval(seen.asking) ?? Promise.all(seen));
    for (const count of counts)
      assert.ok(count === "gone" || count >= CLIENTS - orphans.length, `a request gave ${count}`);
    if (options.server) await checkRecovery(servers, victim, clients, orphans);
  } finally {
    await servers.stop();
  }
}

async function checkRecovery(servers, victim, clients, orphans) {
  assert.ok(orphans.every(({ recovered }) => recovered));
  for (const [at, server] of servers.entries()) {
    if (at === victim) continue;
    const sent = await server.run(({ seen }) => clearInterval(seen.timer) ?? seen.sent);
    await until("all packets have come", () => clients.every((client) => client.got(`from ${at}`).length >= sent));
    await drain(server, clients);
    for (const client of clients) assert.deepEqual(client.got(`from ${at}`), range(sent));
  }
  // The victim's last packets may have reached only its own clients.
  const lists = clients.map((client) => client.got(`from ${victim}`));
  const logged = lists[(victim + 1) % 3].length;
  for (const list of lists) assert.deepEqual(list, range(Math.max(list.length, logged)));
}

// Each server dies once, so the leader is among them.
for (const victim of range(3))
  for (const [name, options] of Object.entries(SETUPS))
    test(`server ${victim} is killed on ${name}`, () => round(options, victim));
