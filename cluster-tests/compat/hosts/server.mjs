// The game of the recipes. RELEASE names the release, and FLAW makes it a broken one.
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { defineRoom, matchMaker, Room } from "@colyseus/core";
import { defineServer, movable } from "quorate/colyseus";

const { FLAW, PORT, RELEASE } = process.env;

class Counter extends Room {
  count = 0;

  onCreate() {
    this.onMessage("add", (client) => {
      client.send("added", { count: ++this.count, release: Number(RELEASE), host: hostname() });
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
