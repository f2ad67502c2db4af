// The game of the recipes and of the machines. RELEASE names the release, and FLAW makes it a broken one.
// With PUBLIC_ADDRESS, it uses only the presence and the driver: its rooms stay in their process, and it answers the
// test's calls.
import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { defineRoom, matchMaker, Room, Server } from "@colyseus/core";
import { answer } from "../rig/answer.mjs";

const { FLAW, PORT, PUBLIC_ADDRESS, RELEASE } = process.env;
const MEGABYTE = 1_000_000;

class Counter extends Room {
  maxClients = 8;
  count = 0;

  onCreate() {
    this.onMessage("add", (client) => {
      client.send("added", { count: ++this.count, release: Number(RELEASE), host: hostname() });
    });
    this.onMessage("fill", async (client, megabytes) => {
      for (let index = 0; index < megabytes; index++) {
        await this.presence.set(`ballast:${index}`, randomBytes(MEGABYTE / 2).toString("hex"));
      }
      client.send("fill", megabytes);
    });
    this.onMessage("weigh", async (client, megabytes) => {
      let bytes = 0;
      for (let index = 0; index < megabytes; index++) {
        bytes += (await this.presence.get(`ballast:${index}`))?.length ?? 0;
      }
      client.send("weigh", bytes / MEGABYTE);
    });
  }
}

async function withMovableRooms() {
  const { defineServer, movable } = await import("quorate/colyseus");
  return defineServer({ greet: false, rooms: { counter: defineRoom(movable(Counter)) } });
}

async function withPlainRooms() {
  const { ClusterDriver, ClusterPresence } = await import("quorate");
  const presence = new ClusterPresence();
  const server = new Server({
    greet: false,
    presence,
    driver: new ClusterDriver(presence),
    publicAddress: PUBLIC_ADDRESS,
  });
  server.define("counter", Counter).filterBy(["mode"]).enableRealtimeListing();
  return server;
}

const server = await (PUBLIC_ADDRESS ? withPlainRooms() : withMovableRooms());
if (FLAW === "throws") {
  await sleep(500);
  throw new Error("a bug of this release");
}
if (FLAW === "killed") {
  // The reply proves that the node has joined. The wait gives it time to get a vote.
  await matchMaker.presence.incr("joined");
  await sleep(2000);
  process.kill(process.pid, "SIGKILL");
}
await server.listen(Number(PORT ?? 2567));
if (PUBLIC_ADDRESS) {
  answer({
    processId: () => matchMaker.processId,
    status: () => matchMaker.presence.handle.status(),
    rooms: () => matchMaker.query({}),
    createHere: async () => (await matchMaker.handleCreateRoom("counter", { mode: "stay" })).roomId,
    presence: (method, ...args) => matchMaker.presence[method](...args),
  });
}
