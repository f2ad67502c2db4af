// Stock Colyseus clients, which print what they do as lines of a history: `node players.mjs START_MS SLOT=ADDRESS...`.
// At each server, residents keep rooms open, visitors come and go, and a lobby lists the rooms. All stop when standard input ends.
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "@colyseus/sdk";

const RESIDENTS = 2;
const VISIT_EVERY_MS = 700;
const VISIT_MAX_MS = 4000;
const LIST_EVERY_MS = 1000;
const TIMEOUT_MS = 10_000;

const [startMs, ...servers] = process.argv.slice(2);
const now = () => Math.round((performance.timeOrigin - Number(startMs) + performance.now()) * 1e6);
// The client reports each broken connection, and standard output is for the history.
console.log = console.info = console.warn = () => {};

/** A history names rooms by numbers. */
const roomNumbers = new Map();
const numberOf = (id) => roomNumbers.get(id) ?? roomNumbers.set(id, roomNumbers.size + 1).get(id);
const inFlight = new Set();
let clients = 0;
let isOver = false;

function print(client, node, call, invoked, outcome) {
  const line = { type: "operation", client, node, key: "colyseus-1", call, invoked, returned: now(), outcome };
  process.stdout.write(`${JSON.stringify(line)}\n`);
}

/** Prints the outcome of `act`, which resolves to an answer. Returns whether it has succeeded in time. */
async function record(client, node, call, act) {
  const invoked = now();
  const result = Promise.race([
    act().then(
      (answer) => ({ ok: answer }),
      (error) => ({ failed: String(error?.message || error?.code || error) }),
    ),
    sleep(TIMEOUT_MS, { unknown: `no reply within ${TIMEOUT_MS} ms` }),
  ]);
  inFlight.add(result);
  const outcome = await result;
  print(client, node, call, invoked, outcome);
  inFlight.delete(result);
  return "ok" in outcome;
}

/** Takes a seat by `method`, and keeps it for `stayMs` or until the connection ends. */
async function play(node, address, method, stayMs) {
  const client = ++clients;
  const joined = new Client(`http://${address}`)[method]("table");
  let closed;
  const isSeated = await record(client, node, "join", async () => {
    const room = await joined;
    room.reconnection.enabled = false;
    closed = new Promise((resolve) => room.onLeave(() => resolve()));
    room.send("count");
    const count = await Promise.race([new Promise((resolve) => room.onMessage("count", resolve)), closed]);
    if (!count) throw new Error("the connection ended");
    return { seat: { room: numberOf(room.roomId), ...count } };
  });
  if (isSeated) {
    await Promise.race([closed, ...(stayMs ? [sleep(stayMs)] : [])]);
    print(client, node, "leave", now(), { ok: "none" });
  }
  // This also gives up a seat that came after the timeout. A failed join has been recorded.
  joined.then((room) => room.leave()).catch(() => {});
}

function list(node, address) {
  return record(++clients, node, "rooms", async () => {
    const response = await fetch(`http://${address}/rooms`);
    if (!response.ok) throw new Error(`the lobby got the status ${response.status}`);
    return { values: (await response.json()).map(numberOf) };
  });
}

async function repeat(pauseMs, act) {
  while (!isOver) {
    await act();
    await sleep(pauseMs);
  }
}

for (const [slot, address] of servers.map((text) => text.split("="))) {
  const node = Number(slot);
  for (let count = 0; count < RESIDENTS; count++) repeat(1000, () => play(node, address, "create"));
  // Visitors and lobbies do not wait for each other, so those that hang hide no later ones.
  repeat(VISIT_EVERY_MS, () => void play(node, address, "joinOrCreate", 1 + Math.random() * VISIT_MAX_MS));
  repeat(LIST_EVERY_MS, () => void list(node, address));
}

await once(process.stdin.resume(), "end");
isOver = true;
await Promise.all(inFlight);
process.stdout.write("", () => process.exit(0));
