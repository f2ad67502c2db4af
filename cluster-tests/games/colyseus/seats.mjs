// Who gets which seat in a healthy fleet with two light nodes, and in which order calls arrive: `node seats.mjs`.
import assert from "node:assert/strict";
import { range } from "../../rig/figures.mjs";
import { finish, step, until } from "../../rig/steps.mjs";
import { fragile, heard, quiet } from "./players.mjs";
import { embedded, startGame } from "./processes.mjs";
import { closeAndAsk, crowd, enter, leave, newCode } from "./seats-players.mjs";

const place = { ...embedded().place(), file: "rooms/seats.mjs" };
const launch = (copy) => startGame(place, { env: { QUORATE_COPY: copy } });
const games = [await launch(), ...(await Promise.all([launch(), launch()]))];
games.push(...(await Promise.all([launch("never"), launch("never")])));
const [replica, , other, light, otherLight] = games;

const askAll = (...call) => Promise.all(games.map((game) => game.ask(...call)));
const areLinked = async () =>
  (
    await askAll(
      "hasLinks",
      games.map((game) => game.processId),
    )
  ).every(Boolean);
/** Lets each process learn where the room is, as a game does before it calls one. */
async function roomAt(game, options = {}) {
  const { roomId } = await game.ask("create", "table", options);
  await askAll("matchMaker", "query", { roomId });
  return roomId;
}

/** A step after which no room may have noted a fault. */
const check = (name, play) =>
  step(
    name,
    async () => {
      await until(areLinked);
      const note = await play();
      assert.deepEqual((await askAll("faults")).flat(), []);
      return note;
    },
    60_000,
  );

await check("a query sees the seat that has just filled a room", async () => {
  // Nothing has read counts so far, so the processes keep them out of the log after a few joins.
  leave((await crowd(games, 40)).players);
  const code = newCode();
  const { roomId } = await light.ask("create", "table", { code, seats: 1 });
  const [{ clients, locked }] = await replica.ask("joinAndQuery", { code }, { roomId });
  assert.deepEqual({ clients, locked }, { clients: 1, locked: true });
});

await check("a crowd fills as few rooms as it can, and each player is authorized once", async () => {
  for (const [count, seats, name] of [
    [24, 4],
    [7, 2],
    [61, 3],
    [30, 100],
    [22, 4, "fullest"],
  ]) {
    const { players, rooms, errors } = await crowd(games, count, { seats }, { name });
    assert.deepEqual([errors, rooms.length], [[], Math.ceil(count / seats)], `${count} players for ${seats} seats`);
    const authorized = Object.assign({}, ...(await askAll("authorized")));
    for (const { player } of players) assert.equal(authorized[player], 1);
    for (const room of rooms) {
      const creator = await replica.ask("matchMaker", "remoteRoomCall", room[0].roomId, "creator");
      assert.ok(
        room.some(({ player }) => player === creator),
        "a room was filled without the player who has created it",
      );
    }
    leave(players);
  }
});

await check("the server's own joins fill as few rooms", async () => {
  const code = newCode();
  const join = (at) =>
    games[at % games.length].ask("matchMaker", "joinOrCreate", "table", { code, player: `bot${at}` }, {});
  const seats = await Promise.all(range(20).map(join));
  assert.equal(new Set(seats.map((seat) => (seat.room ?? seat).roomId)).size, 5);
});

await check("nobody enters a room that was just locked or made private", async () => {
  for (const closer of games) for (const how of ["lock", "private"]) leave(await closeAndAsk(games, closer, how));
});

await check("a listing that another process has changed keeps players out too", async () => {
  const code = newCode();
  const { roomId } = await replica.ask("create", "table", { code, seats: 100 });
  for (let count = 0; count < 2; count++) assert.equal((await enter(light, { code })).roomId, roomId);
  await other.ask("driver", "remove", roomId);
  await until(async () => (await enter(light, { code, seats: 100 })).roomId !== roomId);
});

