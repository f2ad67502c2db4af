// A small Colyseus game: rooms in which players count together. Its processes find each other's rooms through quorate's Redis port.
//   npm install && NODES=10.0.0.1,10.0.0.2,10.0.0.3 REDIS_PASSWORD_FILE=resp.password node game.mjs
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { matchMaker, Room, Server } from "@colyseus/core";
import { RedisDriver } from "@colyseus/redis-driver";
import { RedisPresence } from "@colyseus/redis-presence";
import { WebSocketTransport } from "@colyseus/ws-transport";

class Counter extends Room {
  maxClients = 8;
  count = 0;

  onCreate() {
    this.onMessage("add", () => this.broadcast("count", (this.count += 1)));
  }
}

const port = Number(process.env.PORT ?? 2567);
const passwordFile = process.env.REDIS_PASSWORD_FILE;
const password = passwordFile && readFileSync(passwordFile, "utf8").trim();
// Every node answers as a Sentinel, so the game moves to another node when its own dies.
const sentinels = (process.env.NODES ?? "127.0.0.1:6379").split(",").map((address) => {
  const [host, port = 6379] = address.split(":");
  return { host, port: Number(port) };
});
// A dead machine refuses nothing; it is silent. The timeouts, and listening for a new master, end the wait for it.
const redis = { sentinels, name: "mymaster", password, sentinelPassword: password, connectTimeout: 2000, sentinelCommandTimeout: 2000, failoverDetector: true };

const http = createServer(async (request, response) => {
  const rooms = await matchMaker.query({});
  response.setHeader("content-type", "text/plain");
  response.end(`${rooms.length} rooms in all processes; this one is ${matchMaker.processId}\n`);
});
const server = new Server({
  transport: new WebSocketTransport({ server: http }),
  presence: new RedisPresence(redis),
  driver: new RedisDriver(redis),
  // Any process finds a seat for a player, who then connects to the process that has the room.
  publicAddress: `${process.env.PUBLIC_HOST ?? "127.0.0.1"}:${port}`,
});
server.define("counter", Counter);
await server.listen(port);
await matchMaker.createRoom("counter", {});
console.log(`the game listens on port ${port}`);
