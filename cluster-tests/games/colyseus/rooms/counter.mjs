// One game process on the published Colyseus packages: `node game.mjs <place>`, where `place` is JSON.
// Owns: a game room, a lobby, and answers to the test that started it. Does not own: checks, and which presence it is given
// (`services.mjs`). Invariant: the packages of Colyseus are unmodified, and presence and driver get nothing but their options.
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { setImmediate } from "node:timers/promises";
import { services } from "../services.mjs";

// Node.js cannot load the ESM of this version.
const load = process.env.QUORATE_TEST_COLYSEUS?.startsWith("0.16.0+") ? createRequire(import.meta.url) : (name) => import(name);
const { LobbyRoom, matchMaker, Room, Server } = await load("@colyseus/core");
const { WebSocketTransport } = await load("@colyseus/ws-transport");

class GameRoom extends Room {
  maxClients = 8;
  score = 0;

  onCreate(options) {
    this.setMetadata({ mode: options.mode ?? "none", level: options.level ?? 0 });
    this.onMessage("echo", (client, message) => client.send("echo", message));
    this.onMessage("say", (_client, message) => this.broadcast("said", message));
  }

  onDrop(client) {
    this.allowReconnection(client, 20);
  }

  // Colyseus 0.15 and 0.16 know no `onDrop`; they tell `false` here when the player has not asked to leave.
  async onLeave(client, consented) {
    if (consented === false) await this.allowReconnection(client, 20).catch(() => {});
  }

  // Called from other processes.
  addScore(points) {
    this.score += points;
    return { score: this.score, processId: matchMaker.processId };
  }
}

/** Topics that this process listens to for the test, with what was heard. */
const heard = new Map();

/** What the test may ask of this process. */
const answers = {
  processId: () => matchMaker.processId,
  ownRooms: () => matchMaker.stats.local.roomCount,
  query: (conditions, sort) => matchMaker.query(conditions, sort),
  create: (name, options) => matchMaker.createRoom(name, options),
  createHere: (name, options) => matchMaker.handleCreateRoom(name, options),
  call: (roomId, method, args) => matchMaker.remoteRoomCall(roomId, method, args),
  owns: (roomId) => matchMaker.getLocalRoomById(roomId) !== undefined,
  lock: (roomId, locked) => matchMaker.remoteRoomCall(roomId, locked ? "lock" : "unlock"),
  publish: (topic, data) => matchMaker.presence.publish(topic, data),
  presence: (method, args) => matchMaker.presence[method](...args),
  driver: (method, args) => matchMaker.driver[method](...args),
  matchMaker: (method, args) => matchMaker[method](...args),
  configure: (method, value) => void matchMaker.getHandler("game")[method](value),
  loggedClients: async (roomId) => (await matchMaker.driver.locateByIds([roomId])).get(roomId).clients,
  // Joins, and returns the listing that a function around `findOne` has seen.
  async joinThroughWrapper() {
    const { driver } = matchMaker;
    const findOne = driver.findOne.bind(driver);
    let seen;
    driver.findOne = async (...args) => (seen = await findOne(...args));
    await matchMaker.join("game", {});
    return seen;
  },
  // Returns whether a subscription made right after a write was ready before it.
  overtakesWrite() {
    const written = matchMaker.presence.hincrbyex("ch:game", "own", -1, 1);
    const subscribed = matchMaker.presence.subscribe(`ipc:${Math.random()}`, () => {});
    // Two answers of one turn can settle their promises in either order.
    return Promise.race([written.then(() => false), subscribed.then(() => setImmediate(true))]);
  },
  listen: async (topic) => {
    heard.set(topic, []);
    await matchMaker.presence.subscribe(topic, (message) => heard.get(topic).push(message));
  },
  heard: (topic) => heard.get(topic),
  // Calls of another process' room, and what became of each: `[ms, error or null]`.
  timedCall: async (roomId) => {
    const begin = performance.now();
    const error = await matchMaker.remoteRoomCall(roomId, "addScore", [0]).then(() => null, (error) => String(error.message));
    return [performance.now() - begin, error];
  },
  command: (...words) => matchMaker.presence.handle.command(words),
  status: () => matchMaker.presence.handle.status(),
  usage: () => ({ memory: process.memoryUsage(), cpu: process.cpuUsage() }),
  exit: () => leave(),
};

async function leave() {
  await server.gracefullyShutdown(false);
  process.exit(0);
}

const place = JSON.parse(process.argv[2]);
const ip = place.ip ?? "127.0.0.1";
const free = await new Promise((resolve) => {
  const probe = createServer().listen(0, ip, () => {
    const { port } = probe.address();
    probe.close(() => resolve(port));
  });
});
const server = new Server({
  greet: false,
  transport: new WebSocketTransport(),
  ...(await services(place)),
  publicAddress: `${ip}:${free}`,
});
const moving = place.moves && (await import("quorate/colyseus"));
if (moving) moving.attach(server);
server.define("game", moving ? moving.movable(GameRoom) : GameRoom).filterBy(["mode"]).enableRealtimeListing();
server.define("lobby", LobbyRoom);
await server.listen(free, ip);

process.on("message", async ({ id, method, args }) => {
  try {
    const result = await answers[method](...args);
    process.send({ id, result: JSON.parse(JSON.stringify(result ?? null)) });
  } catch (error) {
    process.send({ id, error: String(error?.message ?? error) });
  }
});
process.on("disconnect", () => process.exit(0));
process.send({ ready: `ws://${ip}:${free}`, processId: matchMaker.processId });
