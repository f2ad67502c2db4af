// A game whose rooms move by the hooks, with something of everything in their state.
// It writes a line to `place.journal` for each claim and each acknowledged save.
// Invariant: the game uses only what docs/rooms/movable.md describes.
import { appendFileSync } from "node:fs";
import { Room, matchMaker } from "@colyseus/core";
import { ArraySchema, MapSchema, SetSchema, StateView, view } from "@colyseus/schema";
import { load, newServer, now, place, serve, watchSaves } from "../server.mjs";
import { typed } from "./typed.mjs";

const { attach, movable, save } = await load("quorate/colyseus");

const Spot = typed({ x: "number", y: "number" });
const Item = typed({ name: "string" });
const Sword = typed({ edge: "number" }, class extends Item {});
const Player = typed({
  moves: "number",
  spot: Spot,
  items: [Item],
  hand: "string",
  plan: "string",
});
view()(Player.prototype, "hand");
view(2)(Player.prototype, "plan");
const State = typed({
  title: place.isNextSchema ? "boolean" : "string",
  tick: "number",
  players: { map: Player },
  shots: { map: Spot },
  log: ["number"],
  marks: { set: "number" },
  first: Spot,
  weather: "string",
  ...(place.isAppended && { bonus: Spot }),
});

class Game extends Room {
  maxClients = 4;
  isStill = false;
  secret = Math.random();
  drops = 0;
  createdAt = Date.now();
  restores = 0;

  async onCreate(options, { restored } = {}) {
    if (restored && options.poison) throw new Error("poisoned");
    this.options = options;
    const collections = {
      players: new MapSchema(),
      shots: new MapSchema(),
      log: new ArraySchema(),
      marks: new SetSchema(),
    };
    this.state = new State().assign({ tick: 0, ...collections });
    this.autoDispose = !options.stays;
    if (options.tickMs) this.clock.setInterval(() => this.isStill || this.tick(), options.tickMs);
    this.onMessage("move", (client) => client.send("moved", ++this.state.players.get(client.sessionId).moves));
    this.onMessage("echo", (client, text) => client.send("echo", text));
    this.onMessage("ask", async (client, [id, method, ...words]) =>
      client.send("answer", [id, await this[method](client, ...words)]),
    );
  }

  /** Things come and go in each kind of collection. The client of 0.17 cannot follow a set over a reconnection. */
  tick() {
    const { state } = this;
    const tick = ++state.tick;
    state.shots.set(`s${tick}`, new Spot().assign({ x: tick, y: 0 }));
    if (tick > 3) state.shots.delete(`s${tick - 3}`);
    state.log.push(tick);
    if (state.log.length > 3) state.log.shift();
    if (process.env.QUORATE_TEST_COLYSEUS !== "0.17") {
      state.marks.add(tick);
      state.marks.delete(tick - 3);
    }
    if (place.isAppended) state.bonus = new Spot().assign({ x: tick });
    state.weather = tick % 2 ? "rain" : undefined;
  }

  onAuth(_client, _options, { ip }) {
    return { ip };
  }

  onJoin(client, { name }) {
    const items = new ArraySchema(new Item().assign({ name: "rope" }), new Sword().assign({ name, edge: 3 }));
    const player = new Player().assign({
      moves: 0,
      spot: new Spot().assign({ x: 1, y: 2 }),
      items,
      hand: `hand of ${name}`,
      plan: `plan of ${name}`,
    });
    this.state.players.set(client.sessionId, player);
    this.state.first ??= player.spot;
    client.userData = { name };
    client.view = new StateView();
    client.view.add(player);
    if (name === "spy") client.view.add(player, 2);
  }

  onDrop() {
    this.drops++;
  }

  /** With this hook, quorate holds a seat after `onDrop`. */
  onReconnect() {}

  async onLeave(client) {
    this.state.players.delete(client.sessionId);
    await this.presence.hincrby("left", client.sessionId, 1);
  }

  async onDispose() {
    await this.presence.hincrby("disposed", this.roomId, 1);
  }

  onCacheRoom() {
    if (this.isUnsavable) throw new Error("unsavable");
    return { secret: this.secret, isStill: this.isStill, createdAt: this.createdAt, restores: this.restores + 1 };
  }

  onRestoreRoom(cached) {
    Object.assign(this, cached);
  }

  /** Stops the ticks, and tells what the server has. */
  truth(client, isStill = true) {
    this.isStill = isStill;
    const { secret, drops, options, locked, metadata } = this;
    return {
      state: { ...this.state.toJSON(), bonus: undefined },
      pid: process.pid,
      auth: client.auth,
      userData: client.userData,
      secret,
      drops,
      options,
      locked,
      metadata,
    };
  }

  ping() {}

  isForwarded(client) {
    return client.ref._socket.peer !== undefined;
  }

  /** Returns for how long the room's clock has stood still in each move. */
  standstill() {
    return (this.clock.currentTime - this.createdAt - this.clock.elapsedTime) / this.restores;
  }

  spoilSaves() {
    this.isUnsavable = true;
  }

  end() {
    this.disconnect(4321);
  }

  async close(_client, metadata) {
    await this.lock();
    await this.setMetadata(metadata);
  }

  save() {
    return save(this);
  }
}

/** A room that does not move. */
class Plain extends Room {
  onCreate() {
    this.onMessage("ask", (client, [id]) => client.send("answer", [id, { pid: process.pid }]));
    this.onMessage("echo", (client, text) => client.send("echo", text));
  }
}

/** A room in which only time passes. */
class Quiet extends Room {
  autoDispose = false;

  onCreate({ timeoutMs }) {
    this.setSimulationInterval(() => {}, 30);
    if (timeoutMs) this.clock.setTimeout(() => this.disconnect(), timeoutMs);
  }
}

const savesByName = {};
const note = (what, { name, epoch }, at) =>
  place.journal && appendFileSync(place.journal, `${JSON.stringify([what, name, epoch, process.pid, at])}\n`);
await watchSaves(
  (claim, _bytes, sentAt) => {
    savesByName[claim.name] = (savesByName[claim.name] ?? 0) + 1;
    note("saved", claim, sentAt);
  },
  (claim) => note("claimed", claim, now()),
);

const server = await newServer();
server.define(
  "game",
  movable(Game, {
    state: State,
    saveEveryMs: place.saveEveryMs,
    reconnectSeconds: place.reconnectSeconds,
    holdOutput: place.holdOutput,
  }),
);
server.define("party", movable(class Party extends Room {})).filterBy(["code"]);
server.define("plain", Plain);
server.define("quiet", movable(Quiet, { saveEveryMs: place.saveEveryMs }));
attach(server, place.attach);

await serve(server, {
  counts: () => ({ ...matchMaker.stats.local }),
  stats: () => matchMaker.stats.fetchAll(),
  isShuttingDown: async () => !(matchMaker.processId in (await matchMaker.presence.hgetall("roomcount"))),
  saves: (roomId) => savesByName[`room:${roomId}`],
  change: (roomId) => void (matchMaker.getLocalRoomById(roomId).isChanged = true),
  save: (roomId) => save(matchMaker.getLocalRoomById(roomId)),
});
