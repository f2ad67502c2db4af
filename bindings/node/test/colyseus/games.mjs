// Colyseus servers in processes of their own, and stock clients for them.
// Invariant: all of them end with their test.
import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { Member, place, until } from "../cluster.mjs";

const GAME = fileURLToPath(new URL("game.mjs", import.meta.url));
export const EXAMPLE = new URL("../../examples/colyseus/", import.meta.url);

/** The options of a test that needs Colyseus. */
export const COLYSEUS = {
  skip: !existsSync(new URL("node_modules/@colyseus/sdk", EXAMPLE)) && "needs `npm install` in examples/colyseus",
};

/** Starts a server with these options of `defineServer`, and waits until its health check passes. */
export async function startGame(t, options, env = {}, more = {}) {
  // The example's `quorate` is a link to this package, which must load the example's Colyseus.
  const own = { NODE_OPTIONS: "--preserve-symlinks", QUORATE_LOG: "off", TMPDIR: place() };
  const game = new Member(options, { ...own, ...env }, { program: GAME, ...more });
  t.after(() => game.kill());
  Object.assign(game, await game.call("listen"));
  game.url = `http://127.0.0.1:${game.port}`;
  await until("the server is ready", async () => (await fetch(`${game.url}/__ready`)).ok, 30_000);
  return game;
}

/** Creates or joins a room, and returns the client's side of it. Its `add` resolves to the next answer of the room. */
export async function play(t, game, name, method = "create") {
  t.mock.method(console, "info", () => {});
  const { Client } = createRequire(EXAMPLE)("@colyseus/sdk");
  const room = await new Client(game.url)[method](name);
  t.after(() => (room.reconnection.maxRetries = 0));
  room.reconnection.maxDelay = 500;
  const answers = [];
  room.onMessage("added", (answer) => answers.push(answer));
  room.onError(() => {});
  room.add = () => {
    room.send("add");
    return until("the room answers", () => answers.shift(), 30_000);
  };
  return room;
}
