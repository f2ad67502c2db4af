// A game on machines that have only QUORATE_URL and no operator, while they come, reboot, vanish and are cut apart:
// `node run.mjs wait|continue FOLDER MINUTES`. Times are reported, and only a fleet that does not recover fails.
import assert from "node:assert/strict";
import { availableParallelism, loadavg } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "@colyseus/sdk";
import { printTable, sum } from "../../rig/figures.mjs";
import { Program, Script } from "../../rig/launch.mjs";
import { NAME, Network } from "../../rig/machines.mjs";
import { eventually, finish, within } from "../../rig/steps.mjs";
import { SECRET, faultless, logTo, on } from "../platform/processes.mjs";
import { Service } from "../platform/service.mjs";
import { ask, stay } from "../players.mjs";

/** A new player comes so often, whether or not the earlier ones got in. */
const ARRIVAL_MS = Number(process.env.QUORATE_TEST_ARRIVAL_MS ?? 250);
const VISIT_MS = 3_000;
const DNS_LAG_SECONDS = 10;
const REBOOT_MS = 15_000;
/** Longer than `lost_majority_after`. */
const CUT_MS = 25_000;
const DEADLINE_MS = 90_000;

const [mode, folder, minutes] = process.argv.slice(2);
const goesOn = mode === "continue";
/** @type {import("../platform/service.mjs").Platform} */
const platform = {
  settings: { QUORATE_URL: `quorate://${SECRET}@${NAME}${goesOn ? "?lost_majority=continue" : ""}` },
  port: 2567,
  processes: 2,
  name: NAME,
  listsUntilRemoved: true,
  graceSeconds: DEADLINE_MS / 1000,
  mustExitCleanly: true,
};
const network = new Network(folder);
const service = new Service(platform, network, ({ address }, options) => {
  const env = { ...options.env, PUBLIC_ADDRESS: address };
  return new Script(new URL("../server.mjs", import.meta.url), {}, { ...options, env });
});
const note = (text) => logTo(folder, "test")(`${text}\n`);
const now = () => performance.now();

/** The room of the player who stays in each process. @type {Map<object, object>} */
const stayers = new Map();
/** Each join that succeeded, with the host that the player asked. @type {{ at: number, host: object }[]} */
const joins = [];
/** Keys that are bound to no process. */
const keys = [];

/** Returns the containers that take players. */
const games = (host) => service.active.filter((game) => game.isProxied && game.host === (host ?? game.host));
const hosts = () => [...new Set(games().map(({ host }) => host))];
const statuses = () => Promise.all(games().map(({ program }) => program.ask("status")));
const hasJoins = (group, since) => joins.some(({ at, host }) => at > since && group.includes(host));

/** Repeats a check until it passes, and fails with its last error. */
function inTime(check) {
  const attempt = async () => {
    try {
      return await within(15_000, check());
    } catch (error) {
      note(`not yet: ${error.message.replace(/\s+/g, " ")}`);
      throw error;
    }
  };
  return eventually(attempt, { limitMs: DEADLINE_MS, everyMs: 500 });
}

/** Asks a process for a seat. The player does not reconnect. */
async function enter({ address }, method, ...words) {
  const room = await new Client(`ws://${address}`)[method](...words);
  room.reconnection.enabled = false;
  return room;
}

/** Lets a player enter, hear an answer, and leave a little later. */
async function visit(...words) {
  const room = await enter(...words);
  await within(5_000, ask(room)).finally(() => setTimeout(() => room.leave().catch(() => {}), VISIT_MS));
}

let turn = 0;
function arrive() {
  const all = hosts();
  if (all.length === 0) return;
  const host = all[++turn % all.length];
  const here = games(host);
  visit(here[Math.floor(turn / all.length) % here.length], "joinOrCreate", "counter", {
    mode: `visit-${turn % 3}`,
  }).then(
    () => joins.push({ at: now(), host }),
    (error) => note(`a join at ${host.machine.name} failed: ${error.message}`),
  );
}

async function grow(count) {
  platform.dnsLagSeconds = games().length > 0 ? DNS_LAG_SECONDS : 0;
  await service.add({}, count);
}

