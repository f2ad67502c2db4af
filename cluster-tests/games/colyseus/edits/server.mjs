// One game process for `edits.mjs`, with a room type for each entry of `place.types`. Without `place.cluster` it is plain Colyseus.
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const HOUR_MS = 3_600_000;
/** Longer than the games' timers of Node.js, so those are due first. */
const SETTLE_MS = 150;
const POLL_MS = 20;

const place = JSON.parse(process.argv[2]);
const load = place.isCommonJs ? createRequire(import.meta.url) : (name) => import(name);
const { Server, matchMaker } = await load("@colyseus/core");
const { WebSocketTransport } = await load("@colyseus/ws-transport");
const quorate = place.cluster && { ...(await load(place.package)), ...(await load(`${place.package}/colyseus`)) };
const games = [];
for (const [name, path] of Object.entries(place.types)) games.push([name, await load(path)]);

const presence = quorate && new quorate.ClusterPresence(place.cluster);
const driver = quorate && new quorate.ClusterDriver(presence);
const node = quorate && new quorate.Node(presence);
const server = new Server({ greet: false, transport: new WebSocketTransport(), presence, driver });
for (const [name, { Game, State, leaveOut }] of games)
  server.define(name, quorate?.movable(Game, { state: State, leaveOut }) ?? Game);
quorate?.attach(server, { drainSeconds: Infinity });
await server.listen(0, "127.0.0.1");

const methods = {
  status: () => node.status(),
  hash: (key) => presence.hgetall(key),
  create: (name) => matchMaker.handleCreateRoom(name, {}),
  isLocked: (roomId) => matchMaker.getLocalRoomById(roomId)?.locked,
  /** Lets an hour pass for the timers of a room's clock. */
  async passHour(roomId) {
    const clock = () => matchMaker.getLocalRoomById(roomId)?.clock;
    const timers = () => clock()?.delayed.filter(({ active }) => active) ?? [];
    // Each attempt to move a room pauses all its timers, so wait by the room's own clock.
    const play = async (ms) => {
      const end = clock()?.elapsedTime + ms;
      while (clock()?.elapsedTime < end) await sleep(POLL_MS);
    };
    for (const timer of timers()) timer.elapsedTime += HOUR_MS;
    // The first tick also counts time from before this call.
    await play(1);
    do await play(SETTLE_MS);
    while (timers().some(({ elapsedTime, time }) => elapsedTime >= time));
  },
};
process.on("message", async ({ id, method, args }) => {
  try {
    process.send({ id, result: await methods[method](...args) });
  } catch (error) {
    process.send({ id, error: String(error) });
  }
});
process.on("disconnect", () => process.exit(1));
process.send({ ready: `ws://127.0.0.1:${server.transport.server.address().port}`, processId: matchMaker.processId });
