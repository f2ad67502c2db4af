// The Socket.IO game: each player is the member of a room with its name, and can call on the room of another player.
// It runs on Redis as the README of the Redis adapter says, or on quorate with the lines of quorate's README.
import { once } from "node:events";
import { Server } from "socket.io";

/** The default of both adapters for `fetchSockets`. A broadcast with acknowledgements has none. */
const ACK_TIMEOUT_MS = 5000;

async function onRedis(redisUrl) {
  const { createAdapter } = await import("@socket.io/redis-adapter");
  const { createClient } = await import("redis");
  const pubClient = createClient({ url: redisUrl });
  const subClient = pubClient.duplicate();
  await Promise.all([pubClient.connect(), subClient.connect()]);
  return new Server(0, { adapter: createAdapter(pubClient, subClient) });
}

async function onQuorate() {
  const { attach, createAdapter } = await import("quorate/socket.io");
  const io = new Server(0);
  io.adapter(createAdapter({ cluster: "my-game", isolateTests: true }));
  attach(io);
  return io;
}

/** Resolves to the port, once the game listens. */
export async function serve(redisUrl) {
  const io = redisUrl ? await onRedis(redisUrl) : await onQuorate();
  const calls = {
    fetchSockets: async (room) => (await io.in(room).fetchSockets()).map((socket) => socket.data.name),
    emitWithAck: (room) => io.timeout(ACK_TIMEOUT_MS).to(room).emitWithAck("roll call"),
    broadcast: (room, news) => io.to(room).emit("news", news),
  };
  io.on("connection", (socket) => {
    socket.data.name = socket.handshake.auth.name;
    socket.join(socket.data.name);
    socket.on("input", (input) => socket.emit("answer", { input }));
    socket.on("call", async ({ kind, room, news }, reply) => {
      try {
        reply({ names: await calls[kind](room, news) });
      } catch (error) {
        reply({ error: error.message });
      }
    });
  });
  if (!io.httpServer.listening) await once(io.httpServer, "listening");
  return io.httpServer.address().port;
}
