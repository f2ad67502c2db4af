// Plays the selected rows, and prints each as a line of a Markdown table. The exit code is 1 if a row has failed.
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { exitOnSignals, freeUdpPort } from "../../rig/launch.mjs";
import { expect } from "../../rig/steps.mjs";
import { Client, fragile } from "../colyseus/players.mjs";
import { Player } from "../twin/player.mjs";
import { ROWS } from "./rows.mjs";
import { GAME, Site } from "./site.mjs";

const MATCHES = 50;
const JOINS_AT_ONCE = 7;
const STEP_LIMIT_MS = 120_000;
const SEARCH_LIMIT_MS = 600_000;
const WITH_ERROR = 4002;
const MAY_RECONNECT = 4010;
const CLUSTER = ["--cluster", "faulty-rooms"];

/** On a busy machine, Colyseus gives up on some calls between processes, so a failed creation is repeated. */
async function createRooms(client, { source, bug }) {
  const create = (options, triesLeft = 3) =>
    client
      .create("game", options)
      .catch((error) => (triesLeft > 0 ? create(options, triesLeft - 1) : Promise.reject(error)));
  const rooms = [await create(source === "restore" ? { bug } : {})];
  while (rooms.length < MATCHES)
    rooms.push(...(await Promise.all(Array.from({ length: JOINS_AT_ONCE }, () => create({})))));
  return rooms;
}

function playIn(room, site) {
  // One input a second leaves CPU time for the restarts.
  const player = new Player((input) => input % 5 === 0 && room.send("input", input));
  room.onMessage("answer", (answer) => player.hear(answer));
  room.onLeave((code, reason) => {
    if (!player.endedBy) site.note(`the player of ${room.roomId} has left with ${code}: ${reason}\n`);
    player.end(code);
  });
  return { room, player };
}

async function expectPlay(matches, endedMax = 0) {
  const since = performance.now();
  const isDecided = ({ player }) => player.endedBy || player.hasPlayedSince(since);
  await expect("the matches play", () => matches.every(isDecided), STEP_LIMIT_MS);
  const ended = matches.filter(({ player }) => player.endedBy);
  assert.ok(ended.length <= endedMax, `${ended.length} innocent matches have ended`);
}

/** Waits until a player's join and messages are saved, and have reached the store if there is one. */
async function expectSave(room) {
  let answer;
  room.onMessage("saved", (message) => (answer = message));
  room.send("save");
  await expect("the room is saved", () => answer, STEP_LIMIT_MS);
  assert.ifError(answer.failure);
}

async function checkReplay(site, roomId) {
  assert.ok((await site.command(["status", ...CLUSTER])).text.includes(`set aside ${roomId}: a room 'game'`));
  const replay = ["rehearse", `--room=${roomId}`, GAME];
  const faulty = await site.command(replay);
  assert.match(faulty.text, /has ended its process too[^]*at (Object\.)?strike /);
  assert.equal(faulty.code, 1);
  const backup = site.file("backup");
  await site.command(["backup", ...CLUSTER, backup]);
  const fixed = await site.command([...replay, "--backup", backup, "--seconds", "2"], { IS_FIXED: "1" });
  assert.equal(fixed.code, 0, fixed.text);
}

/** A second player joins a room, and then loses its connection for good. */
async function joinAndVanish(client, roomId) {
  const room = await client.joinById(roomId);
  room.reconnection.maxRetries = 0;
  await expectSave(room);
  room.connection.close(MAY_RECONNECT);
}

