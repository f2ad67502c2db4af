// One process of a game whose rooms move, as PM2 starts it. All processes share one port.
// `developer.mjs` has the checks.
import { existsSync } from "node:fs";
import { Room, Server } from "@colyseus/core";
import { WebSocketTransport } from "@colyseus/ws-transport";
import { ClusterDriver, ClusterPresence } from "quorate";
import { attach, movable } from "quorate/colyseus";

const presence = new ClusterPresence({ host: "games-1" });

class Arena extends Room {
  maxClients = 4;

  onCreate() {
    this.onMessage("hit", (client) =>
      Promise.allSettled([presence.hincrby("hits", client.sessionId, 1), presence.publish("hits", this.roomId)]),
    );
    this.onMessage("hang", (_client, file) => {
      while (existsSync(file));
    });
  }
}

class Duel extends Arena {
  maxClients = 2;
}

const server = new Server({
  greet: false,
  transport: new WebSocketTransport(),
  presence,
  driver: new ClusterDriver(presence),
});
server.define("arena", movable(Arena));
server.define("duel", movable(Duel));
attach(server);
await presence.subscribe("hits", () => {});
await server.listen(Number(process.env.GAME_PORT), "127.0.0.1");
process.send?.("ready");
