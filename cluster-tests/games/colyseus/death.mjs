// Game processes die, stall and are replaced, with players connected: `node death.mjs embedded|redis|port`.
// With `port`, they use RedisPresence at the nodes of `cluster-tests with`, which bind its two keys to their connections.
// Invariant: what the published RedisPresence and RedisDriver cannot do is not asked of them.
import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";
import { finish, step, until, within } from "../../rig/steps.mjs";
import { quiet, talk, Visitors } from "./players.mjs";
import { embedded, givenPorts, redisServer, startAll, startGame } from "./processes.mjs";

const COUNT = 4;
const STALL_MS = 10_000;
const kind = process.argv[2];
const ms = (since) => Math.round(performance.now() - since);
const isNew = process.env.QUORATE_TEST_COLYSEUS !== "0.16" && process.env.QUORATE_TEST_COLYSEUS !== "0.17";

/** Rooms with a talking player in each, two at least on every process. New rooms go where there are fewer. */
async function fill(sides, mode) {
  const talkers = [];
  await until(async () => {
    const maker = sides[talkers.length % sides.length];
    talkers.push(talk(await maker.client.create("game", { mode: `${mode}-${talkers.length}` })));
    const listed = await sides[0].ask("query", { name: "game" });
    return sides.every((side) => listed.filter((room) => room.processId === side.processId).length >= 2);
  });
  return talkers;
}

const roomsOf = async (at, side) => (await at.ask("query", {})).filter((room) => room.processId === side.processId);

/** Checks that a join of a room is refused. */
const refused = (side, roomId) => within(15_000, assert.rejects(side.client.joinById(roomId)));

async function kill(backend, sides, round) {
  const name = `${backend.name}, kill ${round}`;
  const victim = sides[(round - 1) % sides.length];
  const living = sides.filter((side) => side !== victim);
  let talkers, doomed, visitors;
  await step(`${name}: rooms with players on all processes`, async () => {
    talkers = await fill(sides, `kill${round}`);
    doomed = (await roomsOf(living[0], victim)).map((room) => room.roomId);
    assert.ok(doomed.length >= 2);
    await until(async () => (await living[0].ask("presence", "hget", "roomcount", victim.processId)) !== null);
    // A visitor could touch a dead room, and Colyseus would then clean up what the bound keys must.
    visitors = new Visitors(() => living).begin(kind === "port" ? 0 : 4);
    await visitors.makeVisits(20);
    return `${talkers.length} players who stay`;
  }, 40_000);
  const others = talkers.filter((talker) => !doomed.includes(talker.room.roomId));
  for (const talker of others) talker.reset();
  victim.kill();
  // Who joins such a room makes Colyseus look whether the process lives. In every other round nobody does at first.
  if (round % 2 === 1 && kind !== "port") {
    await step(`${name}: joins to its rooms and calls of them are refused`, () =>
      Promise.all([refused(living[0], doomed[0]), assert.rejects(living[1].ask("call", doomed[1], "addScore", 0))]),
    );
  }
  const isGone = async () => {
    for (const side of living) {
      if ((await roomsOf(side, victim)).length > 0) return false;
      if ((await side.ask("presence", "hget", "roomcount", victim.processId)) !== null) return false;
    }
    return true;
  };
  // On Redis, nobody takes them off.
  if (kind !== "redis") await step(`${name}: its rooms and its count leave every listing`, () => until(isGone), 15_000);
  await step(`${name}: a join to one of its rooms later is refused`, () => refused(living[1], doomed[1]));
  await step(`${name}: new rooms are made`, async () => {
    const begin = performance.now();
    const rooms = await Promise.all(living.map((side) => side.client.create("game", { mode: `after-kill${round}` })));
    if (kind === "port") assert.ok(ms(begin) < 1000, "a creation has waited for the dead process");
    await Promise.all(rooms.map((room) => quiet(room).leave()));
  });
  await step(`${name}: no other player was disturbed`, async () => {
    await visitors.makeVisits(20);
    await until(() => others.every((talker) => talker.left !== null || talker.count > 10));
    await visitors.end();
    assert.deepEqual(visitors.failed, []);
    for (const talker of others) assert.equal(talker.left, null, `a player of another process left with ${talker.left}`);
    const listed = (await living[0].ask("query", { name: "game" })).map((room) => room.roomId);
    for (const talker of others) assert.ok(listed.includes(talker.room.roomId), "a living room is not listed");
    const counts = await living[0].ask("hash", "roomcount");
    for (const side of living) assert.ok(side.processId in counts, "a living process is not counted");
    return `${visitors.visits} visits, ${visitors.again} tried again`;
  });
  await Promise.all(talkers.map((talker) => talker.end()));
  sides[sides.indexOf(victim)] = await startGame(backend.place(round));
}

