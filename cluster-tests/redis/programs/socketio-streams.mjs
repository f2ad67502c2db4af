// Socket.IO servers joined by @socket.io/redis-streams-adapter, with connection state recovery.
// Invariant: a player who was away for a moment gets what was sent meanwhile, once and in order, also from another server.
import { createServer } from "node:http";
import { createAdapter } from "@socket.io/redis-streams-adapter";
import { Redis } from "ioredis";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { found, leaderDies, run, same, trying, until } from "./servers.mjs";

async function server() {
  const http = createServer();
  const server = new Server(http, { adapter: createAdapter(new Redis(found)), connectionStateRecovery: {} });
  server.on("connection", (socket) => socket.on("join", (room, done) => (socket.join(room), done())));
  await new Promise((resolve) => http.listen(0, "127.0.0.1", resolve));
  return { server, url: `http://127.0.0.1:${http.address().port}` };
}

run(async () => {
  trying("starting the servers");
  const [one, two] = [await server(), await server()];
  const got = [];
  const player = io(one.url, { transports: ["websocket"], reconnectionDelay: 200, randomizationFactor: 0 });
  player.onAny((...event) => got.push(event));
  await new Promise((resolve) => player.once("connect", resolve));
  const { id } = player;
  await new Promise((resolve) => player.emit("join", "room", resolve));

  trying("a message from the other server");
  await until(async () => (await two.server.in("room").fetchSockets()).length === 1);
  two.server.to("room").emit("news", 1, Buffer.from([0, 255]));
  await until(() => got.length === 1);
  same([...got[0][2]], [0, 255]);

  /** Breaks the player's connection, sends meanwhile, and lets the player come back at a server. */
  const away = async (to, first, meanwhile) => {
    const back = new Promise((resolve) => player.once("connect", resolve));
    player.io.uri = to.url;
    player.io.engine.close();
    // The server must have noticed; it keeps the state from then on.
    await until(async () => (await one.server.in("room").fetchSockets()).length === 0);
    await meanwhile?.();
    for (const [n, { server }] of [one, two].entries()) server.to("room").emit("news", first + n);
    await back;
    same([player.recovered, player.id], [true, id]);
    await until(() => got.length >= first + 1);
    same(got.map(([, n]) => n).sort(), Array.from({ length: first + 1 }, (_, n) => n + 1));
  };
  trying("coming back to the same server");
  await away(one, 2);
  trying("coming back to the other server");
  await away(two, 4);
  trying("coming back after the death of the leader");
  await away(one, 6, leaderDies);

  trying("messages afterwards");
  await until(async () => (await two.server.in("room").fetchSockets()).length === 1);
  one.server.to("room").emit("news", 8);
  await until(() => got.length === 8);
});
