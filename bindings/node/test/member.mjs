// One process of a test's cluster: does what it is told by its parent and says what it came to.
// Owns: the messages that it has received. Does not own: any check. Invariant: it ends when its parent does.
import { once } from "node:events";
import { existsSync } from "node:fs";
import { ClusterDriver, ClusterPresence, Node } from "quorate";
import { answer, readSettings } from "../../../cluster-tests/rig/answer.mjs";

const presence = new ClusterPresence(readSettings());
const node = new Node(presence);
const driver = new ClusterDriver(presence);
const received = [];
const lobby = new Set();
let counting;
let held;
const runs = [];
let withdraw;
let hasSurvived = false;

const own = {
  listen: (topic) => presence.subscribe(topic, (data) => received.push([topic, data])).then(() => true),
  received: () => received,
  /** @param {NodeJS.Signals} signal */
  survive: (signal) => void process.once(signal, () => (hasSurvived = true)),
  awaitsSecondSignal: () => hasSurvived && process.listeners("SIGTERM").some(({ name }) => name === "#onSecondSignal"),
  addresses: () => presence.ports.addresses(),
  publishMany(topics, count) {
    for (let at = 0; at < count; at += 1) presence.publish(topics[at % topics.length], at);
    return presence.handle.flush();
  },
  pushMany(key, count) {
    for (let at = 0; at < count; at += 1) presence.rpush(key, String(at));
    return presence.handle.flush();
  },
  increment: (key, count) => Promise.all(Array.from({ length: count }, () => presence.hincrbyex(key, "f", 1, 60))),
  /** Increments without a pause, until `counted` ends it and tells how many had their effect, and of how many that is not known. */
  count(key) {
    counting = { isOver: false, acknowledged: 0, unknown: 0 };
    counting.end = (async () => {
      while (!counting.isOver) {
        await presence.incr(key).then(() => (counting.acknowledged += 1), () => (counting.unknown += 1));
      }
    })();
  },
  async counted() {
    counting.isOver = true;
    await counting.end;
    return [counting.acknowledged, counting.unknown];
  },
  /** Sends commands in turn until one fails. `#` stands for a number, and `V` for a value of `size` bytes that begins with it. */
  async fill(commands, size) {
    for (let at = 0; ; at += 1) {
      const value = String(at).padEnd(size, "x");
      const words = commands[at % commands.length].map((word) => (word === "V" ? value : word.replace("#", at)));
      await node.command(...words);
    }
  },
  persist: (room) => driver.persist(room),
  rooms: async () => (await driver.query()).map((room) => room.roomId),
  /** Blocks the event loop until a file exists. Then removes a room and lists the others, before the loop has turned. */
  hang(file, roomId) {
    while (!existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
    return Promise.all([driver.remove(roomId), own.rooms()]);
  },
  /** Computes until a file exists. */
  spin(file) {
    while (!existsSync(file));
  },
  cleanup: (processId) => driver.cleanup(processId),
  /** Cleans up after a process again and again, with several calls in flight, until `counted` ends it. */
  keepCleaning(processId) {
    counting = { isOver: false };
    const clean = async () => {
      while (!counting.isOver) await driver.cleanup(processId);
    };
    counting.end = Promise.all([clean(), clean(), clean()]);
  },
  /** Answers Colyseus' health checks for a process. */
  async takeCalls(processId) {
    await presence.subscribe(`p:${processId}`, ([, request]) => presence.publish(`ipc:${request}`, [0, true]));
  },
  /** Looks up each room that it is told of, and catches no error, as Colyseus' lobby does. */
  async openLobby() {
    await presence.subscribe("$lobby", async (message) => {
      const [roomId, isGone] = message.split(",");
      if (isGone === "0" && (await driver.query({ roomId })).length > 0) lobby.add(roomId);
      else lobby.delete(roomId);
    });
  },
  lobby: () => [...lobby].sort(),
  /** Makes a call whose error nothing catches. Resolves to the next warning of an uncaught error. */
  incrementCarelessly(key) {
    presence.incr(key).then(() => {});
    return new Promise((resolve) => process.on("warning", ({ message }) => /nothing catches/.test(message) && resolve(message)));
  },
  seat: async (filter) => (await driver.findOne({ name: "game", locked: false, private: false, ...filter }))?.roomId ?? null,
  /** Opens a life sign with the package's own module, whose path the test gives. */
  openSign: async (path) => (await (await import(path)).openSign(presence.handle.shared)).sign,
  bind: (key, value) => node.bound.set(key, value),
  bindField: (key, field, value) => node.bound.hset(key, field, value),
  respond: (channel) => node.respond(channel, (payload) => `${payload} from ${process.pid}`).then(() => process.pid),
  async hold(name, state) {
    held = await node.claim(name);
    await held.save(state);
    return held.epoch;
  },
  async saveWhenLost() {
    if (!held.lost.aborted) await new Promise((resolve) => held.lost.addEventListener("abort", resolve));
    return held.save("late").catch((error) => error.code);
  },
  /** Competes for a singleton whose job saves when it begins and when it is told to end. */
  async compete(name) {
    withdraw = await node.singleton(name, async (claim, signal) => {
      const run = { epoch: claim.epoch, saved: claim.saved?.toString() ?? "", isRunning: true };
      await claim.save(`begun by ${process.pid}`);
      runs.push(run);
      if (!signal.aborted) await once(signal, "abort");
      run.isRunning = false;
      await claim.save(`ended by ${process.pid}`).catch((error) => (run.error = error.code));
    });
  },
  runs: () => runs,
  withdraw: () => withdraw(),
  /** Ends the process as Colyseus does after a signal, which leaves the `Node` alone. */
  shutDownAtSignal: () => void process.once("SIGTERM", () => driver.shutdown().then(() => process.exit(0))),
  echo: () => node.listen("echo", (stream) => stream.on("error", () => {}).pipe(stream)).then(() => true),
  async shutdown() {
    presence.shutdown();
    await node.leave();
    setImmediate(() => process.disconnect());
  },
};

function find(name) {
  const [object, method] = name.split(".");
  if (method === undefined) return own[object];
  // It resolves to the presence, which cannot be sent.
  if (name === "presence.subscribe") return (...args) => presence.subscribe(...args).then(() => null);
  const target = object === "presence" ? presence : node;
  return target[method].bind(target);
}

answer(new Proxy({}, { get: (_, name) => find(name) }));
