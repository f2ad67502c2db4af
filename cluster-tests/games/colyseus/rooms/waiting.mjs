// The game of `waiting.mjs`. Its rooms do nothing until they are told to change one thing, by one route.
import { EventEmitter } from "node:events";
import { createServer } from "node:http";
import { Room, matchMaker } from "@colyseus/core";
import { ArraySchema, MapSchema } from "@colyseus/schema";
import { after, attach, movable } from "quorate/colyseus";
import { newServer, place, serve, watchSaves } from "../server.mjs";
import { typed } from "./typed.mjs";

const LIMIT_MS = 600_000;

const Card = typed({ rank: "number" });
const State = typed({ turn: "number", cards: [Card], scores: { map: "number" } });

const news = new EventEmitter().setMaxListeners(0);
const notes = new Map();

class Purse {
  #coins = 0;
  set(coins) {
    this.#coins = coins;
  }
  get() {
    return this.#coins;
  }
}

function makeCell() {
  let held = 0;
  return (value) => (held = value ?? held);
}

/** Each place is `[write, read]`. None calls a method of the room itself, because quorate would see that call. */
const PLACES = {
  field: [(room, n) => (room.count = n), (room) => room.count],
  "new field": [(room, n) => (room.board[`key${n}`] = n), (room) => Object.keys(room.board)],
  "deleted field": [(room) => delete room.spares[Object.keys(room.spares)[0]], (room) => Object.keys(room.spares)],
  "nested field": [(room, n) => (room.board.rows[1].cell = n), (room) => room.board.rows[1].cell],
  "hidden field": [
    (room, n) => Object.defineProperty(room.board, "secret", { value: n, configurable: true }),
    (room) => room.board.secret,
  ],
  element: [(room, n) => (room.list[1] = n), (room) => room.list],
  order: [(room) => room.list.push(room.list.shift()), (room) => room.list],
  "map entry": [(room, n) => room.map.set("a", n), (room) => [...room.map]],
  "set element": [(room, n) => room.set.add(n), (room) => [...room.set]],
  date: [(room, n) => room.date.setTime(n), (room) => room.date.getTime()],
  "typed array": [(room, n) => (room.grid[3] = n), (room) => [...room.grid]],
  "private field": [(room, n) => room.purse.set(n), (room) => room.purse.get()],
  "captured variable": [(room, n) => room.cell(n), (room) => room.cell()],
  "typed field": [(room, n) => (room.state.turn = n), (room) => room.state.turn],
  "typed element": [(room, n) => (room.state.cards[1].rank = n), (room) => room.state.cards[1].rank],
  "typed map": [(room, n) => room.state.scores.set("a", n), (room) => room.state.scores.get("a")],
  "untyped field": [(room, n) => (room.state.cards[0].note = n), (room) => room.state.cards[0].note],
  "user data": [(room, n) => (room.clients[0].userData.n = n), (room) => room.clients[0].userData.n],
  "module entry": [(room, n) => notes.set(room.roomId, n), (room) => notes.get(room.roomId)],
  metadata: [(room, n) => (room.metadata.n = n), (room) => room.metadata.n],
  "patch rate": [(room) => (room.patchRate += 1), (room) => room.patchRate],
  "length of a timer": [(room, n) => (room.spare.time = LIMIT_MS + n), (room) => room.spare.time],
  "pause of a timer": [(room) => (room.spare.paused = !room.spare.paused), (room) => room.spare.paused],
};
/** What a room with hooks saves. */
const PLACES_OF_HOOKS = ["field", "nested field", "typed field", "typed element", "typed map", "user data", "metadata"];

class Table extends Room {
  autoDispose = false;
  count = 0;
  board = { rows: [{ cell: 0 }, { cell: 0 }] };
  spares = Object.fromEntries(Array.from({ length: 100 }, (_, at) => [`key${at}`, at]));
  list = [1, 2, 3];
  map = new Map([["a", 0]]);
  set = new Set();
  date = new Date(0);
  grid = new Int32Array(8);
  purse = new Purse();
  cell = makeCell();

