// One game process whose rooms move, with something of everything in their state.
// It writes a line to `place.journal` for each claim and each acknowledged save.
// Invariant: the game uses only what docs/guides/moving-rooms.md describes.
import { appendFileSync, existsSync } from "node:fs";
import { Room, Server, matchMaker } from "@colyseus/core";
import { ArraySchema, MapSchema, Schema, SetSchema, StateView, type, view } from "@colyseus/schema";
import { WebSocketTransport } from "@colyseus/ws-transport";

const place = JSON.parse(process.argv[2]);
const { ClusterDriver, ClusterPresence, Node } = await import(place.package ?? "quorate");
const { attach, movable, save } = await import(`${place.package ?? "quorate"}/colyseus`);
const presence = new ClusterPresence(place.cluster);
const node = new Node(presence);

function fields(Class, types) {
  for (const [name, kind] of Object.entries(types)) type(kind)(Class.prototype, name);
  return Class;
}
const Spot = fields(class extends Schema {}, { x: "number", y: "number" });
const Item = fields(class extends Schema {}, { name: "string" });
const Sword = fields(class extends Item {}, { edge: "number" });
const Player = fields(class extends Schema {}, {
  moves: "number",
  spot: Spot,
  items: [Item],
  hand: "string",
  plan: "string",
});
view()(Player.prototype, "hand");
view(2)(Player.prototype, "plan");
const State = fields(class extends Schema {}, {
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
    await presence.hincrby("left", client.sessionId, 1);
  }

  async onDispose() {
    await presence.hincrby("disposed", this.roomId, 1);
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
{
  const now = () => Number(process.hrtime.bigint() / 1000n);
  const note = (what, claim, at) =>
    place.journal &&
    appendFileSync(place.journal, `${JSON.stringify([what, claim.name, claim.epoch, process.pid, at])}\n`);
  const { claim } = Node.prototype;
  Node.prototype.claim = async function (...words) {
    const made = await claim.apply(this, words);
    if (!made) return made;
    note("claimed", made, now());
    const { save } = made;
    made.save = async (bytes) => {
      const sent = now();
      await save.call(made, bytes);
      savesByName[made.name] = (savesByName[made.name] ?? 0) + 1;
      note("saved", made, sent);
    };
    return made;
  };
}

const server = new Server({
  greet: false,
  transport: new WebSocketTransport(),
  presence,
  driver: new ClusterDriver(presence),
  publicAddress: place.publicAddress,
});
server.define(
  "game",
  movable(Game, { state: State, saveEveryMs: place.saveEveryMs, reconnectSeconds: place.reconnectSeconds }),
);
server.define("party", movable(class Party extends Room {})).filterBy(["code"]);
server.define("plain", Plain);
server.define("quiet", movable(Quiet, { saveEveryMs: place.saveEveryMs }));
attach(server, place.attach);
await server.listen(place.port ?? 0, place.ip);

const methods = {
  status: () => node.status(),
  rooms: () => matchMaker.query({}),
  counts: () => ({ ...matchMaker.stats.local }),
  hash: (key) => presence.hgetall(key),
  create: (name, options) => matchMaker.handleCreateRoom(name, options),
  reserve: (roomId, options) => matchMaker.joinById(roomId, options),
  isShuttingDown: async () => !(matchMaker.processId in (await presence.hgetall("roomcount"))),
  saves: (roomId) => savesByName[`room:${roomId}`],
  change: (roomId) => void (matchMaker.getLocalRoomById(roomId).isChanged = true),
  save: (roomId) => save(matchMaker.getLocalRoomById(roomId)),
  hset: (key, fields) => node.hset(key, fields),
  stats: () => matchMaker.stats.fetchAll(),
  choose: () => matchMaker.selectProcessIdToCreateRoom(),
  saved: async (roomId) => (await node.saved(`room:${roomId}`))?.length ?? null,
  hangUntil(path) {
    while (!existsSync(path)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
  },
  owner: (roomId) => node.owner(`room:${roomId}`),
  exit: () => process.exit(0),
};
process.on("message", async ({ id, method, args }) => {
  try {
    process.send({ id, result: await methods[method](...args) });
  } catch (error) {
    process.send({ id, error: String(error) });
  }
});
process.on("disconnect", () => process.exit(1));
process.send({ ready: `ws://${place.ip}:${server.transport.server.address().port}`, processId: matchMaker.processId });
