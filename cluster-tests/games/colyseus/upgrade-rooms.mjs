// Moves rooms from the last release to this one and back, by deploys and by crashes: `node upgrade-rooms.mjs [part of a
// name]`. `QUORATE_TEST_RELEASED_ADDON` is the addon of that release. `npm test` restores the saves of all releases.
import assert from "node:assert/strict";
import { finish, until } from "../../rig/steps.mjs";
import { play } from "./moving-fleet.mjs";
import { Client, mature } from "./players.mjs";

/** The fleet stays at the level of the last release, so that it can go back. */
const cluster = { config: "[cluster]\nfeature_level_max = 5" };
const env = { NAPI_RS_NATIVE_LIBRARY_PATH: process.env.QUORATE_TEST_RELEASED_ADDON };

/** @param {import("./moving-fleet.mjs").Fleet} fleet */
const addOld = (fleet) => fleet.grow({ package: "quorate-0.8.0" }, { env });
/** @param {import("./moving-fleet.mjs").Fleet} fleet */
const addNew = (fleet) => fleet.grow();

/** Plays a turn of the quest, an hour after the last. Checks that the room is in this process, and has all its earlier turns. */
async function playQuest(player, side, turns) {
  const upTo = (count, make) => Array.from({ length: Math.max(0, count) }, (_, at) => make(at + 1));
  const flock = Array.from({ length: 100 }, (_, at) => [turns * at, (turns * at) / 4]);
  player.send("turn");
  assert.deepEqual(await until(() => player.answers.pop()), {
    pid: side.pid,
    gold: 10 * turns,
    hours: turns - 1,
    wounds: upTo(turns, (number) => 5 * number).reverse(),
    hasSword: true,
    healed: upTo(turns - 2, (number) => [number, 10]),
    flock,
  });
  const seen = () => Object.values(player.state.toJSON().sheep).map(({ steps }) => steps);
  await until(() => String(seen()) === String(flock.map(([steps]) => steps)));
}

for (const [signal, how] of Object.entries({ SIGTERM: "deploys", SIGKILL: "crashes" })) {
  await play(`a room goes there and back by ${how}`, 0, { file: "rooms/cards.mjs", cluster }, async (fleet) => {
    const first = await addOld(fleet);
    const player = fleet.watch(await new Client(fleet.address).joinById((await first.ask("create", "quest")).roomId));
    player.answers = [];
    player.onMessage("turned", (answer) => player.answers.push(answer));
    let turns = 0;
    await playQuest(player, first, ++turns);
    await mature(player);
    for (const add of [addNew, addOld, addNew]) {
      const [owner] = fleet.sides;
      const { returns } = player;
      const next = await add(fleet);
      await owner.ask("passHour", player.roomId);
      owner.kill(signal);
      await until(() => player.returns > returns || player.left);
      assert.equal(player.left, undefined);
      await owner.ended;
      await playQuest(player, next, ++turns);
    }
  });

  await play(`a room with hooks goes there and back by ${how}`, 0, { cluster }, async (fleet) => {
    await addOld(fleet);
    const player = await fleet.enter(fleet.address, "create", "game", { name: "spy", tickMs: 40 });
    const { secret } = await player.ask("truth", false);
    await player.mature();
    for (const add of [addNew, addOld, addNew]) {
      const [owner] = fleet.sides;
      const { pid } = await add(fleet);
      await owner.kill(signal);
      const { tick } = (await player.ask("truth", false)).state;
      await until(() => player.room.state.tick > tick + 2);
      const truth = await player.agrees();
      assert.deepEqual([truth.pid, truth.secret], [pid, secret]);
    }
  });
}
finish();
