// The game of the recipes. RELEASE names the release, and FLAW makes it a broken one.
import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { defineRoom, matchMaker, Room } from "@colyseus/core";
import { defineServer, movable } from "quorate/colyseus";

const { FLAW, PORT, RELEASE } = process.env;
const MEGABYTE = 1_000_000;

class Counter extends Room {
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

const server = defineServer({ greet: false, rooms: { counter: defineRoom(movable(Counter)) } });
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
