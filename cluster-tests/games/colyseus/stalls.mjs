// Tests rooms whose process is blocked or stopped, or has no majority: `node stalls.mjs [part of a name]`.
// Invariant: rooms are saved only when a player joins, so a room that goes on from its save has lost every move.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { finish, until, within } from "../../rig/steps.mjs";
import { FORWARDING, end, isListed, play as playCase } from "./moving-fleet.mjs";
import { Client, echo } from "./players.mjs";

/** Without a life sign, a stopped process cannot be told from one that is cut off. */
const NO_SIGN = { hangTimeoutMs: 0 };
const SHORT_DRAIN = { attach: { drainSeconds: 3 }, reconnectSeconds: 30 };
/** Longer than a seat is kept in these tests, unless the room moves. */
const LONG_MS = 12_000;

const play = (name, count, place, check) => playCase(name, count, { reconnectSeconds: 2, ...place }, check);

/** Creates a room in `owner`, with one player behind each of `entrances`. Each makes a move that no save has. */
async function enter(fleet, owner, entrances, type = "game") {
  const { roomId } = await owner.ask("create", type);
  const players = [];
  for (const entrance of entrances) {
    for (const side of fleet.sides) side.isDown = side !== entrance;
    players.push(await fleet.enter(await fleet.balancer.listen(), "joinById", roomId, { name: "first" }));
  }
  for (const side of fleet.sides) side.isDown = false;
  if (type === "game") await Promise.all(players.map((player) => player.hears()));
  return players;
}

const mature = (players) => Promise.all(players.map((player) => player.mature()));
const isHalted = async (side) => (await side.ask("status")).node.state === "halted";

function stop(...sides) {
  for (const side of sides) Object.assign(side, { isDown: true }).kill("SIGSTOP");
  return () => sides.forEach((side) => Object.assign(side, { isDown: false }).kill("SIGCONT"));
}

function block(fleet, ...sides) {
  for (const side of sides) side.ask("hangUntil", `${fleet.folder}/alarm`).catch(() => {});
  return () => writeFileSync(`${fleet.folder}/alarm`, "");
}

/** Checks that the players are in `owner`'s room, with their moves, and that none has left. */
async function playOn(fleet, owner, players) {
  for (const player of players) {
    const { pid, state } = await player.ask("truth");
    assert.deepEqual([pid, state.players[player.room.sessionId].moves, player.lost], [owner.pid, 1, 0]);
  }
  assert.deepEqual(await fleet.sides[0].ask("hash", "left"), {});
}

await play("an owner that was stopped goes on from memory, with all its players", 3, {}, async (fleet, a, b) => {
  // The last player has only just joined, and would not reconnect yet.
  const players = await enter(fleet, a, [a, b]);
  await mature(players);
  players.push(...(await enter(fleet, a, [b])));
  const resume = stop(a);
  await until(async () => !(await isListed(b, a)));
  await sleep(LONG_MS);
  resume();
  await playOn(fleet, a, players);
  assert.ok(fleet.checkSaves() > 0);
});

await play(
  "the rooms of a stopped owner move at once when it is killed",
  3,
  { reconnectSeconds: 30 },
  async (fleet, a, b) => {
    const [player] = await enter(fleet, a, [b]);
    await player.mature();
    stop(a);
    await until(async () => !(await isListed(b, a)));
    a.kill();
    assert.notEqual((await within(20_000, player.ask("truth"))).pid, a.pid);
  },
);

await play("rooms stay where they are when all processes hang", 2, { hangTimeoutMs: 2_000 }, async (fleet, a, b) => {
  const [ofA, ofB] = [await enter(fleet, a, [a, b]), await enter(fleet, b, [a, b])];
  await mature(ofB);
  const wake = block(fleet, a, b);
  await until(() => [a, b].every((side) => side.output.includes("the program hangs")));
  wake();
  await playOn(fleet, a, ofA);
  await playOn(fleet, b, ofB);
});

await play(
  "a room that cannot be saved outlives its owner's hang",
  2,
  { hangTimeoutMs: 2_000, file: "rooms/cards.mjs" },
  async (fleet, a, b) => {
    const { roomId } = await a.ask("create", "stuck");
    const room = await new Client(a.address).joinById(roomId);
    const wake = block(fleet, a);
    await until(() => b.output.includes(`${roomId} is given up`));
    wake();
    const answer = new Promise((resolve) => room.onMessage("turned", resolve));
    await until(() => a.ask("saved", roomId));
    await (await new Client(b.address).joinById(roomId)).leave();
    room.send("turn");
    assert.equal((await answer).pid, a.pid);
    await room.leave();
  },
);

for (const [how, place] of Object.entries({ passed: {}, forwarded: FORWARDING })) {
  await play(`a ${how} player stays connected while its entrance is stopped`, 3, place, async (fleet, a, b) => {
    const players = await enter(fleet, a, [a, b]);
    await mature(players);
    const resume = stop(b);
    await until(async () => !(await isListed(a, b)));
    await sleep(LONG_MS);
    resume();
    await playOn(fleet, a, players);
    assert.deepEqual(players[1].pauses, []);
  });

  await play(`a ${how} player stays in a plain room of a stopped process`, 3, place, async (fleet, a, b) => {
    const [player] = await enter(fleet, a, [b], "plain");
    await player.mature();
    const resume = stop(a);
    await until(async () => !(await isListed(b, a)));
    await sleep(LONG_MS);
    resume();
    assert.equal((await player.ask()).pid, a.pid);
    assert.ok(!player.isReturning && player.pauses.length === 0, "the player has reconnected");
  });
}