/** Returns the containers of a host, whose players may be lost from now on. */
function withdraw(host) {
  note(`${host.machine.name} ends`);
  const its = games(host);
  for (const game of its) {
    stayers.get(game)?.removeAllListeners();
    stayers.delete(game);
  }
  return its;
}

const removeAll = (containers) => Promise.all(containers.map((game) => game.remove()));

/** Returns the hosts, those whose loss hurts most first: by their votes, then the leader's. */
async function ranked() {
  const all = await statuses();
  const weightOf = ({ voters, node, raft }) => (voters.includes(node.id) ? 2 : 0) + (raft.leader === node.id ? 1 : 0);
  const weight = (host) => sum(games().map((game, index) => (game.host === host ? weightOf(all[index]) : 0)));
  note(`weights: ${hosts().map((host) => `${host.machine.name} ${weight(host)}`)}`);
  return hosts().sort((a, b) => weight(b) - weight(a));
}

/** Takes the power from the host that matters most, and returns its containers. */
async function crash() {
  const [host] = await ranked();
  const its = withdraw(host);
  await host.losePower();
  return its;
}

const lose = async () => removeAll(await crash());
const retire = async (count) => removeAll((await ranked()).slice(0, count).flatMap(withdraw));

/** Keeps the lost machine in DNS. If DNS dropped it, the other would take that for the end of a deploy, and continue. */
function loseListed() {
  platform.staleSeconds = 3600;
  return lose();
}

async function reboot() {
  const its = await crash();
  await sleep(REBOOT_MS);
  await Promise.all(its.map((game) => game.boot()));
}

/** Cuts machines off from the others. With the default exactly one side takes players, with `continue` both. */
async function cut(count) {
  const all = await ranked();
  const sides = [all.slice(0, count), all.slice(count)];
  note(`cut: ${sides[0].map(({ machine }) => machine.name)}`);
  const heal = await network.cut(...sides.map((side) => side.map(({ machine }) => machine)));
  const begin = now();
  await sleep(CUT_MS);
  const serving = () => sides.filter((side) => hasJoins(side, begin + CUT_MS / 2)).length;
  await inTime(() => assert.equal(serving(), goesOn ? 2 : 1, "sides of the cut that take players"));
  await heal();
  note("the cut ends");
}

/** All processes are one cluster. Each lists exactly the living processes and their rooms, and has all keys. */
async function assertWhole() {
  const programs = service.active.map(({ program }) => program);
  const all = await Promise.all(programs.map((program) => program.ask("status")));
  for (const { node, sessions } of all) assert.deepEqual([node.state, sessions], ["ready", all.length]);
  assert.equal(new Set(all.map(({ cluster }) => cluster.formation)).size, 1, "several clusters");
  const ids = (await Promise.all(programs.map((program) => program.ask("processId")))).sort();
  for (const program of programs) {
    const rooms = await program.ask("rooms");
    const orphans = rooms.filter(({ processId }) => !ids.includes(processId));
    assert.deepEqual(orphans, [], "rooms of dead processes are listed");
    const listed = new Set(rooms.map(({ roomId }) => roomId));
    for (const { roomId } of stayers.values()) assert.ok(listed.has(roomId), `room ${roomId} is not listed`);
    const counted = Object.keys(await program.ask("presence", "hgetall", "roomcount"));
    assert.deepEqual(counted.sort(), ids, "the processes that Colyseus counts");
  }
  for (const key of keys) assert.equal(await programs[0].ask("presence", "get", key), "kept", `key ${key}`);
}

/** Waits until the fleet has recovered, and gives each process a player who stays. */
async function settle() {
  await inTime(assertWhole);
  const seat = async (game) => {
    const far = games().find(({ host }) => host !== game.host) ?? game;
    if (stayers.has(game)) return inTime(() => visit(far, "joinById", stayers.get(game).roomId));
    const room = await inTime(async () => enter(far, "joinById", await game.program.ask("createHere")));
    stayers.set(game, stay(room).room);
  };
  await Promise.all(games().map(seat));
  const key = `key-${keys.length}`;
  await inTime(() => games()[0].program.ask("presence", "set", key, "kept"));
  keys.push(key);
  const since = now();
  for (const host of hosts()) await inTime(() => assert.ok(hasJoins([host], since), "a machine takes no players"));
}

