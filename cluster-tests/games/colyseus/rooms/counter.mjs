// The plainest game: a room with a score, a lobby, and a room that writes to the presence. It runs on each line of Colyseus.
import { setImmediate } from "node:timers/promises";
import { load, newServer, place, serve } from "../server.mjs";

const { LobbyRoom, matchMaker, Room } = await load("@colyseus/core");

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

/** Tells a player of a write only after the cluster has acknowledged it. */
class Ledger extends Room {
  maxClients = 8;

  onCreate() {
    this.onMessage("write", async (client, id) => {
      await this.presence.hset("written", id, "1");
      client.send("written", id);
    });
    this.onMessage("read", async (client) => client.send("all", Object.keys(await this.presence.hgetall("written"))));
  }
}

/** Topics that this process listens to for the test, with what was heard. */
const heard = new Map();

const server = await newServer({ isPublic: true });
const moving = place.moves && (await load("quorate/colyseus"));
if (moving) moving.attach(server);
server
  .define("game", moving ? moving.movable(GameRoom) : GameRoom)
  .filterBy(["mode"])
  .enableRealtimeListing();
server.define("ledger", Ledger);
server.define("lobby", LobbyRoom);

await serve(server, {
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
});