async function playBug(
  { bug, source, lostMax, endedMax = 0, isReplayed, options, delaysMs },
  site,
  [{ room, player }, ...others],
  client,
) {
  // The faulty match is the first whose player is back.
  if (delaysMs) Object.assign(room.reconnection, { maxDelay: 200, maxRetries: Infinity });
  if (source === "restore") site.machines[0].child.kill("SIGKILL");
  else room.send(source, bug);
  if (source === "leave") await expectSave(room).then(() => joinAndVanish(client, room.roomId));
  // Like a client that repeats its unanswered inputs.
  if (source === "message") room.onReconnect(() => setImmediate(() => room.send(source, bug)));
  // The room with the largest allocations is the likeliest to meet the limit.
  if (source === "leak") others[0].room.send("garbage");
  if (options?.exitOnHang === false) {
    await expect("the room is set aside", () => site.log.includes("is set aside"), STEP_LIMIT_MS);
    assert.equal(site.ends, 0);
    // The players of a process that stays hung return only once something closes their connections.
    site.machines.find(({ child }) => site.log.includes(`${child.pid}) [QUORATE_ROOM_FAULT]`)).child.kill("SIGKILL");
  }
  await expect("the faulty match ends", () => player.endedBy || site.ends > lostMax, SEARCH_LIMIT_MS);
  assert.ok(site.ends <= lostMax, `more than ${lostMax} processes are lost`);
  await expectPlay(others, endedMax);
  assert.equal(player.endedBy, WITH_ERROR);
  const setAside = [...site.log.matchAll(/the room (\S+) \('game'\) is set aside/g)].map(([, roomId]) => roomId);
  const ended = others.filter((other) => other.player.endedBy).map((other) => other.room.roomId);
  assert.deepEqual(setAside.sort(), [room.roomId, ...ended].sort());
  if (bug === "loop") assert.match(site.log, /has not returned for \d+ s\n +at strike /);
  if (isReplayed) await checkReplay(site, room.roomId);
}

/** One room's code runs most of the time. Kills come as soon as all matches answer, or a little later. */
async function playKills({ kills }, site, matches) {
  matches[0].room.send("busy");
  await expectSave(matches[0].room);
  for (let done = 0; done < kills; done++) {
    site.machines[done % site.machines.length].child.kill("SIGKILL");
    await expect("the process is replaced", () => site.ends > done && site.isListening, STEP_LIMIT_MS);
    await expectPlay(matches);
    if (done >= kills / 2) await sleep(Math.random() * 2000);
  }
  assert.doesNotMatch(site.log, /is set aside|is given up/);
}

async function play(row) {
  const site = new Site(row, await freeUdpPort());
  const matches = [];
  let failure;
  try {
    await expect("the processes listen", () => site.isListening, STEP_LIMIT_MS);
    const client = new Client(await site.balancer.listen());
    const rooms = await createRooms(client, row);
    // The client does not reconnect in its first seconds.
    await sleep(rooms[0].reconnection.minUptime + 100);
    matches.push(...rooms.map((room) => playIn(room, site)));
    await expectPlay(matches);
    site.note("all matches play\n");
    await (row.kills ? playKills : playBug)(row, site, matches, client);
  } catch (error) {
    failure = error;
    site.note(`${error.stack}\n`);
  }
  const playing = matches.map(({ player }) => player).filter(({ endedBy }) => !endedBy);
  const pause = (Math.max(0, ...playing.map(({ waitMs }) => waitMs)) / 1000).toFixed(1);
  const verdict = failure ? `**FAILED**: ${failure.message.split("\n")[0]}` : "passed";
  console.log(`| ${[row.name, playing.length, site.ends, pause, verdict].join(" | ")} |`);
  for (const { room, player } of matches) {
    player.end("the end of the row");
    fragile(room);
  }
  await site.close();
  return !failure;
}

const { values: flags } = parseArgs({
  options: { only: { type: "string", default: "" }, jobs: { type: "string", default: "1" }, list: { type: "boolean" } },
});
const queue = ROWS.filter(({ name }) => new RegExp(flags.only).test(name));
assert.ok(queue.length > 0, "no row has such a name; --list names them");
assert.ok(Number(flags.jobs) >= 1, "--jobs is a number from 1");
if (flags.list) {
  for (const { name } of queue) console.log(name);
  process.exit(0);
}

exitOnSignals();
mkdirSync(process.env.FAULTY_ROOMS_LOGS, { recursive: true });
console.log("| row | matches left | processes lost | longest pause, s | verdict |\n|---|---:|---:|---:|---|");
const counts = { passed: 0, failed: 0 };
const work = async () => {
  while (queue.length > 0) counts[(await play(queue.shift())) ? "passed" : "failed"]++;
};
await Promise.all(Array.from({ length: Number(flags.jobs) }, work));
console.log(`\nThe logs are in ${process.env.FAULTY_ROOMS_LOGS}\n${counts.passed} passed, ${counts.failed} failed`);
process.exit(counts.failed > 0 ? 1 : 0);
