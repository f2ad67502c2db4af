// Joins keep their counts of clients out of the log, and the first reader of each kind still sees them: `node counts.mjs`.
// Each reader gets a new fleet, because the owners write at once for a while after a read.
import assert from "node:assert/strict";
import { RedisDriver } from "@colyseus/redis-driver";
import { freePort, startNode } from "../../rig/launch.mjs";
import { finish, step, until } from "../../rig/steps.mjs";
import { fragile, heard, quiet } from "./players.mjs";
import { embedded, redisServer, startGame } from "./processes.mjs";

/** Each returns the listing of the only room, which has so many `clients`. */
const readers = {
  query: async ({ side }) => (await side.ask("query", { name: "game" }))[0],
  getRoomById: ({ side, roomId }) => side.ask("matchMaker", "getRoomById", roomId),
  findOneRoomAvailable: ({ side }) => side.ask("matchMaker", "findOneRoomAvailable", "game", {}),
  "a function around findOne": ({ side }) => side.ask("joinThroughWrapper"),
  "a lobby": async ({ side }) =>
    (await heard(fragile(quiet(await side.client.joinOrCreate("lobby"))), "rooms")).find(({ name }) => name === "game"),
  async "a join that filters by clients"({ side, clients }) {
    await side.ask("configure", "filterBy", ["clients"]);
    return { ...(await side.ask("matchMaker", "join", "game", { clients })), clients };
  },
  async "a join that sorts by clients"({ side, clients }) {
    // By the count in the log, this room would be the fuller one.
    await side.ask("driver", "persist", {
      clients: clients - 0.5,
      name: "game",
      roomId: "decoy",
      processId: side.processId,
    });
    await side.ask("configure", "sortBy", { clients: -1 });
    return { ...(await side.ask("matchMaker", "join", "game", {})), clients };
  },
  async "RedisDriver at the port"({ port }) {
    const driver = new RedisDriver({ host: "127.0.0.1", port });
    return Promise.resolve(driver.findOne({ name: "game" })).finally(() => driver.shutdown());
  },
  async "a Redis that is written back to"({ place }) {
    const redis = await redisServer();
    const url = `redis://${redis.place().redis}`;
    const bridge = await startNode(["follow", url, "--write-back", "--rendezvous", place.cluster.cluster]);
    const driver = new RedisDriver(url);
    try {
      return await until(() => driver.findOne({ name: "game" }));
    } finally {
      bridge.kill();
      await driver.shutdown();
      await redis.close();
    }
  },
};

for (const [name, read] of Object.entries(readers)) {
  const place = embedded().place();
  const port = await freePort();
  const owner = await startGame(place);
  const side = await startGame({ cluster: { ...place.cluster, redis: `127.0.0.1:${port}` } });
  await step(`${name} sees a count that was not in the log`, async () => {
    const { roomId } = await owner.ask("create", "game", {});
    const join = async (joining) => fragile(quiet(await joining));
    await join(side.client.joinById(roomId));
    await join(side.client.join("game"));
    await until(async () => {
      const player = await join(side.client.joinOrCreate("game"));
      if ((await side.ask("loggedClients", roomId)) < 3) return true;
      await player.leave();
    });
    const found = await read({ side, place, roomId, port, clients: 3 });
    assert.deepEqual([found.roomId, found.clients], [roomId, 3]);
  });
  for (const game of [owner, side]) game.kill();
}

await step("a subscription does not overtake a write", async () => {
  const place = embedded().place();
  await startGame(place);
  const side = await startGame(place);
  // A message waits at most a second for a write, which a loaded machine may exceed now and then.
  let inOrder = 0;
  await until(async () => (inOrder = (await side.ask("overtakesWrite")) ? 0 : inOrder + 1) === 10);
});
finish();
