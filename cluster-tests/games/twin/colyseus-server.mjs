// The Colyseus game: each input adds one to the score of its match, and friends find a match by its code.
// It runs on Redis as the documentation of Colyseus says, or on quorate with the lines of the README.
// Each Colyseus game of a trial is a type of room, with that game's name.
import { matchMaker, Room, Server } from "@colyseus/core";
import { schema, t } from "@colyseus/schema";
import { WebSocketTransport } from "@colyseus/ws-transport";
import { FaultyRoom } from "./faulty-room.mjs";

const State = schema({ score: t.number() }, "State");
const NEWS_INTERVAL_MS = 200;

/** The numbered presence messages that this process has `sent`, and by process id how many it has `received` in order. */
const news = { sent: 0, received: {} };
let newsTimer;

class Arena extends Room {
  /** By session id, how many inputs were handled. It is -1 for good after a gap, a repeat or a swap. */
  handled = {};

  onCreate() {
    this.state = new State({ score: 0 });
    this.onMessage("input", (client, input) => {
      const handled = input === (this.handled[client.sessionId] ?? 0) ? input + 1 : -1;
      this.handled[client.sessionId] = handled;
      client.send("answer", { input, score: ++this.state.score, handled });
    });
  }
}

async function onRedis(games, redisUrl, port) {
  const { RedisDriver } = await import("@colyseus/redis-driver");
  const { RedisPresence } = await import("@colyseus/redis-presence");
  const server = new Server({
    transport: new WebSocketTransport(),
    presence: new RedisPresence(redisUrl),
    driver: new RedisDriver(redisUrl),
    publicAddress: `127.0.0.1:${port}`,
  });
  for (const game of games) server.define(game, Arena).filterBy(["code"]);
  server.define("faulty", FaultyRoom);
  return server;
}

async function onQuorate(games) {
  // The machines of a test fleet pass no sockets, because their host names differ.
  if (process.env.TWIN_PASS_SOCKETS)
    (await import("../../../node_modules/quorate/lib/forwarding/socket-passing.cjs")).default.machineIdOf = async () =>
      "one machine";
  const { ClusterDriver, ClusterPresence } = await import("quorate");
  const { attach, movable } = await import("quorate/colyseus");
  const presence = new ClusterPresence({ cluster: "my-game", isolateTests: true });
  const server = new Server({ transport: new WebSocketTransport(), presence, driver: new ClusterDriver(presence) });
  for (const game of games) {
    // The arena is a real-time game without a loop, which would hold its output by default.
    server.define(game, movable(Arena, { holdOutput: game === "held" })).filterBy(["code"]);
  }
  server.define("faulty", movable(FaultyRoom));
  attach(server);
  return server;
}

/** Resolves to the port, once the game listens. */
export async function serve(redisUrl, games) {
  const port = Number(process.env.PORT);
  const server = redisUrl ? await onRedis(games, redisUrl, port) : await onQuorate(games);
  await server.listen(port, "127.0.0.1");
  const last = {};
  await matchMaker.presence.subscribe("news", ({ pid, number }) => {
    if (number > (last[pid] ?? 0)) news.received[pid] = (news.received[pid] ?? 0) + 1;
    last[pid] = number;
  });
  return port;
}

export function startNews() {
  const publish = () => matchMaker.presence.publish("news", { pid: process.pid, number: ++news.sent });
  // A failure shows as a lost message.
  newsTimer ??= setInterval(() => Promise.resolve(publish()).catch(() => {}), NEWS_INTERVAL_MS).unref();
}

/** Stops publishing, and returns the counts so far. */
export function endNews() {
  clearInterval(newsTimer);
  return news;
}

/** Creates a room in this process, and resolves to its id. */
export async function openMatch(game, code) {
  const { roomId } = await matchMaker.handleCreateRoom(game, { code });
  return roomId;
}