  async onCreate() {
    const cards = new ArraySchema(new Card().assign({ rank: 0 }), new Card().assign({ rank: 0 }));
    this.state = new State().assign({ turn: 0, cards, scores: new MapSchema() });
    await this.setMetadata({ n: 0 });
    this.limit = after(this, LIMIT_MS, "expire");
    this.spare = after(this, LIMIT_MS, "expire");
    this.clock.setInterval(() => {}, 100);
    setInterval(() => {}, 100);
    this.onMessage("change", (_client, change) => this.change(change));
    await this.presence.subscribe(`change:${this.roomId}`, (change) => this.change(change));
    news.on(this.roomId, (change) => this.change(change));
  }

  onJoin(client) {
    client.userData = { n: 0 };
  }

  expire() {}

  change([name, n]) {
    PLACES[name][0](this, n);
  }

  changeByClock(change) {
    this.clock.setTimeout(() => this.change(change), 300);
  }

  changeByTimer(change) {
    setTimeout(() => this.change(change), 300);
  }

  async changeAfterQuery(change) {
    await this.presence.get("nothing");
    this.change(change);
  }

  changeOther(roomId, [name, n]) {
    PLACES[name][0](matchMaker.getLocalRoomById(roomId), n);
  }
}

class Hooked extends Table {
  onCacheRoom() {
    return { count: this.count, board: this.board };
  }

  onRestoreRoom(cached) {
    Object.assign(this, cached);
  }
}

/** Its timer of Node.js ends the wait. */
class Alarm extends Room {
  autoDispose = false;

  onCreate({ ms }) {
    setTimeout(() => (this.rangAfterMs = this.clock.elapsedTime), ms);
  }
}

const roomOf = (roomId) => matchMaker.getLocalRoomById(roomId);
const changeDirectly = (roomId, [name, n]) => void PLACES[name][0](roomOf(roomId), n);
const api = createServer((request, response) => {
  changeDirectly(...JSON.parse(decodeURIComponent(request.url.slice(1))));
  response.end();
}).listen(0, "127.0.0.1");

/** The routes within the server. A player's message is the other one. */
const ROUTES = {
  "HTTP route": (...words) =>
    fetch(`http://127.0.0.1:${api.address().port}/${encodeURIComponent(JSON.stringify(words))}`),
  "timer of the process": (...words) => setTimeout(changeDirectly, 0, ...words),
  remoteRoomCall: (roomId, change) => matchMaker.remoteRoomCall(roomId, "change", [change]),
  subscription: (roomId, change) => matchMaker.presence.publish(`change:${roomId}`, change),
  listener: (roomId, change) => news.emit(roomId, change),
  "clock timer": (roomId, change) => roomOf(roomId).changeByClock(change),
  "timer of Node.js": (roomId, change) => roomOf(roomId).changeByTimer(change),
  promise: (roomId, change) => roomOf(roomId).changeAfterQuery(change),
  "another room": (roomId, change, otherId) => roomOf(otherId).changeOther(roomId, change),
};

const saves = { rooms: 0, heartbeats: 0 };
await watchSaves(({ name }) => saves[name.startsWith("room:") ? "rooms" : "heartbeats"]++);

const server = await newServer();
server.define("table", movable(Table));
server.define("hooked", movable(Hooked));
server.define("alarm", movable(Alarm));
attach(server, { saveEveryMs: place.saveEveryMs });

await serve(server, {
  choices: () => ({ table: Object.keys(PLACES), hooked: PLACES_OF_HOOKS, routes: Object.keys(ROUTES) }),
  change: async (route, ...words) => void (await ROUTES[route](...words)),
  read: (roomId, name) => JSON.stringify(PLACES[name][1](roomOf(roomId)) ?? null),
  times: (roomId) => [roomOf(roomId).clock.elapsedTime, roomOf(roomId).limit?.elapsedTime, roomOf(roomId).rangAfterMs],
  saves: () => saves,
});
