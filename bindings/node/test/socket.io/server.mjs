// One Socket.IO server of a test, with quorate's adapter or that of Redis. It runs the functions that its parent sends.
// Invariant: it ends when its parent does.
import fs from "node:fs";
import { createServer } from "node:http";
import { ClusterPresence, Node } from "quorate";
import { allRooms, attach, createAdapter, roomMembers, roomSize } from "quorate/socket.io";
import { Server } from "socket.io";
import { answer, readSettings } from "../../../../cluster-tests/rig/answer.mjs";

const { adapter, redis, node: options, settings, server, isAttached, passSockets } = readSettings();
const http = createServer();
const io = new Server(http, server);
const node = adapter === "quorate" && options ? new Node(options) : undefined;
/** Connects to the node's Redis port. */
const store = async () => new (await import("ioredis")).Redis((node ?? new ClusterPresence()).ports.ioredis());
const emitter = async () => new (await import("@socket.io/redis-emitter")).Emitter(await store());
/** The first argument of a test's functions. `seen` is theirs to fill. */
const context = {
  io,
  http,
  node,
  fs,
  store,
  emitter,
  allRooms,
  createAdapter,
  roomMembers,
  roomSize,
  // Before 4.8, Socket.IO does not close its adapters.
  close: async () => void (await Promise.all([io.close(), io.of("/").adapter.close()])),
  seen: [],
  errors: [],
};

if (adapter === "quorate") {
  io.adapter(createAdapter(node, settings));
  if (isAttached) attach(io, { passSockets });
} else {
  const [{ createClient }, adapters] = await Promise.all([import("redis"), import("@socket.io/redis-adapter")]);
  const clients = await Promise.all(
    [0, 1].map(() => createClient({ socket: { host: "127.0.0.1", port: redis } }).connect()),
  );
  io.adapter(adapters.createAdapter(...clients));
}
io.of("/").adapter.on("error", (error) => context.errors.push(`${error.code} ${error.message}`));

function serve(socket) {
  if (!socket.recovered) socket.data = socket.handshake.auth.data ?? {};
  socket.on("join", async (rooms, done) => done(await socket.join(rooms)));
  socket.on("leave", async (room, done) => done(await socket.leave(room)));
  socket.on("echo", (value, done) => done(value));
  socket.on("say", (room, ...args) => socket.to(room).emit("said", ...args));
}
for (const name of ["/", "/other", /^\/dynamic-\d+$/]) io.of(name).on("connection", serve);

const calls = {
  run: (source, ...args) => (0, eval)(`(${source})`)(context, ...args),
  async listen() {
    await new Promise((resolve) => http.listen(0, "127.0.0.1", resolve));
    await node?.ready();
    return { port: http.address().port, address: (await node?.status())?.node.address };
  },
};
answer(calls, {}, () => context.isClosing || process.exit(0));
