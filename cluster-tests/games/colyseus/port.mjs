// Plays `plays.mjs` on two processes with RedisPresence, each at the Redis port of another node, and again while the leader is killed.
// `cluster-tests with` starts the nodes.
import assert from "node:assert/strict";
import { expect, finish, step, until } from "../../rig/steps.mjs";
import { echo, quiet } from "./players.mjs";
import { end, play, playAll } from "./plays.mjs";
import { given, givenPorts, startGame } from "./processes.mjs";

/** Returns the index of the leader. */
async function leader() {
  const statusOf = (address) => fetch(`http://${address}/status`).then((answer) => answer.json()).catch(() => null);
  const find = async () => (await Promise.all(given("HTTP").map(statusOf))).findIndex((status) => status?.raft?.role === "leader");
  return (await expect("a leader", async () => (await find()) + 1, 20_000)) - 1;
}

async function killTheLeader() {
  const index = await leader();
  const others = given("RESP").filter((_, n) => n !== index);
  const [one, two] = [await startGame({ redis: others[0] }), await startGame({ redis: others[1] })];
  const game = await play([one, two], "before");
  const talking = { stop: false, count: 0 };
  const talk = (async () => {
    while (!talking.stop) {
      await echo(game.room, `r${talking.count}`);
      await echo(game.guest, `g${talking.count++}`);
    }
  })();
  await step("kill: the leader is still the same one", async () => assert.equal(await leader(), index));
  process.kill(Number(given("PIDS")[index]), "SIGKILL");
  const killed = performance.now();
  await step("kill: new rooms can be made at both", async () => {
    const makers = [one, two].map(async (side) => {
      const made = await until(() => side.client.create("game", { mode: "after-kill" }).catch(() => null));
      const time = Math.round(performance.now() - killed);
      await quiet(made).leave();
      return `${time} ms after the kill`;
    });
    return (await Promise.all(makers)).join(", ");
  });
  await step("kill: the game went on", async () => {
    await Promise.race([talk, until(() => talking.count > 10)]);
    talking.stop = true;
    await talk;
    for (const side of [one, two]) {
      const rooms = await side.ask("query", { roomId: game.room.roomId });
      assert.deepEqual(rooms.map((room) => room.clients), [2]);
    }
    return `${talking.count} messages each`;
  });
  await end([one, two], "before", game);
  await end([one, two], "after", await play([one, two], "after"));
  await step("kill: no listing is left behind", async () => {
    await until(async () => (await one.ask("query", { name: "game" })).length === 0);
  });
  await Promise.all([one.stop(), two.stop()]);
}

await playAll(2, givenPorts());
if (process.env.QUORATE_TEST_FLAVOUR === "quorate") await killTheLeader();
finish();
