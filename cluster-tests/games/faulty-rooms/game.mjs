// A game in which each input adds a point. A player can give the room a bug, which is then a part of its save.
import { execFileSync } from "node:child_process";
import { constants } from "node:os";
import { setImmediate as nextTurn } from "node:timers/promises";
import { defineRoom, Room } from "@colyseus/core";
import { WebSocketTransport } from "@colyseus/ws-transport";
import { defineServer, movable, save } from "quorate/colyseus";
import { answer } from "../../rig/answer.mjs";

/** Long enough for the timer to be saved, and for the save to reach a store. */
const ROUND_MS = 4000;

const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const numbers = (count) => new Array(count).fill(0.5);

function strike(bug) {
  if (process.env.IS_FIXED) return;
  // Without the pause, the loop would take a whole CPU from the other processes.
  if (bug === "loop") for (;;) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000);
  if (bug === "exit") process.exit(1);
  if (bug === "abort") process.abort();
  // Unlike `process.kill`, this gives JavaScript no notice, like a crash in an addon.
  if (bug === "native crash") process._kill(process.pid, constants.signals.SIGSEGV);
  // Like the kernel, when a container takes its memory faster than the monitor looks.
  if (bug === "unseen kill") process._kill(process.pid, constants.signals.SIGKILL);
  if (bug === "native hang") execFileSync("tail", [`--pid=${process.pid}`, "-f", "/dev/null"]);
  if (bug === "full heap") for (const all = []; ;) all.push({ cards: numbers(20) });
  if (bug === "fatal error") throw new Error("a mistake in the game");
}

class Game extends Room {
  score = 0;
  history = [];

  onCreate(options, { restored }) {
    this.patchRate = 200;
    if (restored) strike(options.bug);
    this.onMessage("input", (client, input) => client.send("answer", { input, score: ++this.score }));
    this.onMessage("message", (_, bug) => strike(bug));
    this.onMessage("timer", (_, bug) => this.clock.setTimeout(() => strike(bug), ROUND_MS));
    this.onMessage("await", (_, bug) => this.clock.setTimeout(() => this.load(bug), ROUND_MS));
    this.onMessage("slow timer", (_, bug) => this.clock.setTimeout(() => block(500) && strike(bug), ROUND_MS));
    this.onMessage("busy loop", (_, bug) => {
      const dueAt = this.clock.elapsedTime + ROUND_MS;
      this.setSimulationInterval(() => block(20) && this.clock.elapsedTime > dueAt && strike(bug), 25);
    });
    this.onMessage("leave", (_, bug) => (this.bugOfLeave = bug));
    this.onMessage("leak", () => this.clock.setInterval(() => this.history.push(numbers(200_000)), 200));
    this.onMessage("garbage", () => this.clock.setInterval(() => numbers(1_000_000), 500));
    this.onMessage("busy", () => this.setSimulationInterval(() => block(20), 25));
    this.onMessage("save", (client) => this.confirmSave(client));
  }

  async confirmSave(client) {
    const failure = await save(this, { strict: true }).catch(String);
    client.send("saved", { failure });
  }

  onLeave() {
    strike(this.bugOfLeave);
  }

  async load(bug) {
    await nextTurn();
    while (bug === "async loop" && !process.env.IS_FIXED) await undefined;
    strike(bug);
  }
}

const server = defineServer({
  greet: false,
  transport: new WebSocketTransport(),
  rooms: { game: defineRoom(movable(Game, { leaveOut: ["history"] })) },
  quorate: { cluster: "faulty-rooms", hangTimeoutMs: 4000, ...JSON.parse(process.env.OPTIONS ?? "{}") },
});
process.prependListener("uncaughtException", (error) => {
  console.error(error);
  process.exit(1);
});
await server.listen(0, "127.0.0.1");
answer({}, { port: server.transport.server.address().port });
