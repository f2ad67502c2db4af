// A card game whose rooms move without hooks, in variants that each have one difficulty. `place.isNext` makes it the next release.
import { setTimeout as sleep } from "node:timers/promises";
import { Room, matchMaker } from "@colyseus/core";
import { ArraySchema, MapSchema, Schema } from "@colyseus/schema";
import { block, load, newServer, place, serve } from "../server.mjs";
import { Quest } from "./quest.mjs";
import { typed } from "./typed.mjs";

const { Node } = await load("quorate");
const { attach, movable, save } = await load("quorate/colyseus");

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
    await this.presence.hincrby("hooks", `leave ${this.roomName}`, 1);
  }

  async onDispose() {
    await sleep(300);
    await this.presence.hincrby("hooks", `dispose ${this.roomName}`, 1);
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
      await this.presence.hincrby("hooks", "given up", 1);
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

const server = await newServer({ transport: { verifyClient }, isStandaloneMatchMaker: place.isStandalone });
for (const Game of [Simple, Cards, Stuck, Slow, Patient, Hall, Racing])
  server.define(Game.name.toLowerCase(), movable(Game, { state: State }));
server.define("only", movable(Hall, { state: State, singleton: true }));
server.define("quest", movable(Quest));
server.define("plain", Cards);
server.define("unheld", movable(Cards, { state: State, holdSeats: false }));
server.define("waiting", Waiting);
attach(server, place.attach);

await serve(server, {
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
  /** Ends this process at a step of the next hand-over to it. */
  dieAt(method) {
    Node.prototype[method] = () => process.kill(process.pid, "SIGKILL");
  },
});
