// The rooms of `saving.mjs`. One is a card game: four players with views, 48 cards in the state, a pile of 60 outside it,
// and a turn timer. The other has 476 bodies of matter-js.
import { Room, matchMaker } from "@colyseus/core";
import { ArraySchema, MapSchema, StateView, view } from "@colyseus/schema";
import Matter from "matter-js";
import { attach, movable, save } from "quorate/colyseus";
import { newServer, now, serve, watchSaves } from "../server.mjs";
import { typed } from "./typed.mjs";

const Card = typed({ id: "string", kind: "string", suit: "string", rank: "string", wish: "string" });
const Seat = typed({ name: "string", hand: [Card] });
view()(Seat.prototype, "hand");
const State = typed({ seats: { map: Seat }, played: [Card] });

class Table extends Room {
  pile = Array.from({ length: 108 }, (_, at) => ({
    id: `card ${at}`,
    kind: "plain",
    suit: `suit ${at % 4}`,
    rank: `${at % 13}`,
    wish: "",
  }));
  state = new State().assign({ seats: new MapSchema(), played: this.draw(20) });

  draw(count) {
    return new ArraySchema(...this.pile.splice(0, count).map((card) => new Card().assign(card)));
  }

  onJoin(client) {
    const seat = new Seat().assign({ name: "player", hand: this.draw(7) });
    this.state.seats.set(client.sessionId, seat);
    (client.view = new StateView()).add(seat);
  }

  nextTurn() {
    clearTimeout(this.turn);
    this.turn = setTimeout(() => this.draw(1), 60_000);
  }
}

class Physics extends Room {
  engine = Matter.Engine.create();

  onCreate() {
    const place = (at) => [(at % 34) * 21, Math.floor(at / 34) * 21, 20, 20, { isStatic: at >= 60 }];
    for (let at = 0; at < 476; at++) Matter.Composite.add(this.engine.world, Matter.Bodies.rectangle(...place(at)));
  }

  nextTurn() {
    Matter.Engine.update(this.engine, 16);
  }
}

let last;
await watchSaves(({ name }, { length }, sentAt) => name.startsWith("room:") && (last = { length, sentAt }));

const server = await newServer();
server.define("table", movable(Table, { state: State }));
server.define("physics", movable(Physics));
attach(server);

await serve(server, {
  /** Plays a turn, and returns the size of the next save and the time until it was sent. */
  async timeSave(roomId) {
    const room = matchMaker.getLocalRoomById(roomId);
    room.nextTurn();
    const begin = now();
    await save(room);
    return { bytes: last.length, ms: (last.sentAt - begin) / 1000 };
  },
});
