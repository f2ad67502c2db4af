// A game process for play-cost.mjs, with plain Colyseus or with the README's lines.
import { readFileSync } from "node:fs";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { Room, matchMaker } from "@colyseus/core";
import { ArraySchema, Encoder, MapSchema } from "@colyseus/schema";
import { typed } from "../../cluster-tests/games/colyseus/rooms/typed.mjs";
import { load, newServer, place, serve } from "../../cluster-tests/games/colyseus/server.mjs";

const ENTITIES = 200;
const TICK_MS = 50;
const TURN_LIMIT_MS = 600_000;
const BULLET_MS = 2_000;
const WARM_UP_TICKS = 300;
const CROWD = 5_000;
Encoder.BUFFER_SIZE = 64 * (place.game === "Crowd" ? CROWD : ENTITIES);

const Entity = typed({ x: "float32", y: "float32", angle: "float32", health: "uint8" });
const World = typed({ players: { map: Entity }, entities: { map: Entity }, bullets: { map: Entity } });
const Card = typed({ rank: "uint8", suit: "uint8", place: "uint8" });
const Board = typed({ cards: [Card], scores: { map: "number" }, turn: "uint16" });

function newEntity(isMoving) {
  const entity = new Entity().assign({ x: Math.random() * 1000, y: Math.random() * 1000, angle: 0, health: 100 });
  return Object.assign(entity, { isMoving, vx: Math.random(), vy: Math.random() });
}

/** At each tick, the players and a quarter of the entities move. Two entities a second are replaced. */
class Arena extends Room {
  autoDispose = false;
  ticks = 0;
  made = 0;

  onCreate() {
    this.state = new World().assign({ players: new MapSchema(), entities: new MapSchema(), bullets: new MapSchema() });
    while (this.made < ENTITIES) this.addEntity();
    this.onMessage("input", (client, [vx, vy, wantsAnswer]) => {
      Object.assign(this.state.players.get(client.sessionId), { vx: vx - 4.5, vy: vy - 4.5 });
      if (wantsAnswer) client.send("answer");
    });
    this.setSimulationInterval((ms) => this.step(ms), TICK_MS);
  }

  onJoin({ sessionId }) {
    this.state.players.set(sessionId, newEntity(true));
  }

  addEntity() {
    this.state.entities.set(`e${this.made}`, newEntity(this.made++ % 4 === 0));
  }

  step(ms) {
    const move = (one) => {
      if (!one.isMoving) return;
      one.x = (one.x + (one.vx * ms) / 10 + 1000) % 1000;
      one.y = (one.y + (one.vy * ms) / 10 + 1000) % 1000;
      one.angle = Math.atan2(one.vy, one.vx);
    };
    this.state.players.forEach(move);
    this.state.entities.forEach(move);
    if (++this.ticks % 10 !== 0) return;
    this.state.entities.delete(`e${this.made - ENTITIES}`);
    this.addEntity();
  }
}

/** Fires a bullet at each tick, and tests each bullet against each entity. */
class Shooter extends Arena {
  hits = 0;

  step(ms) {
    super.step(ms);
    const { bullets, entities } = this.state;
    const key = String(this.ticks);
    if (bullets.size < BULLET_MS / TICK_MS) {
      bullets.set(key, newEntity(false));
      this.clock.setTimeout(() => this.state.bullets.delete(key), BULLET_MS);
    }
    const places = [...entities.values()].map((entity) => [entity.x, entity.y]);
    bullets.forEach(({ x, y }) => {
      for (const place of places) if (this.isHit(place[0] - x, place[1] - y)) this.hits++;
    });
  }

  isHit(dx, dy) {
    return dx * dx + dy * dy < 100;
  }
}

/** A large arena without a game loop, whose saves are timed. */
class Crowd extends Arena {
  onCreate() {
    super.onCreate();
    this.setSimulationInterval(undefined);
    while (this.made < CROWD) this.addEntity();
  }
}

/** Each method with a parameter `count` repeats one step. */
class Calls extends Room {
  autoDispose = false;
  sum = 0;

