// Rooms whose errors and timers are compared before and after a move. A server of `game.mjs` imports this.
import { EventEmitter } from "node:events";
import { createRequire } from "node:module";

const require = createRequire(new URL("../../examples/colyseus/package.json", import.meta.url));
const { Room, logger, matchMaker } = require("@colyseus/core");
const { movable, testMove } = require("quorate/colyseus");

const bus = new EventEmitter();
const heard = [];
const note = (text) => void heard.push(text);

/** Fails once, at the `place` and in the `way` that a player names. */
class Faulty extends Room {
  onCreate() {
    this.onMessage("fail", (_, { place, way }) => {
      Object.assign(this, { place, way });
      if (place === "immediate") setImmediate(() => this.reach("immediate"));
      this.presence.publish(this.roomId, 0);
      return this.reach("handler");
    });
    this.setSimulationInterval(() => this.reach("loop"), 5);
    // The clock runs its newest timer first.
    this.clock.setInterval(() => this.follow(), 0);
    this.clock.setInterval(() => this.reach("clock"), 0);
    this.timer = setInterval(() => this.reach("timer"), 5);
    this.presence.subscribe(this.roomId, () => this.reach("subscription"));
    bus.on("pulse", () => this.reach("listener"));
    bus.on("pulse", () => this.follow());
    this.patchRate = 5;
  }

  onBeforePatch() {
    return this.reach("patch");
  }

  reach(place) {
    if (place !== this.place) return undefined;
    this.place = undefined;
    if (place === "clock" || place === "listener") this.heardBefore = heard.length;
    const error = this.way.endsWith("text") ? place : new Error(place);
    if (this.way.startsWith("throw")) throw error;
    return Promise.reject(error);
  }

  /** Shows whether the rest of a tick or an event has run before the listeners. */
  follow() {
    if (this.heardBefore === heard.length) note("went on");
  }

  onDispose() {
    clearInterval(this.timer);
  }
}

class Catching extends Faulty {
  onUncaughtException(error, method) {
    note(`room ${method} ${error.message}`);
  }
}

/** Keeps its intervals as numbers and texts. */
class Numbered extends Room {
  ticks = {};
  ids = {};

  onCreate() {
    this.begin("created");
  }

  begin(name) {
    const timer = setInterval(() => (this.ticks[name] = (this.ticks[name] ?? 0) + 1), 5);
    this.ids[name] = name === "text" ? `${timer}` : Number(timer);
  }

  end(...names) {
    for (const name of names) clearInterval(this.ids[name]);
    this.ticks = {};
  }

  ticking() {
    return this.ticks.kept > 3 && Object.keys(this.ticks).sort();
  }
}

// With `classes`, `testMove` starts no second process.
for (const Class of [Faulty, Catching, Numbered])
  matchMaker.defineRoomType(Class.name, movable(Class, { leaveOut: ["heard"], classes: [Class] }));
bus.setMaxListeners(0);
setInterval(() => bus.emit("pulse"), 5);
console.info = () => {};
logger.error = () => note("Colyseus");
process.removeAllListeners("warning");

export function listen(...events) {
  for (const event of events)
    process.on(event, (error, origin) =>
      note(`${event} ${error.code ?? error.message ?? error} ${typeof origin === "string" ? origin : ""}`.trim()),
    );
}

/** Adds a listener that ends the process unless there is another, as error trackers do. */
export function track() {
  process.on("uncaughtException", () => {
    note("a tracker");
    if (process.listeners("uncaughtException").length === 1) process.exit(1);
  });
}

let taken = 0;
export const takeHeard = () => heard.length > taken && heard.slice(taken, (taken = heard.length));

export async function move(roomId, sessionId) {
  await testMove(matchMaker.getLocalRoomById(roomId), { clients: [{ sessionId, reconnection: {} }] });
}

export const call = (roomId, method, ...args) => matchMaker.getLocalRoomById(roomId)[method](...args);
