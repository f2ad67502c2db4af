// A game pays for the machinery of movable rooms only once it has such a room.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { IS_LIGHT, NO_TEST, until } from "./cluster.mjs";
import { COLYSEUS, play, startGame } from "./colyseus/games.mjs";

const OPTIONS = { skip: COLYSEUS.skip || IS_LIGHT };
const NOTHING = { modules: [], hasThread: false, hasHook: false, hasOwnTimers: false };

/** Returns a function that starts a server of one fleet. No server knows that a test has started it. */
function fleet(t) {
  const secret = randomBytes(32).toString("hex");
  const games = [];
  return async (env = { ONLY_PLAIN: "1" }) => {
    const quorate = { secret, seeds: games.map(({ address }) => address) };
    games.push(await startGame(t, { quorate }, { ...NO_TEST, ...env }));
    return games.at(-1);
  };
}

/** Returns what a server has installed for movable rooms. */
const installedIn = (game) =>
  game.run(async ({ require }) => {
    const isMachinery = /(acorn|graph.(analyze|serialize)|colyseus.(faults|rehearse|machinery|tasks.async-context))/;
    await null;
    return {
      modules: Object.keys(require.cache).filter((file) => isMachinery.test(file)),
      hasThread: process.report.getReport().workers.length > 0,
      // The code after an `await` has an id only while a hook is enabled.
      hasHook: require("node:async_hooks").executionAsyncId() !== 0,
      hasOwnTimers: !String(setTimeout).includes("new Timeout"),
    };
  });

/** Creates a room in `owner`, and connects to it through `entrance`. */
async function playThrough(t, entrance, owner, name) {
  const roomId = await owner.run(
    async ({ matchMaker }, type) => (await matchMaker.handleCreateRoom(type, {})).roomId,
    name,
  );
  return play(t, entrance, roomId, "joinById");
}

test("plain rooms are forwarded and rerouted without the machinery", OPTIONS, async (t) => {
  const start = fleet(t);
  const [owner, entrance] = [await start(), await start()];
  const room = await playThrough(t, entrance, owner, "plain");
  assert.deepEqual(await room.add(), { count: 1, pid: owner.child.pid });
  for (const game of [owner, entrance]) assert.deepEqual(await installedIn(game), NOTHING);

  room.connection.url = room.connection.url.replace(entrance.port, owner.port);
  room.reconnection.minUptime = 0;
  assert.equal(await entrance.kill("SIGTERM"), 0);
  assert.deepEqual(await room.add(), { count: 2, pid: owner.child.pid });
  assert.deepEqual(await installedIn(owner), NOTHING);
});

test("a room type that is defined while the server listens can move", OPTIONS, async (t) => {
  const start = fleet(t);
  const [owner, heir] = [await start(), await start()];
  await owner.run(({ defineCounter }) => defineCounter());
  await until("the owner has its monitor", async () => (await installedIn(owner)).hasThread);
  await until("the other process expects moves", async () => (await installedIn(heir)).hasOwnTimers);
  assert.equal((await installedIn(heir)).hasThread, false);

  await heir.run(({ defineCounter }) => defineCounter());
  await until("the heir has its monitor", async () => (await installedIn(heir)).hasThread);
  const room = await playThrough(t, heir, owner, "counter");
  assert.deepEqual(await room.add(), { count: 1, pid: owner.child.pid });
  assert.equal(await owner.kill("SIGTERM"), 0);
  assert.deepEqual(await room.add(), { count: 2, pid: heir.child.pid });
});

test("a join through a process without movable rooms waits for a crashed room's restore", OPTIONS, async (t) => {
  const start = fleet(t);
  const [entrance, owner, heir] = [await start(), await start({}), await start({})];
  const hasVoters = () => entrance.run(async ({ node }) => (await node.status()).voters.length === 3);
  await until("all three vote", hasVoters, 60_000);
  const room = await playThrough(t, entrance, owner, "counter");
  // The join begins as soon as the fleet has noticed the crash.
  await entrance.run(async ({ matchMaker, node, seen }, roomId) => {
    let notice;
    seen.push(new Promise((resolve) => (notice = resolve)).then(() => matchMaker.joinById(roomId)));
    await node.vacant("room:", notice, { delay: false });
  }, room.roomId);
  await owner.kill();
  const processId = await entrance.run(async ({ seen }) => (await seen[0]).processId);
  assert.equal(processId, await heir.run(({ matchMaker }) => matchMaker.processId));
});