  add(number) {
    this.sum += number & 1;
  }

  async load() {}

  callMethod(count) {
    while (count-- > 0) this.add(count);
  }

  async awaitValue(count) {
    while (count-- > 0) await count;
  }

  async awaitMethod(count) {
    while (count-- > 0) await this.load();
  }

  async awaitPromise(count) {
    while (count-- > 0) await Promise.resolve();
  }

  startTimer(count) {
    while (count-- > 0) clearTimeout(setTimeout(() => this.load(), TICK_MS));
  }
}

/** A card game. Nothing happens between moves, but each turn has a time limit. */
class Table extends Room {
  autoDispose = false;
  moves = [];

  onCreate() {
    const cards = Array.from({ length: 52 }, (_, at) => new Card().assign({ rank: at % 13, suit: at % 4, place: 0 }));
    this.state = new Board().assign({ cards: new ArraySchema(...cards), scores: new MapSchema(), turn: 0 });
    this.onMessage("input", (client, [card, place]) => {
      this.state.cards[card].place = place;
      this.state.scores.set(client.sessionId, this.state.turn);
      this.moves = [...this.moves.slice(-9), { by: client.sessionId, card, place }];
      this.nextTurn();
      client.send("answer");
    });
    this.nextTurn();
  }

  onJoin({ sessionId }) {
    this.state.scores.set(sessionId, 0);
  }

  onLeave({ sessionId }) {
    this.state.scores.delete(sessionId);
  }

  nextTurn() {
    this.state.turn++;
    this.timer?.clear();
    this.timer = this.clock.setTimeout(() => this.nextTurn(), TURN_LIMIT_MS);
  }
}

const moving = place.cluster && (await load("quorate/colyseus"));
const server = await newServer();
const Game = { Arena, Calls, Crowd, Shooter, Table }[place.game];
server.define(place.game, moving ? moving.movable(Game, { saveEveryMs: 1_000, ...place.options }) : Game);
moving?.attach(server, process.env.FLY_MACHINE_ID ? { flyReplay: true } : {});

/** Returns the CPU time of this thread in microseconds. */
function threadTime() {
  // This call makes the kernel bring the figure up to date.
  process.cpuUsage();
  return parseInt(readFileSync("/proc/thread-self/schedstat", "utf8")) / 1000;
}

const roomIds = [];
const tickDelays = [];
await serve(server, {
  /** Spreads the creations over a second. At even gaps, the rooms' timers would share a few wakeups, unlike in real games. */
  async open(count) {
    for (const begin = performance.now(); roomIds.length < count;) {
      await sleep(Math.max(0, begin + ((roomIds.length + Math.random()) * 1000) / count - performance.now()));
      roomIds.push((await matchMaker.handleCreateRoom(place.game, {})).roomId);
    }
    return roomIds;
  },
  /** Runs ticks and saves without a pause, so that V8 compiles their code. */
  async warmUp() {
    for (let at = 0; at < WARM_UP_TICKS; at++) {
      const room = matchMaker.getLocalRoomById(roomIds[at % roomIds.length]);
      room.step?.(TICK_MS);
      room.broadcastPatch();
      await (moving && at % 10 === 0 ? moving.save(room) : nextTurn());
    }
  },
  watchTicks() {
    for (const { clock, step } of roomIds.map((id) => matchMaker.getLocalRoomById(id))) {
      const tick = clock.tick.bind(clock);
      if (!step) continue;
      clock.tick = () => {
        tick();
        tickDelays.push(clock.deltaTime - TICK_MS);
      };
    }
  },
  tickDelays: () => tickDelays,
  /** Returns the CPU time in microseconds of one step of `Calls`, or of one save. */
  async time(method, count) {
    const room = matchMaker.getLocalRoomById(roomIds[0]);
    room.step?.(TICK_MS);
    room.broadcastPatch();
    const begin = threadTime();
    await (method === "save" ? moving.save(room) : room[method](count));
    return (threadTime() - begin) / count;
  },
});
