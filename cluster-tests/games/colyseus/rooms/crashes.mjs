// The two games of `crashes.mjs`, on the default settings. Neither game does anything about crashes.
// Each room records which inputs it has handled, so that its players can compare that with what they sent and saw.
import { defineRoom, matchMaker, Room } from "@colyseus/core";
import { ArraySchema } from "@colyseus/schema";
import { defineServer, movable } from "quorate/colyseus";
import { place, serve } from "../server.mjs";
import { typed } from "./typed.mjs";

const TICK_MS = 50;

/** `inputs` has the number of each seat's latest input. */
const State = typed({ moves: "number", ticks: "number", card: "number", inputs: ["number"] });

class Game extends Room {
  maxClients = 2;
  state = new State().assign({ moves: 0, ticks: 0, card: 0, inputs: new ArraySchema(0, 0) });
  /** The numbers of each seat's handled inputs, as ranges, which keep the save small. */
  handled = [[], []];
  /** The broadcast of each turn. */
  played = [];
  isOver = false;

  onCreate() {
    this.onMessage("input", ({ userData: { seat } }, input) => {
      const range = this.handled[seat].at(-1);
      if (range?.[1] === input.number - 1) range[1]++;
      else this.handled[seat].push([input.number, input.number]);
      this.play(seat, input);
    });
    this.onMessage("ask", (client, { id, ends }) => {
      this.isOver ||= ends;
      client.send("answer", { id, handled: this.handled, played: this.played, state: this.state.toJSON() });
    });
  }

  onJoin(client, { seat }) {
    client.userData = { seat };
  }

  play(seat, { number }) {
    this.state.inputs[seat] = number;
    this.state.moves++;
  }
}

/** Prompts each turn by a message, and ignores a move out of turn. Each move reveals a random card. */
class Cards extends Game {
  onJoin(client, options) {
    super.onJoin(client, options);
    if (this.clients.length === 2) this.prompt();
  }

  prompt() {
    const turn = this.state.moves;
    this.clients.find(({ userData }) => userData.seat === turn % 2)?.send("turn", turn);
  }

  play(seat, { number, turn }) {
    if (turn !== this.state.moves) return;
    super.play(seat, { number });
    this.state.card = Math.floor(Math.random() * 52);
    this.played.push({ turn, seat, number, card: this.state.card });
    this.broadcast("played", this.played[turn]);
    this.prompt();
  }
}

/** Changes 20 times a second, and shows its inputs only in the state. */
class Arena extends Game {
  onCreate() {
    super.onCreate();
    this.setSimulationInterval(() => this.isOver || this.state.ticks++, TICK_MS);
  }
}

// Each variant has its own type of room, because a type behaves differently once it has met a reliable client.
const rooms = {};
for (const variant of place.variants) {
  const options = variant === "held" ? { holdOutput: true } : {};
  rooms[`cards-${variant}`] = defineRoom(movable(Cards, options));
  rooms[`arena-${variant}`] = defineRoom(movable(Arena, options));
}
const server = defineServer({ greet: false, rooms, quorate: { cluster: "crashes" } });

await serve(server, {
  /** Creates a room in this process, and returns the reservations of its seats. */
  async open(name) {
    const { roomId } = await matchMaker.handleCreateRoom(name, {});
    return [await matchMaker.joinById(roomId, { seat: 0 }), await matchMaker.joinById(roomId, { seat: 1 })];
  },
});