async function stall(backend, sides) {
  const name = `${backend.name}, stall`;
  const victim = sides[1];
  const living = sides.filter((side) => side !== victim);
  let talkers, held;
  // A room whose player has just left is still listed for a moment, but will not come back.
  const playedRooms = async () => {
    const listed = (await roomsOf(living[0], victim)).map((room) => room.roomId);
    return talkers.map(({ room }) => room.roomId).filter((roomId) => listed.includes(roomId));
  };
  await step(`${name}: rooms with players on all processes, the fewest on one`, async () => {
    talkers = await fill(sides, "stall");
    held = await playedRooms();
    // The next room is then to be made on the process that stalls. Its number of rooms is told once a second.
    await until(async () => {
      const counts = await living[0].ask("presence", "hgetall", "roomcount");
      const rooms = (side) => Number(counts[side.processId]?.split(",")[0]);
      if (living.every((side) => rooms(side) > rooms(victim))) return true;
      const doomed = talkers.find((talker) => held.includes(talker.room.roomId));
      if (held.length > 1 && rooms(victim) >= held.length && doomed) {
        await doomed.end();
        talkers.splice(talkers.indexOf(doomed), 1);
        held = await playedRooms();
      }
      return false;
    });
  }, 40_000);
  const others = talkers.filter((talker) => !held.includes(talker.room.roomId));
  for (const talker of others) talker.reset();
  victim.kill("SIGSTOP");
  const stopped = performance.now();
  const made = [living[0].client.create("game", { mode: "once" })];
  await step(`${name}: a room asked of the stalled process is made elsewhere`, async () => {
    const [room] = await Promise.all(made);
    quiet(room);
  });
  await step(`${name}: its rooms are not listed while it stands still`, async () => {
    await until(async () => (await roomsOf(living[0], victim)).length === 0);
  });
  await pause(Math.max(0, STALL_MS - ms(stopped)));
  victim.kill("SIGCONT");
  await step(`${name}: its rooms come back, the same`, async () => {
    for (const side of sides) {
      await until(async () => {
        const rooms = (await roomsOf(side, victim)).map((room) => room.roomId);
        return held.every((roomId) => rooms.includes(roomId));
      });
    }
  });
  await step(`${name}: they are entered, and their players talk`, async () => {
    for (const roomId of held) await quiet(await living[0].client.joinById(roomId)).leave();
    for (const talker of talkers) {
      assert.equal(talker.left, null, `a player left with ${talker.left}`);
      talker.reset();
    }
    await until(() => talkers.every((talker) => talker.count > 3));
  });
  await step(`${name}: no room is there twice`, async () => {
    await pause(3_000);
    const listed = (await living[0].ask("query", {})).filter((room) => room.metadata?.mode === "once");
    if (isNew) assert.equal(listed.length, 1, `${listed.length} rooms for one request`);
    for (const { roomId } of await living[0].ask("query", { name: "game" })) {
      const owners = [];
      for (const side of sides) if (await side.ask("owns", roomId)) owners.push(side.processId);
      assert.equal(owners.length, 1, `room ${roomId} runs in ${owners.length} processes`);
    }
    return `${listed.length} for one request`;
  });
  await Promise.all(talkers.map((talker) => talker.end()));
}

async function rolling(backend, sides) {
  const name = `${backend.name}, rolling restart`;
  const alive = [...sides];
  const visitors = new Visitors(() => alive).begin(6);
  const codes = [];
  await step(`${name}: players come and go`, () => visitors.makeVisits(30));
  for (const [index, side] of sides.entries()) {
    await step(`${name}: process ${index + 1} leaves, another takes its place`, async () => {
      const talkers = await Promise.all([1, 2].map(async (n) => talk(await side.client.create("game", { mode: `roll-${index}-${n}` }))));
      alive.splice(alive.indexOf(side), 1);
      codes.push(await within(15_000, side.kill("SIGTERM")));
      alive.push((sides[index] = await startGame(backend.place(index))));
      await Promise.all(talkers.map((talker) => talker.end()));
    });
  }
  await step(`${name}: every process ended with 0, and no join failed`, async () => {
    await visitors.makeVisits(30);
    await visitors.end();
    assert.deepEqual(codes, sides.map(() => 0));
    assert.deepEqual(visitors.failed, []);
    return `${visitors.visits} visits, ${visitors.again} tried again`;
  });
  await step(`${name}: only those who live are listed and counted`, async () => {
    const ids = sides.map((side) => side.processId);
    for (const side of sides) {
      const listed = await side.ask("query", {});
      assert.deepEqual(listed.filter((room) => !ids.includes(room.processId)), []);
    }
    const counted = Object.keys(await sides[0].ask("presence", "hgetall", "roomcount"));
    assert.deepEqual(counted.sort(), ids.sort());
  });
}

const backend = await { embedded, redis: redisServer, port: givenPorts }[kind]();
const sides = await startAll(COUNT, backend);
for (let round = 1; round <= (kind === "redis" ? 2 : COUNT); round++) await kill(backend, sides, round);
// The published RedisDriver makes the same room twice here, and takes seconds for most of this.
if (kind === "embedded") await stall(backend, sides);
if (kind !== "port") await rolling(backend, sides);
await Promise.all(sides.map((side) => side.stop()));
finish();