/** The default cannot tell a dead majority from a cut: it takes no player, and says what an operator can do. */
async function staysHalted() {
  const since = now() + CUT_MS / 2;
  await sleep(CUT_MS);
  assert.ok(!hasJoins(hosts(), since), "a minority takes players");
  for (const { node } of await statuses()) assert.match(`${node.state}: ${node.reason}`, /^halted: .*recover/s);
}

/** The remedy of docs/fleet/recovery.md. */
async function recover() {
  const [{ machine, program }] = games();
  const command = [process.env.QUORATE_BIN, "recover", "--yes"];
  await inTime(async () => assert.equal(await new Program(command, on(machine, platform.settings)).ended, 0));
  await inTime(() => program.ask("rooms"));
  await settle();
}

/** Returns the longest time between two joins that ends after `begin`, at one host or at any. */
function longestGap(begin, only) {
  const times = [...joins.filter(({ host }) => host === (only ?? host)).map(({ at }) => at), now()];
  return Math.max(...times.map((at, index) => (at > begin ? at - (times[index - 1] ?? begin) : 0)));
}

const events = [
  ["1 machine starts", () => grow(1)],
  ["1 grows to 2", () => grow(1)],
  ["2 grow to 6 at once", () => grow(4)],
  ["of 6, the leader's reboots", reboot],
  [
    "of 6, the leader's never returns, and a new one comes",
    async () => {
      await lose();
      await sleep(REBOOT_MS);
      await grow(1);
    },
  ],
  ["of 6, the leader's and another are cut off", () => cut(2)],
  ["6 shrink to 2 at once, the leader's among them", () => retire(4)],
  ["of 2, the one with most votes reboots", reboot],
  ["2 are cut apart", () => cut(1)],
  ["of 2, the one with most votes never returns", ...(goesOn ? [lose] : [loseListed, staysHalted])],
];

const seconds = (ms) => `${(ms / 1000).toFixed(1)} s`;
const rows = [];
const began = now();
const shareMs = (minutes * 60_000) / events.length;
setInterval(arrive, ARRIVAL_MS);
setInterval(() => stayers.forEach((room) => room.send("add")), 1_000);
let hasPassed = true;
for (const [index, [name, happen, check = settle]] of events.entries()) {
  const play = async () => {
    note(`event: ${name}`);
    const [begin, before, count, loads] = [now(), games().map(({ program }) => program), joins.length, []];
    const meter = setInterval(() => loads.push(loadavg()[0]), 1_000);
    await happen();
    await check();
    await sleep(Math.max(0, began + (index + 1) * shareMs - now()));
    clearInterval(meter);
    const stayed = games().filter(({ program }) => before.includes(program));
    const worst = stayed.length > 0 ? seconds(Math.max(...stayed.map(({ host }) => longestGap(begin, host)))) : "";
    const gaps = check === staysHalted ? ["no end", "no end"] : [seconds(longestGap(begin)), worst];
    rows.push([name, ...gaps, joins.length - count, Math.max(0, ...loads).toFixed(1)]);
    return gaps.filter(Boolean).join(", ");
  };
  // Later events would only repeat a failure.
  hasPassed &&= await faultless(`${mode}: ${name}`, play, shareMs + 4 * DEADLINE_MS);
}

const period = `in ${seconds(now() - began)} on ${availableParallelism()} cores`;
console.log(`figure: lost_majority=${mode}: the longest time without a join, ${period}`);
printTable(["event", "in the fleet", "at the worst machine that stayed", "joins", "highest load"], rows);
if (!goesOn)
  hasPassed &&= await faultless(`${mode}: afterwards an operator recovers the fleet`, recover, 3 * DEADLINE_MS);
if (!hasPassed) {
  note(JSON.stringify(await within(5_000, statuses()).catch((error) => error.message)));
  console.log(`the logs are in ${folder}`);
}
finish();
