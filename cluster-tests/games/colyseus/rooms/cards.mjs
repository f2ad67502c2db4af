// One game process for `deploys.mjs`, whose rooms have no hooks for their saves. `place.isNext` makes it the game's next release.
import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Room, Server, matchMaker } from "@colyseus/core";
import { ArraySchema, MapSchema, Schema, type } from "@colyseus/schema";
import { WebSocketTransport } from "@colyseus/ws-transport";

const place = JSON.parse(process.argv[2]);
const { ClusterDriver, ClusterPresence, Node } = await import(place.package ?? "quorate");
const { attach, movable, save } = await import(`${place.package ?? "quorate"}/colyseus`);
const { Quest } = await import(place.quest ?? "./quest.mjs");
const presence = new ClusterPresence(place.cluster);
const node = new Node(presence);

const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

function typed(fields, Class) {
  for (const [name, kind] of Object.entries(fields)) type(kind)(Class.prototype, name);
  return Class;
}
const next = (fields) => (place.isNext ? fields : {});
const Pet = typed({ name: "string" }, class Pet extends Schema {});
const Item = typed(
  { ...next({ weight: "number" }), worth: "number", ...next({ pet: Pet }) },
  class Item extends Schema {},
);
const Wand = place.isNext && typed({ spell: "string" }, class Wand extends Item {});
const Sword = typed({ edge: place.isBreaking ? "string" : "number" }, class Sword extends Item {});
const edge = (number) => (place.isBreaking ? String(number) : number);
const State = typed({ turn: "number", bag: { map: Item }, ...next({ shop: [Item] }) }, class State extends Schema {});

/** All that it has is in its typed state. */
class Simple extends Room {
  async onCreate(_, { restored } = {}) {
    if (restored && place.refuses) throw new Error("no database");
    if (place.createMs) block(place.createMs);
    this.state = new State().assign({
      turn: 0,
      bag: new MapSchema(),
      ...next({ shop: new ArraySchema(new Sword().assign({ worth: 255, edge: edge(1) })) }),
    });
    this.onMessage("turn", (client) => client.send("turned", { ...this.turn(), pid: process.pid }));
  }

  turn() {
    const { bag, shop } = this.state;
    const turn = ++this.state.turn;
    bag.set(
      `sword ${turn}`,
      new Sword().assign({
        worth: turn,
        edge: edge(2 * turn),
        ...next({ weight: 255, pet: new Pet().assign({ name: "cat" }) }),
      }),
    );
    if (shop) {
      bag.set(`bought ${turn}`, shop[shop.length - 1]);
      shop.push(new Wand().assign({ worth: turn, spell: "fire" }));
    }
    for (const item of bag.values()) item.worth++;
    return { state: this.state.toJSON() };
  }

  async onLeave() {
    await presence.hincrby("hooks", `leave ${this.roomName}`, 1);
  }

  async onDispose() {
    await sleep(300);
    await presence.hincrby("hooks", `dispose ${this.roomName}`, 1);
  }
}

class Cards extends Simple {
  pile = Array.from({ length: 99 }, (_, at) => at + 1);
  calls = 0;

  turn() {
    return { ...super.turn(), card: this.pile.shift() };
  }

  count() {
    return ++this.calls;
  }
}

class Stuck extends Cards {
  engine = new WeakMap();
}

class Slow extends Cards {
  async onReconnect() {
    await sleep(500);
  }
}

class Patient extends Simple {
  async onDrop(client) {
    try {
      await (this.reconnection = this.allowReconnection(client, "manual"));
    } catch {
      await presence.hincrby("hooks", "given up", 1);
    }
  }

  giveUp() {
    this.reconnection.reject();
  }
}

class Waiting extends Cards {
  onDrop(client) {
    this.allowReconnection(client, 30).catch(() => {});
  }
}

class Hall extends Simple {
  autoDispose = false;

  async onCreate(...words) {
    await super.onCreate(...words);
    this.roomId = this.roomName;
  }
}

class Racing extends Simple {
  maxMessagesPerSecond = 100;
  inputs = [];

  async onCreate(...words) {
    await super.onCreate(...words);
    this.onMessage("steer", (_, number) => this.inputs.push(number));
  }

  turn() {
    return { inputs: this.inputs };
  }
}

let request;
function verifyClient({ req: { socket, headersDistinct, httpVersionMajor } }) {
  request = [
    headersDistinct.upgrade,
    httpVersionMajor,
    socket.localAddress,
    socket.address?.().family,
    socket.setKeepAlive?.(true) === socket,
    socket.bytesWritten,
  ];
  return true;
}

const transport = new WebSocketTransport({ verifyClient });
const server = new Server({
  greet: false,
  transport,
  presence,
  driver: new ClusterDriver(presence),
  isStandaloneMatchMaker: place.isStandalone,
});
for (const Game of [Simple, Cards, Stuck, Slow, Patient, Hall, Racing])
  server.define(Game.name.toLowerCase(), movable(Game, { state: State }));
if (!place.package) server.define("only", movable(Hall, { state: State, singleton: true }));
server.define("quest", movable(Quest));
server.define("plain", Cards);
if (!place.package) server.define("unheld", movable(Cards, { state: State, holdSeats: false }));
server.define("waiting", Waiting);
attach(server, place.attach);
await server.listen(0, place.ip);

const methods = {
  status: () => node.status(),
  rooms: () => matchMaker.query({}),
  hash: (key) => presence.hgetall(key),
  create: (name) => matchMaker.handleCreateRoom(name, {}),
  match: (method, ...words) => matchMaker[method](...words),
  saved: async (roomId) => (await node.saved(`room:${roomId}`)) !== null,
  request: () => request,
  /** Lets an hour pass for the timers of a room's clock, and saves the room. */
  async passHour(roomId) {
    const room = matchMaker.getLocalRoomById(roomId);
    for (const timer of room.clock.delayed) timer.elapsedTime += 3_600_000;
    while (room.clock.delayed.some(({ active, elapsedTime, time }) => active && elapsedTime >= time)) await sleep(20);
    await save(room);
  },
  /** Stalls the connection of a room's first player in both directions, from the moment at which the room closes it. */
  delayAtClose(roomId, ms) {
    const { ref } = matchMaker.getLocalRoomById(roomId).clients[0];
    const close = ref.close.bind(ref);
    ref.close = (code) => {
      ref.pause();
      console.log("closing late");
      sleep(ms).then(() => (ref.resume(), close(code)));
    };
  },
  /** Adds a signal handler that awaits the shutdown and exits, and a callback that asks for the shutdown from within it. */
  handleSignal() {
    server.onBeforeShutdown(() => sleep(10).then(() => server.gracefullyShutdown(false)));
    process.once("SIGTERM", async () => {
      await server.gracefullyShutdown(false);
      await sleep(100);
      process.exit(7);
    });
  },
  /** Blocks the event loop until a file exists. */
  hangUntil(path) {
    while (!existsSync(path)) block(20);
  },
  /** Ends this process at a step of the next hand-over to it. */
  dieAt(method) {
    Node.prototype[method] = () => process.kill(process.pid, "SIGKILL");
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
process.send({ ready: `ws://${place.ip}:${server.transport.server.address().port}`, processId: matchMaker.processId });
