// How long a save holds the game's thread, here and in release 0.4.0: `node saving.mjs`. The file is also its own game process.
// One room is a card game: four players with views, 48 cards in the state, a pile of 60 outside it, and a turn timer.
// The other has 476 bodies of matter-js.
import { loadavg } from "node:os";
import { Room, Server, matchMaker } from "@colyseus/core";
import { ArraySchema, MapSchema, Schema, StateView, type, view } from "@colyseus/schema";
import { WebSocketTransport } from "@colyseus/ws-transport";
import Matter from "matter-js";
import { finish, step } from "../../rig/steps.mjs";
import { start } from "./processes.mjs";

const TURNS = 5;
const SAVES = { table: 100, physics: 10 };
const CALLS = 2_000;

function typed(fields, Class = class extends Schema {}) {
  for (const [name, kind] of Object.entries(fields)) type(kind)(Class.prototype, name);
  return Class;
}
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

  async wait() {
    const done = Promise.resolve();
    for (let at = 0; at < CALLS; at++) await done;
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

  async wait() {}
}

async function serve(place) {
  const { ClusterDriver, ClusterPresence, Node } = await import(place.package);
  const { attach, movable, save } = await import(`${place.package}/colyseus`);
  const presence = new ClusterPresence({ alone: true });
  const server = new Server({
    greet: false,
    transport: new WebSocketTransport(),
    presence,
    driver: new ClusterDriver(presence),
  });
  server.define("table", movable(Table, { state: State }));
  server.define("physics", movable(Physics));
  attach(server);
  await server.listen(0, "127.0.0.1");
  const claims = Object.getPrototypeOf(await new Node(presence).claim("probe"));
  const [send, last] = [claims.save, {}];
  claims.save = function (bytes) {
    Object.assign(last, { at: performance.now(), bytes: bytes.length });
    return send.call(this, bytes);
  };
  process.on("message", async ({ id, args: [roomId] }) => {
    const [room, times] = [matchMaker.getLocalRoomById(roomId), []];
    while (times.length < SAVES[room.roomName]) {
      room.nextTurn();
      const begin = performance.now();
      await save(room);
      times.push(last.at - begin);
    }
    const begin = performance.now();
    await room.wait();
    process.send({ id, result: { times, bytes: last.bytes, awaitMs: (performance.now() - begin) / CALLS } });
  });
  process
    .on("disconnect", () => process.exit(1))
    .send({ ready: `ws://127.0.0.1:${server.transport.server.address().port}` });
}

async function measure(type) {
  const sides = [];
  for (const name of ["quorate-0.4.0", "quorate"]) {
    const side = { name, turns: [], ...(await start({ file: "saving.mjs", package: name })) };
    for (let seat = 0; seat < 4; seat++) side.roomId = (await side.client.joinOrCreate(type)).roomId;
    sides.push(side);
  }
  for (let turn = 0; turn < TURNS; turn++)
    for (const side of sides) side.turns.push(await side.ask("measure", side.roomId));
  const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];
  for (const { name, turns } of sides) {
    const [saveMs, awaitMs] = [median(turns.flatMap(({ times }) => times)), median(turns.map((turn) => turn.awaitMs))];
    const ofAwait = type === "table" ? `; an await ${(awaitMs * 1000).toFixed(1)} µs` : "";
    console.log(
      `figure: ${type} with ${name}: a save ${saveMs.toFixed(2)} ms, ${turns[0].bytes} bytes${ofAwait}; load ${loadavg()[0].toFixed(1)}`,
    );
  }
}

if (process.send) await serve(JSON.parse(process.argv[2]));
else {
  for (const type of Object.keys(SAVES)) await step(`saves of the room '${type}'`, () => measure(type), 90_000);
  finish();
}
