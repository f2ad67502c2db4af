// A game with players on a fleet that has only QUORATE_URL, and no operator: `node fleet.mjs wait|continue [minutes]`, by `compat machines`.
// Invariant: times are reported, and only a fleet that does not recover fails.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { appendFileSync, mkdtempSync, rmSync } from "node:fs";
import { availableParallelism, loadavg, tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { promisify } from "node:util";
import { finish, step, within } from "../../rig/steps.mjs";
import { fragile, quiet, talk } from "./players.mjs";
import { startGame } from "./processes.mjs";
import { NAME, Network } from "../../rig/machines.mjs";

const [mode, minutes = 0] = process.argv.slice(2);
const goesOn = mode === "continue";
const url = `quorate://${randomBytes(32).toString("hex")}@${NAME}${goesOn ? "?lost_majority=continue" : ""}`;
const PROCESSES = 2;
/** A new player comes so often, whether or not the earlier ones got in. */
const ARRIVAL_MS = Number(process.env.QUORATE_TEST_ARRIVAL_MS ?? 250);
const VISIT_MS = 3_000;
const DNS_LAG_MS = 10_000;
const REBOOT_MS = 15_000;
/** Longer than `lost_majority_after`. */
const CUT_MS = 25_000;
const DEADLINE_MS = 90_000;

const folder = mkdtempSync(join(tmpdir(), `quorate-fleet-${mode}-`));
const network = new Network(folder);
const note = (text) => appendFileSync(join(folder, "test.log"), `${new Date().toISOString()} ${text}\n`);
const now = () => performance.now();

/** The game processes that take players. Each has its `machine`. */
let games = [];
/** Players who stay in their room, each with the `game` that has it. */
let stayers = [];
/** Each join that succeeded: `{ at, machine }`, the machine being the one that the player asked. */
const joins = [];
/** Keys that are bound to no process. */
const keys = [];
const { promise: aborted, reject: abort } = Promise.withResolvers();
aborted.catch(() => {});
const machines = () => [...new Set(games.map((game) => game.machine))];

/** Repeats a check until it passes, and fails with its last error. */
async function eventually(check) {
  for (const end = now() + DEADLINE_MS; ; await pause(500)) {
    try {
      return await within(15_000, check());
    } catch (error) {
      note(`not yet: ${error.message.replace(/\s+/g, " ")}`);
      if (now() > end) throw error;
    }
  }
}

/** A player asks a process for a seat, and hears an answer in the room. It leaves a little later. */
async function visit(game, enter) {
  const room = fragile(quiet(await enter(game.client)));
  try {
    await within(5_000, new Promise((resolve) => (room.onMessage("echo", resolve), room.send("echo", 1))));
  } finally {
    setTimeout(() => room.leave().catch(() => {}), VISIT_MS);
  }
}

let turn = 0;
function arrive() {
  const all = machines();
  if (all.length === 0) return;
  const machine = all[++turn % all.length];
  const here = games.filter((game) => game.machine === machine);
  visit(here[Math.floor(turn / all.length) % here.length], (client) =>
    client.joinOrCreate("game", { mode: `visit-${turn % 3}` }),
  ).then(
    () => joins.push({ at: now(), machine }),
    (error) => note(`a join at ${machine.name} failed: ${error.message}`),
  );
}

async function boot(machine) {
  await machine.boot();
  note(`${machine.name} boots`);
  const env = { QUORATE_URL: url, QUORATE_LOG: process.env.QUORATE_LOG ?? "info" };
  const begin = async (_, index) => {
    const log = (text) => appendFileSync(`${machine.temporary}.${index}.log`, text);
    const game = await startGame({ cluster: {} }, { machine, env, log, isBare: true, limitMs: DEADLINE_MS });
    games.push(game);
    game.ended.then(
      () => games.includes(game) && abort(new Error(`process ${index} of ${machine.name} has ended by itself`)),
    );
  };
  await Promise.all(Array.from({ length: PROCESSES }, begin));
}

function grow(count) {
  const lag = games.length > 0 ? DNS_LAG_MS : 0;
  const added = Array.from({ length: count }, () => network.add());
  for (const machine of added) setTimeout(() => network.list(machine, true), lag);
  return Promise.all(added.map(boot));
}

/** Sends no more players to a machine, and gives its processes. */
function withdraw(machine) {
  const its = games.filter((game) => game.machine === machine);
  games = games.filter((game) => !its.includes(game));
  for (const stayer of stayers) if (its.includes(stayer.game)) stayer.end();
  stayers = stayers.filter((stayer) => !its.includes(stayer.game));
  return its;
}

async function crash(machine) {
  note(`${machine.name} loses its power`);
  await machine.unplug();
  for (const game of withdraw(machine)) game.kill();
}

const unlist = (machine) => setTimeout(() => network.list(machine, false), DNS_LAG_MS);

async function retire(machine) {
  note(`${machine.name} gets SIGTERM`);
  const end = (game) => (game.kill("SIGTERM"), within(DEADLINE_MS, game.ended));
  for (const { code } of await Promise.all(withdraw(machine).map(end)))
    assert.equal(code, 0, `a process of ${machine.name} did not end cleanly`);
  await machine.unplug();
  unlist(machine);
}

async function reboot(machine) {
  await crash(machine);
  await pause(REBOOT_MS);
  await boot(machine);
}

const statuses = () => Promise.all(games.map((game) => game.ask("status")));

/** The machines, those whose loss hurts most first: by their votes, then the leader's. */
async function ranked() {
  const all = await statuses();
  const weight = ({ voters, node, raft }) => (voters.includes(node.id) ? 2 : 0) + (raft.leader === node.id ? 1 : 0);
  const sum = (machine) =>
    games.reduce((total, game, index) => total + (game.machine === machine ? weight(all[index]) : 0), 0);
  note(`weights: ${machines().map((machine) => `${machine.name} ${sum(machine)}`)}`);
  return machines().sort((a, b) => sum(b) - sum(a));
}

const hasJoins = (group, since) => joins.some(({ at, machine }) => at > since && group.includes(machine));

/** Cuts machines off from the others. With the default exactly one side takes players, with `continue` both. */
async function cut(count) {
  const all = await ranked();
  const sides = [all.slice(0, count), all.slice(count)];
  note(`cut: ${sides[0].map((machine) => machine.name)}`);
  const [mend, begin] = [await network.cut(...sides), now()];
  await pause(CUT_MS);
  const serving = () => sides.filter((side) => hasJoins(side, begin + CUT_MS / 2)).length;
  await eventually(async () => assert.equal(serving(), goesOn ? 2 : 1, "sides of the cut that take players"));
  await mend();
  note("the cut ends");
}

/** All processes are one cluster. Each lists exactly the living processes and their rooms, and has all keys. */
async function assertWhole() {
  const all = await statuses();
  assert.deepEqual(
    all.map(({ node }) => node.state),
    games.map(() => "ready"),
  );
  assert.equal(new Set(all.map(({ cluster }) => cluster.formation)).size, 1, "several clusters");
  assert.deepEqual(
    all.map(({ sessions }) => sessions),
    games.map(() => games.length),
    "sessions",
  );
  const ids = games.map((game) => game.processId).sort();
  for (const game of games) {
    const rooms = await game.ask("query", {});
    assert.deepEqual(
      rooms.filter((room) => !ids.includes(room.processId)),
      [],
      "rooms of dead processes are listed",
    );
    for (const { room } of stayers)
      assert.ok(
        rooms.some((it) => it.roomId === room.roomId),
        `room ${room.roomId} is not listed`,
      );
    assert.deepEqual(
      Object.keys(await game.ask("presence", "hgetall", "roomcount")).sort(),
      ids,
      "the processes that Colyseus counts",
    );
  }
  for (const key of keys) assert.equal(await games[0].ask("presence", "get", key), "kept", `key ${key}`);
}

/** Waits until the fleet has recovered, and gives each process a player who stays. */
async function settle() {
  await eventually(assertWhole);
  const enter = async (game) => {
    const far = games.find((it) => it.machine !== game.machine) ?? game;
    const stayer = stayers.find((it) => it.game === game);
    if (stayer) {
      assert.equal(stayer.left, null, `a player on ${game.machine.name} lost the room`);
      return eventually(() => visit(far, (client) => client.joinById(stayer.room.roomId)));
    }
    const room = await eventually(async () =>
      far.client.joinById((await game.ask("create", "game", { mode: "stay" })).roomId),
    );
    stayers.push(Object.assign(talk(room, 1_000), { game }));
  };
  await Promise.all(games.map(enter));
  const key = `key-${keys.length}`;
  await eventually(() => games[0].ask("presence", "set", key, "kept"));
  keys.push(key);
  const since = now();
  await eventually(async () =>
    assert.ok(
      machines().every((machine) => hasJoins([machine], since)),
      "a machine takes no players",
    ),
  );
}

/** The default cannot tell a dead majority from a cut: it takes no player, and says what an operator can do. */
async function staysHalted() {
  const since = now() + CUT_MS / 2;
  await pause(CUT_MS);
  assert.ok(!hasJoins(machines(), since), "a minority takes players");
  for (const { node } of await statuses()) assert.match(`${node.state}: ${node.reason}`, /^halted: .*recover/s);
}

/** The remedy of docs/hosting/recovery.md. */
async function recover() {
  const [machine] = machines();
  const env = { PATH: process.env.PATH, TMPDIR: machine.temporary, QUORATE_URL: url };
  await eventually(() => promisify(execFile)("env", [...machine.enter, process.env.QUORATE_BIN, "recover"], { env }));
  await eventually(() => games[0].ask("query", {}));
  await settle();
}

/** The longest time between two joins that ends after `begin`, at one machine or at any. */
function longestGap(begin, only) {
  const times = [...joins.filter(({ machine }) => machine === (only ?? machine)).map(({ at }) => at), now()];
  return times.reduce(
    (longest, at, index) => (at > begin ? Math.max(longest, at - (times[index - 1] ?? begin)) : 0),
    0,
  );
}

async function lose() {
  const [machine] = await ranked();
  await crash(machine);
  unlist(machine);
}

const events = [
  ["1 machine starts", () => grow(1)],
  ["1 grows to 2", () => grow(1)],
  ["2 grow to 6 at once", () => grow(4)],
  ["of 6, the leader's reboots", async () => reboot((await ranked())[0])],
  [
    "of 6, the leader's never returns, and a new one comes",
    () =>
      lose()
        .then(() => pause(REBOOT_MS))
        .then(() => grow(1)),
  ],
  ["of 6, the leader's and another are cut off", () => cut(2)],
  ["6 shrink to 2 at once, the leader's among them", async () => Promise.all((await ranked()).slice(0, 4).map(retire))],
  ["of 2, the one with most votes reboots", async () => reboot((await ranked())[0])],
  ["2 are cut apart", () => cut(1)],
  ["of 2, the one with most votes never returns", lose, goesOn ? settle : staysHalted],
];

const seconds = (ms) => `${(ms / 1000).toFixed(1)} s`;
const rows = [];
const began = now();
setInterval(arrive, ARRIVAL_MS);
for (const [index, [name, happen, check = settle]] of events.entries()) {
  const play = async () => {
    note(`event: ${name}`);
    const [begin, before, count, loads] = [now(), [...games], joins.length, []];
    const meter = setInterval(() => loads.push(loadavg()[0]), 1_000);
    await happen();
    await check();
    await pause(Math.max(0, began + ((index + 1) / events.length) * minutes * 60_000 - now()));
    clearInterval(meter);
    const stayed = machines().filter((machine) =>
      before.some((game) => game.machine === machine && games.includes(game)),
    );
    const worst = stayed.length > 0 ? seconds(Math.max(...stayed.map((machine) => longestGap(begin, machine)))) : "";
    const gaps = check === staysHalted ? ["no end", "no end"] : [seconds(longestGap(begin)), worst];
    rows.push(`| ${[name, ...gaps, joins.length - count, Math.max(...loads).toFixed(1)].join(" | ")} |`);
    return gaps.filter(Boolean).join(", ");
  };
  await step(
    `${mode}: ${name}`,
    () => Promise.race([play(), aborted]),
    (minutes * 60_000) / events.length + 4 * DEADLINE_MS,
  );
  // Later events would only repeat the failure.
  if (rows.length === index) break;
}

let hasPassed = rows.length === events.length;
console.log(
  `figure: lost_majority=${mode}: the longest time without a join, in ${seconds(now() - began)} on ${availableParallelism()} cores`,
);
console.log(
  [
    "| event | in the fleet | at the worst machine that stayed | joins | highest load |",
    "|---|---:|---:|---:|---:|",
    ...rows,
  ].join("\n"),
);
if (hasPassed && !goesOn) {
  hasPassed = false;
  await step(
    `${mode}: afterwards an operator recovers the fleet`,
    () => recover().then(() => void (hasPassed = true)),
    3 * DEADLINE_MS,
  );
}
if (!hasPassed || process.env.QUORATE_TEST_KEEP) {
  note(JSON.stringify(await within(5_000, statuses()).catch((error) => error.message)));
  console.log(`the logs are in ${folder}`);
} else {
  for (const game of games) game.kill();
  await Promise.all(games.map((game) => game.ended));
  rmSync(folder, { recursive: true });
}
finish();
