// One process of the coin game, which `demo.mjs` starts. Its rooms move to another process when it ends.
import { fileURLToPath } from "node:url";
import { Room, Server } from "@colyseus/core";
import { schema, t } from "@colyseus/schema";
import { WebSocketTransport } from "@colyseus/ws-transport";
import express from "express";
import { ClusterDriver, ClusterPresence } from "quorate";
import { attach, movable } from "quorate/colyseus";

/** The width and height of the field. */
const SIZE = 100;
const STEP = 3;
const REACH = 5;
const name = process.argv[2] ?? `game-${process.pid}`;

const Player = schema({ x: t.number(), y: t.number(), toX: t.number(), toY: t.number(), coins: t.number() }, "Player");
const Field = schema({ players: t.map(Player), coinX: t.number(), coinY: t.number(), process: t.string() }, "Field");

const anywhere = () => REACH + Math.random() * (SIZE - 2 * REACH);
/** @param {unknown} value */
const isOnField = (value) => typeof value === "number" && value >= 0 && value <= SIZE;

class Coins extends Room {
  maxClients = 8;
  state = new Field({ coinX: anywhere(), coinY: anywhere(), process: name });

  onCreate() {
    this.onMessage("go", (client, to) => {
      if (isOnField(to?.x) && isOnField(to?.y))
        this.state.players.get(client.sessionId)?.assign({ toX: to.x, toY: to.y });
    });
    // For the demonstration only: a real game lets no player end a process.
    this.onMessage("replace", leave);
    this.onMessage("kill", () => process.kill(process.pid, "SIGKILL"));
    this.setSimulationInterval(() => this.step(), 50);
  }

  onRestoreRoom() {
    this.state.process = name;
  }

  /** @param {import("@colyseus/core").Client} client */
  onJoin(client) {
    const [x, y] = [anywhere(), anywhere()];
    this.state.players.set(client.sessionId, new Player({ x, y, toX: x, toY: y, coins: 0 }));
  }

  /** @param {import("@colyseus/core").Client} client */
  onLeave(client) {
    this.state.players.delete(client.sessionId);
  }

  step() {
    for (const player of this.state.players.values()) {
      const [dx, dy] = [player.toX - player.x, player.toY - player.y];
      const share = Math.min(1, STEP / Math.hypot(dx, dy));
      player.x += dx * share;
      player.y += dy * share;
      if (Math.hypot(this.state.coinX - player.x, this.state.coinY - player.y) < REACH) {
        player.coins++;
        this.state.assign({ coinX: anywhere(), coinY: anywhere() });
      }
    }
  }
}

/** Does what SIGTERM does in a deploy. Windows has no such signal. */
function leave() {
  process.send?.("leaving");
  void server.gracefullyShutdown();
}

/** @param {string} folder */
const files = (folder) => express.static(fileURLToPath(new URL(folder, import.meta.url)));

const presence = new ClusterPresence({ cluster: "coins", name });
const transport = new WebSocketTransport();
const server = new Server({
  greet: false,
  transport,
  presence,
  driver: new ClusterDriver(presence),
  express(app) {
    app.get("/", files("web"));
    app.use("/web", files("web"));
    app.use("/sdk", files("node_modules/@colyseus/sdk/dist"));
    app.use("/cluster", presence.ports.handler());
  },
});
server.define("coins", movable(Coins, { state: Field, saveEveryMs: 250 }));
attach(server);
process.on("disconnect", () => process.exit());
await server.listen(0, "127.0.0.1");
const address = /** @type {import("node:net").AddressInfo} */ (transport.server?.address());
if (process.send) process.send(address.port);
else console.log(`${name} listens at http://127.0.0.1:${address.port}`);
