// Rooms that wait are not saved, yet a crash loses no change and sets no timer back: `node waiting.mjs [ROUNDS [SEED]]`.
// In each round, each room has one thing changed by a random route, and then its process is killed.
// Invariant: no room gets two changes in a round, because the save for one would also cover the other.
import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { finish, step, until } from "../../rig/steps.mjs";
import { Fleet } from "./moving-fleet.mjs";
import { Client, MIN_UPTIME_MS, fragile } from "./players.mjs";

const SAVE_EVERY_MS = 200;
/** A restored clock may lack what has passed since the last tick before the save. */
const TICK_MAX_MS = 150;
const ALARM_MS = 4_000;
const rounds = Number(process.argv[2] ?? 2);
const seed = Number(process.argv[3] ?? randomInt(2 ** 31));
let state = seed;
const pick = (list) => list[((state = (Math.imul(state, 1103515245) + 12345) >>> 0) >>> 8) % list.length];

const fleet = await new Fleet({ file: "rooms/waiting.mjs", saveEveryMs: SAVE_EVERY_MS }).start(3);
const choices = await fleet.sides[0].ask("choices");

async function ownerOf({ roomId }) {
  for (const side of fleet.sides) if (await side.ask("owns", roomId).catch(() => false)) return side;
}

/**
 * Waits for a round of saves that has begun after this call, and for the heartbeat after it. Returns whether no room was
 * saved meanwhile.
 */
async function passRounds(side) {
  const before = await side.ask("saves");
  await until(async () => (await side.ask("saves")).heartbeats >= before.heartbeats + 3);
  return (await side.ask("saves")).rooms === before.rooms;
}

async function open(side, type, place) {
  const room = { roomId: (await side.ask("create", type)).roomId, place };
  room.player = await new Client(fleet.address).joinById(room.roomId);
  return room;
}

async function playRound() {
  const side = pick(fleet.sides);
  const rooms = [];
  for (const type of ["table", "hooked"]) for (const place of choices[type]) rooms.push(await open(side, type, place));
  const untouched = await open(side, "table");
  await until(() => passRounds(side));
  await sleep(MIN_UPTIME_MS);
  assert.ok(await passRounds(side), "a waiting room is saved");

  for (const room of rooms) {
    const { roomId, place } = room;
    const [first, change] = [await side.ask("read", roomId, place), [place, 1 + (state % 1000)]];
    room.route = pick([...choices.routes, "message"]);
    if (room.route === "message") room.player.send("change", change);
    else await side.ask("change", room.route, roomId, change, untouched.roomId);
    await until(async () => (room.expected = await side.ask("read", roomId, place)) !== first);
  }
  const all = [...rooms, untouched];
  for (const room of all) room.times = await side.ask("times", room.roomId);
  await passRounds(side);
  await side.kill();

  for (const room of all) {
    const { roomId, place, route } = room;
    const owner = await until(() => ownerOf(room));
    if (place) assert.equal(await owner.ask("read", roomId, place), room.expected, `${place}, changed by ${route}`);
    const [clockMs, timerMs] = await owner.ask("times", roomId);
    assert.ok(clockMs >= room.times[0] - TICK_MAX_MS, `a clock went back from ${room.times[0]} to ${clockMs}`);
    assert.ok(timerMs >= room.times[1] - TICK_MAX_MS, `a timer went back from ${room.times[1]} to ${timerMs}`);
    assert.ok(timerMs <= clockMs, `a timer is at ${timerMs}, ahead of its clock at ${clockMs}`);
  }
  for (const { player } of all) fragile(player);
  await fleet.grow();
  // Each crash of a room without `holdOutput` gets that one warning.
  assert.doesNotMatch(fleet.output, /(?<!MESSAGES_NOT_UNDONE\] )QuorateWarning/);
  return `${rooms.length} changes`;
}

for (let round = 1; round <= rounds; round++)
  await step(`round ${round} of seed ${seed}: no change is lost, and no timer is set back`, playRound, 120_000);

await step(
  "a timer of Node.js keeps its place on the room's clock",
  async () => {
    const [side] = fleet.sides;
    const room = await side.ask("create", "alarm", { ms: ALARM_MS });
    await until(async () => (await side.ask("times", room.roomId))[0] > ALARM_MS / 2);
    await side.kill();
    const owner = await until(() => ownerOf(room));
    const rangAfterMs = await until(async () => (await owner.ask("times", room.roomId))[2]);
    assert.ok(Math.abs(rangAfterMs - ALARM_MS) < ALARM_MS / 4, `it rang at ${rangAfterMs} ms`);
  },
  60_000,
);
await fleet.close();
finish();