await check("a full room that the game has unlocked holds up no player", async () => {
  const code = newCode();
  const { roomId } = await enter(other, { code, seats: 1 });
  await other.ask("call", roomId, "unlock");
  for (const game of games) assert.notEqual((await enter(game, { code, seats: 1 })).roomId, roomId);
});

await check("`join` finds a room that was just created, and creates none", async () => {
  for (const game of games) {
    const code = newCode();
    await assert.rejects(enter(game, { code }, { method: "join" }), /no rooms found/);
    const { roomId } = await other.ask("create", "table", { code });
    assert.equal((await enter(game, { code }, { method: "join" })).roomId, roomId);
  }
});

await check("each player gets a room that `onCreate` makes private", async () => {
  const { rooms, errors } = await crowd(games, 15, { isPrivate: true });
  assert.deepEqual([errors, rooms.length], [[], 15]);
});

await check("each player hears of an `onCreate` that fails, and others still get a room", async () => {
  const { errors } = await crowd(games, 15, { fails: true });
  assert.deepEqual(errors, Array(15).fill("no table for this player"));
  const code = newCode();
  const failed = assert.rejects(enter(light, { code, fails: true, delayMs: 200 }), /no table/);
  await until(async () => Object.keys(await replica.ask("presence", "hgetall", "ch:table")).includes(`code:${code}`));
  await Promise.all([enter(light, { code }), enter(replica, { code }), failed]);
});

await check("a slow `onCreate` holds up no other filter, and its players meet", async () => {
  const slow = crowd(games, 4, { delayMs: 400 });
  await enter(light, { code: newCode() });
  assert.deepEqual((await slow).rooms.length, 1);
});

await check("a crowd does not wait for slow rooms one after the other", async () => {
  const code = newCode();
  const answers = range(40).map((at) =>
    light.ask("matchMaker", "joinOrCreate", "table", { code, seats: 1, delayMs: 600, at }, {}),
  );
  await Promise.all(answers);
  const peaks = await askAll("mostCreations");
  // As in Colyseus, the first three creations take turns.
  assert.ok(peaks.reduce((sum, count) => sum + count) >= 37, `only ${peaks} rooms were created at once`);
});

await check("the player of `create` gets a seat before those who search", async () => {
  for (const [at, host] of games.entries()) {
    const options = { code: newCode(), seats: 1, delayMs: 100 };
    const created = enter(host, options, { method: "create" });
    const others = range(3).map((step) => enter(games[(at + step + 1) % games.length], { ...options, delayMs: 200 }));
    leave(await Promise.all([created, ...others]));
  }
});

await check("a filter meets a value in the form in which it is stored", async () => {
  const { rooms, errors } = await crowd(games, 10, { seats: 100, hasOddCode: true });
  assert.deepEqual([errors, rooms.length], [[], 1]);
});

await check("a lobby drops a room that tells it of its last leave", async () => {
  const lobby = fragile(quiet(await replica.client.joinOrCreate("lobby")));
  const shown = heard(lobby, "+");
  const player = await enter(other, { code: newCode(), tellsLobby: true });
  await shown;
  const removed = heard(lobby, "-");
  await player.leave();
  assert.equal(await removed, player.roomId);
});

await check("a lobby sees each change of a listing", async () => {
  const lobby = fragile(quiet(await light.client.joinOrCreate("lobby")));
  const code = newCode();
  const shown = new Map();
  lobby.onMessage("+", ([roomId, row]) => shown.set(roomId, row));
  const first = await enter(replica, { code, seats: 2 }, { name: "shown" });
  const isShown = (clients) => until(() => shown.get(first.roomId)?.clients === clients);
  await isShown(1);
  const second = await enter(other, { code }, { name: "shown" });
  await isShown(2);
  await second.leave();
  await isShown(1);
  const [stored] = await replica.ask("matchMaker", "query", { roomId: first.roomId });
  for (const name of ["name", "processId", "maxClients", "metadata"])
    assert.deepEqual(shown.get(first.roomId)[name] ?? null, stored[name] ?? null);
  const removed = heard(lobby, "-");
  await replica.ask("call", first.roomId, "disconnect");
  assert.equal(await removed, first.roomId);
});