await play("friends wait for the room of a stopped process, and others do not", 3, {}, async (fleet, a, b) => {
  const { roomId } = await a.ask("create", "party", { code: "abc" });
  const rooms = [await a.client.joinById(roomId)];
  const resume = stop(a);
  await until(async () => !(await isListed(b, a)));
  rooms.push(await b.client.joinOrCreate("party", { code: "xyz" }));
  await assert.rejects(b.client.joinById(roomId), /does not answer/);
  const friends = [b.client.joinById(roomId), b.client.joinOrCreate("party", { code: "abc" })];
  rooms.push(await b.client.joinOrCreate("party", { code: "xyz" }));
  resume();
  rooms.push(...(await Promise.all(friends)));
  assert.deepEqual(
    rooms.map((room) => room.roomId === roomId),
    [true, false, false, true, true],
  );
  await Promise.all(rooms.map((room) => room.leave()));
});

await play("a room that cannot move is found after a short stop, with its new player", 3, {}, async (fleet, a, b) => {
  const [player] = await enter(fleet, a, [b], "plain");
  const resume = stop(a);
  await until(async () => !(await isListed(b, a)));
  const friend = b.client.joinById(player.room.roomId);
  await sleep(500);
  resume();
  assert.equal((await friend).roomId, player.room.roomId);
  assert.ok(player.isBack);
  await echo(player.room, "back");
});

await play(
  "friends find their room as soon as its only process listens again",
  1,
  { reconnectSeconds: 30 },
  async (fleet, a) => {
    const { roomId } = await a.ask("create", "party", { code: "abc" });
    const first = await a.client.joinById(roomId);
    await until(async () => (await a.ask("saves", roomId)) >= 2);
    await a.kill();
    const { client } = await fleet.add();
    const friends = await Promise.all([client.joinById(roomId), client.joinOrCreate("party", { code: "abc" })]);
    assert.deepEqual(
      friends.map((room) => room.roomId),
      [roomId, roomId],
    );
    first.reconnection.enabled = false;
  },
);

await play("a join in flight survives the end of a stopped owner's session", 3, {}, async (fleet, a, b) => {
  const [player] = await enter(fleet, a, [a]);
  const resume = stop(a);
  // The join begins while the room is still listed, but late enough that Colyseus' own timeout is not the first.
  await sleep(1_000);
  const friend = b.client.joinById(player.room.roomId, { name: "friend" });
  await until(async () => !(await isListed(b, a)));
  await sleep(1_000);
  resume();
  assert.equal((await friend).roomId, player.room.roomId);
});

// A room that holds its output pauses instead.
const UNHELD = { holdOutput: false };
await play("players notice nothing while the other voters are stopped", 3, UNHELD, async (fleet, a, b, c) => {
  const [player] = await enter(fleet, a, [a]);
  await player.mature();
  const resume = stop(b, c);
  await until(() => isHalted(a));
  const friend = a.client.joinById(player.room.roomId, { name: "friend" });
  for (const last = performance.now() + LONG_MS; performance.now() < last; await sleep(100)) await player.ask("ping");
  resume();
  await playOn(fleet, a, [player]);
  assert.deepEqual([player.pauses, (await friend).roomId], [[], player.room.roomId]);
});

await play("an outage pauses a match, and the game's hooks see nothing", 3, NO_SIGN, async (fleet, a, b, c) => {
  const [player] = await enter(fleet, a, [a]);
  // Without the holds, these attempts would be used up in less than two seconds.
  Object.assign(player.room.reconnection, { maxRetries: 4, maxDelay: 200 });
  await player.mature();
  const resume = stop(b, c);
  await until(() => !player.isBack);
  await sleep(LONG_MS);
  resume();
  await playOn(fleet, a, [player]);
  assert.equal((await player.ask("truth")).drops, 0);
});

await play("a seat does not expire during an outage", 3, NO_SIGN, async (fleet, a, b, c) => {
  const players = await enter(fleet, a, [a, b]);
  await mature(players);
  const resume = stop(b, c);
  fleet.markDown(b);
  await until(() => isHalted(a));
  await sleep(LONG_MS);
  resume();
  await playOn(fleet, a, players);
});

await play("SIGTERM during an outage leaves the match to the others", 3, SHORT_DRAIN, async (fleet, a, b, c) => {
  const [player] = await enter(fleet, a, [a]);
  await Promise.all([player.ask("save"), player.mature()]);
  const resume = stop(b, c);
  await end(a);
  resume();
  await player.comesBack();
  await playOn(fleet, fleet.byPid((await player.ask("truth")).pid), [player]);
});

await play("SIGTERM loses no match to a successor that blocks meanwhile", 2, SHORT_DRAIN, async (fleet, a, b) => {
  const [player] = await enter(fleet, a, [a]);
  await player.mature();
  const wake = block(fleet, b);
  await end(a);
  wake();
  await player.comesBack();
  await playOn(fleet, b, [player]);
});

finish();
