// One process of a game whose rooms move, as PM2 starts it. All processes share one port.
// `developer.mjs` has the checks.
import { existsSync } from "node:fs";
import { Room, matchMaker } from "@colyseus/core";
import { attach, movable } from "quorate/colyseus";
import { newServer, serve } from "../../games/colyseus/server.mjs";

class Arena extends Room {
  maxClients = 4;

  onCreate() {
    this.onMessage("hit", (client) =>
      Promise.allSettled([
        this.presence.hincrby("hits", client.sessionId, 1),
        this.presence.publish("hits", this.roomId),
      ]),
    );
    this.onMessage("hang", (_client, file) => {
      while (existsSync(file));
    });
  }
}

class Duel extends Arena {
  maxClients = 2;
}

const server = await newServer();
server.define("arena", movable(Arena));
server.define("duel", movable(Duel));
attach(server);
await matchMaker.presence.subscribe("hits", () => {});
await serve(server);
