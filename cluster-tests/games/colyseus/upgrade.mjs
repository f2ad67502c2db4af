// Upgrades a fleet of the last release while players join, rolls it back, upgrades it again, and raises its feature level.
// Usage: node upgrade.mjs OLD_ADDON. No join may fail, and every query must see the true count of clients.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { finish, step, until, within } from "../../rig/steps.mjs";
import { fragile, quiet } from "./players.mjs";
import { embedded, startGame } from "./processes.mjs";

const PROCESSES = 4;
/** Until its last deploy, the fleet stays at the level of the last release. */
const config = "[cluster]\nfeature_level_max = 5";
const RELEASES = {
  old: { package: "quorate-0.8.0", env: { NAPI_RS_NATIVE_LIBRARY_PATH: process.argv[2] }, config },
  new: { config },
  unlimited: {},
};
const { cluster } = embedded().place();
const games = [];
let launched = 0;

// Starts a process with one room, which one player keeps open. The last slot has a light node.
async function launch(release, slot) {
  const { package: name, env, config } = RELEASES[release];
  const options = { env: { ...env, QUORATE_COPY: slot === PROCESSES - 1 ? "never" : undefined }, limitMs: 90_000 };
  const game = await startGame({ package: name, cluster: { ...cluster, config } }, options);
  game.mode = `room${launched++}`;
  game.roomId = (await game.ask("create", "game", { mode: game.mode })).roomId;
  fragile(quiet(await game.client.joinById(game.roomId)));
  return game;
}

function anyGame() {
  const running = games.filter(Boolean);
  return running[Math.floor(Math.random() * running.length)];
}

// A second player joins some room through some process, and stays while `inspect` runs.
async function visit(inspect) {
  const owner = anyGame();
  const player = fragile(quiet(await anyGame().client.joinOrCreate("game", { mode: owner.mode })));
  assert.equal(player.roomId, owner.roomId);
  const result = await inspect(owner);
  await player.leave();
  await until(async () => (await owner.ask("matchMaker", "remoteRoomCall", owner.roomId, "_listing")).clients === 1);
  return result;
}

async function expectTwoClients(owner) {
  const [listing] = await anyGame().ask("query", { mode: owner.mode });
  assert.equal(listing.clients, 2);
}

const level = async () => (await games[0].ask("status")).cluster.level;

// Replaces each process while players join at the others.
async function rollOut(release) {
  let joins = 0;
  for (const [slot, game] of games.entries()) {
    games[slot] = undefined;
    const replace = async () => {
      await game.stop();
      games[slot] = await launch(release, slot);
    };
    const play = async () => {
      for (let afterwards = 0; afterwards < 10; afterwards += games[slot] ? 1 : 0) {
        await within(20_000, visit(expectTwoClients));
        joins++;
      }
    };
    await Promise.all([replace(), play()]);
  }
  // Without the limit, a cluster that this release could have created raises its level at once.
  if (RELEASES[release].config) assert.equal(await level(), 5);
  return `${joins} joins`;
}

async function raiseLevel() {
  await games[0].ask("node", "command", "QUORATE.UPGRADE");
  assert.equal(await level(), 6);
  // Owners defer their counts only after a while without a reader, so no query is made until one has.
  const isDeferred = async (owner) => {
    if ((await anyGame().ask("loggedClients", owner.roomId)) === 2) return false;
    await expectTwoClients(owner);
    return true;
  };
  while (!(await visit(isDeferred))) await sleep(500);
}

for (let slot = 0; slot < PROCESSES; slot++) games.push(await launch("old", slot));
await step("the upgrade", () => rollOut("new"), 300_000);
await step("the rollback", () => rollOut("old"), 300_000);
await step("the second upgrade", () => rollOut("unlimited"), 300_000);
await step("at the new level, counts are deferred and still read exactly", raiseLevel, 200_000);
finish();