await check("joins and their creations publish nothing, and a call to a room only itself", async () => {
  const roomId = await roomAt(otherLight);
  const watcher = await launch();
  await watcher.ask("listenToAll");
  await until(async () => (await askAll("hasLinks", [watcher.processId])).every(Boolean));
  leave((await crowd(games, 10)).players);
  for (const game of games) assert.equal(await game.ask("call", roomId, "echo", 3), "xxx");
  await watcher.ask("burst", roomId, [["publish", "end"]]);
  const topics = [];
  await until(async () => topics.push(...(await watcher.ask("events"))) && topics.includes("news"));
  const calls = games.filter((game) => game !== otherLight).map(() => `$${roomId}`);
  assert.deepEqual(topics, [...calls, "news"]);
  await watcher.stop();
});

await check("an answer of any size arrives", async () => {
  const roomId = await roomAt(otherLight);
  for (const length of [10, 30_000, 40_000, 300_000, 10])
    assert.equal((await light.ask("call", roomId, "echo", length)).length, length);
});

await check("a call runs once and is answered, although its process stops for longer than a link lasts", async () => {
  const roomId = await roomAt(other);
  await other.ask("events");
  const answer = replica.ask("call", roomId, "note", "once", 500);
  assert.deepEqual(await until(() => other.ask("events").then((events) => events.length > 0 && events)), ["once"]);
  other.kill("SIGSTOP");
  const hasEnded = async () => !(await areLinkedWith(replica, other));
  await until(hasEnded).finally(() => void other.kill("SIGCONT"));
  // The node fails the call if the stop has ended the session too.
  assert.match(await answer.catch((error) => error.message), /^once$|timed out/);
  await until(areLinked);
  assert.deepEqual(await other.ask("events"), []);
});

async function areLinkedWith(game, peer) {
  return game.ask("hasLinks", [peer.processId]);
}

await check("calls, writes and messages keep their order", async () => {
  const roomId = await roomAt(otherLight);
  await otherLight.ask("listen", "news");
  await otherLight.ask("events");
  let seed = 1;
  const random = (count) => (seed = (seed * 48271) % 2147483647) % count;
  for (const game of [light, replica]) {
    for (const kinds of [
      ["call"],
      ["call", "set", "read"],
      ["call", "call", "call", "publish"],
      ["call", "set", "read"],
    ]) {
      const steps = [
        ["call", "first"],
        ["set", "0"],
        ...range(60).map((at) => [kinds[random(kinds.length)], `${at + 1}`]),
      ];
      const results = await game.ask("burst", roomId, steps);
      let written = 0;
      for (const [at, [kind, value]] of steps.entries()) {
        if (kind === "set") written = Number(value);
        if (kind === "read") assert.ok(Number(results[at]) >= written, "a call has overtaken a write");
      }
      const expected = steps.filter(([kind]) => kind === "call" || kind === "publish").map(([, value]) => value);
      const events = [];
      await until(async () => events.push(...(await otherLight.ask("events"))) >= expected.length);
      assert.deepEqual(events, expected);
    }
  }
  await other.ask("listen", "news");
  for (const at of range(5)) assert.ok(await other.ask("hearsBeforeAnswer", roomId, `answer ${at}`));
});

await step("a call to a process that dies fails long before its timeout", async () => {
  const victim = await launch("never");
  const roomId = await roomAt(victim);
  await until(() => areLinkedWith(games[1], victim));
  const call = games[1].ask("call", roomId, "note", "begun", 60_000);
  await until(async () => (await victim.ask("events")).length > 0);
  victim.kill();
  // The call's own timeout is longer than this step may take.
  await assert.rejects(call, /timed out/);
});
finish();
