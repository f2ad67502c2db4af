// What the Colyseus tests share: steps and their count, waits with a deadline, game processes.
// Owns: starting, asking, killing a game process. Does not own: what is checked. Invariant: every wait has a deadline, and a
// failed step is printed as such.
import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import { within } from "../../rig/steps.mjs";

// The players' library has had another name up to Colyseus 0.16.
const { Client } = await import("@colyseus/sdk").catch(() => import("colyseus.js"));

export const list = (name) => (process.env[`QUORATE_TEST_${name}`] ?? "").split(",").filter(Boolean);
export const [nodes, https, pids] = [list("RESP"), list("HTTP"), list("PIDS").map(Number)];
export const isCluster = process.env.QUORATE_TEST_FLAVOUR === "quorate";
// The SDK tells the console about its reconnections, and of each connection that a killed process took along.
console.info = console.warn = () => {};

/** The game processes end with the test, however it ends. */
const children = new Set();
process.once("exit", () => children.forEach((child) => child.kill("SIGKILL")));

/**
 * A game process at a place (see `services.mjs`). The place may name another `file`, its `cwd` and `execArgv`, and words that
 * `enter` a namespace. `log` gets all that the process prints.
 */
export async function start(place, { env, log, deadline = 30_000 } = {}) {
  const child = fork(fileURLToPath(new URL(place.file ?? "rooms/counter.mjs", import.meta.url)), [JSON.stringify(place)], {
    cwd: place.cwd,
    execArgv: place.execArgv,
    ...(place.enter && { execPath: place.enter[0], execArgv: [...place.enter.slice(1), process.execPath] }),
    stdio: ["ignore", "pipe", "pipe", "ipc"],
    env,
  });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => ((output += text), log?.(text)));
  const waiting = new Map();
  child.once("exit", () => waiting.forEach(({ fail }) => place.file && fail(new Error("the game process has ended"))));
  let asked = 0;
  const ended = new Promise((resolve) => child.once("exit", (code, signal) => resolve({ code, signal })));
  ended.then(() => children.delete(child));
  children.add(child);
  const ready = await within(
    deadline,
    new Promise((resolve, reject) => {
      ended.then(({ code, signal }) => reject(new Error(`the game process ended with ${code ?? signal}:\n${output}`)));
      child.on("message", (message) => {
        if (message.ready) return resolve(message);
        // The monitor of PM2 sends reports, if it is installed.
        if (message.type) return;
        const { done, fail } = waiting.get(message.id);
        waiting.delete(message.id);
        if (message.error === undefined) done(message.result);
        else fail(new Error(message.error));
      });
    }),
  ).catch((error) => {
    child.kill("SIGKILL");
    throw new Error(`${error.message}\n${output}`);
  });
  const ask = (method, ...args) =>
    new Promise((done, fail) => {
      waiting.set(++asked, { done, fail });
      child.send({ id: asked, method, args }, (error) => error && fail(error));
    });
  return {
    ask,
    pid: child.pid,
    processId: ready.processId,
    address: ready.ready,
    kill: () => child.kill("SIGKILL"),
    signal: (name) => child.kill(name),
    ended,
    client: new Client(ready.ready),
    stop: async () => {
      if (child.exitCode !== null || child.signalCode !== null) return;
      ask("exit").catch(() => {});
      await within(5_000, ended).catch(() => child.kill("SIGKILL"));
    },
    output: () => output,
  };
}

/** As many game processes as asked for, started one after the other as a deployment does. */
export async function startAll(count, backend) {
  const sides = [];
  for (let index = 0; index < count; index++) sides.push(await start(backend.place(index)));
  return sides;
}

/** Lets a player's connection end for good, where the SDK would reconnect by itself. */
export const fragile = (room) => {
  if (room.reconnection) room.reconnection.enabled = false;
  return room;
};

export const heard = (room, type) => new Promise((resolve) => room.onMessage(type, resolve));
export const echo = async (room, text) => {
  const answer = heard(room, "echo");
  room.send("echo", text);
  assert.equal(await answer, text);
};
// Room messages of others are of no interest here; the SDK would warn of each.
export const quiet = (room) => (room.onMessage("*", () => {}), room);

