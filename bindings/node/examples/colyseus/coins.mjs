// One process of the demo's game: `node coins.mjs [NAME] [PORT] [RELEASE_FILE]`.
// The room is ordinary Colyseus code. `defineServer` and `movable`, at the end, let it continue in another process.
import { readFileSync } from "node:fs";
import { defineRoom, Room } from "@colyseus/core";
import { schema, t } from "@colyseus/schema";
import { ClusterPresence } from "quorate";
import { defineServer, movable } from "quorate/colyseus";
import { HEIGHT, rulesOf, WIDTH } from "./web/rules.js";

const STEP_MS = 50;
const PLAYER_STEP = 1.8;
const BOT_STEP = 0.7;
const REACH = 4;
const MARGIN = 6;
const COINS = 5;

const [name = `game-${process.pid}`, port = "0", releaseFile] = process.argv.slice(2);
// A deploy changes this file. A process reads it only once, so only new processes have the new rules.
const release = releaseFile ? Number(readFileSync(releaseFile, "utf8")) : 1;
const { points } = rulesOf(release);

const Coin = schema({ x: t.number(), y: t.number() }, "Coin");
const Player = schema(
  { bot: t.string(), x: t.number(), y: t.number(), toX: t.number(), toY: t.number(), score: t.number() },
  "Player",
);
const Field = schema(
  { players: t.map(Player), coins: t.array(Coin), playedMs: t.number(), process: t.string(), release: t.number() },
  "Field",
);

/** @param {number} size */
const somewhere = (size) => MARGIN + Math.random() * (size - 2 * MARGIN);
const anywhere = () => ({ x: somewhere(WIDTH), y: somewhere(HEIGHT) });
/** @param {unknown} value @param {number} size */
const isWithin = (value, size) => typeof value === "number" && value >= 0 && value <= size;

class Coins extends Room {
  state = new Field({ playedMs: 0, process: name, release });

  onCreate() {
    for (let count = 0; count < COINS; count++) this.state.coins.push(new Coin(anywhere()));
    this.onMessage("go", (client, to) => {
      if (isWithin(to?.x, WIDTH) && isWithin(to?.y, HEIGHT))
        this.state.players.get(client.sessionId)?.assign({ toX: to.x, toY: to.y });
    });
    this.setSimulationInterval(() => this.step(), STEP_MS);
  }

  /** @param {import("@colyseus/core").Client} client @param {{ bot?: unknown }} [options] */
  onJoin(client, options) {
    const { x, y } = anywhere();
    const bot = typeof options?.bot === "string" ? options.bot.slice(0, 8) : "";
    this.state.players.set(client.sessionId, new Player({ bot, x, y, toX: x, toY: y, score: 0 }));
  }

  /** @param {import("@colyseus/core").Client} client */
  onLeave(client) {
    this.state.players.delete(client.sessionId);
  }

  step() {
    // The page shows where each room runs.
    this.state.assign({ process: name, release });
    this.state.playedMs += STEP_MS;
    for (const player of this.state.players.values()) {
      const dx = player.toX - player.x;
      const dy = player.toY - player.y;
      const share = Math.min(1, (player.bot ? BOT_STEP : PLAYER_STEP) / Math.hypot(dx, dy));
      player.x += dx * share;
      player.y += dy * share;
      for (const coin of this.state.coins) {
        if (Math.hypot(coin.x - player.x, coin.y - player.y) > REACH) continue;
        player.score += points;
        coin.assign(anywhere());
      }
    }
  }
}

// `defineServer` would create a presence, but the page at /cluster needs it too.
const presence = new ClusterPresence({ cluster: "coins", name });
const server = defineServer({
  greet: false,
  presence,
  rooms: { coins: defineRoom(movable(Coins, { state: Field, saveEveryMs: 500 })).filterBy(["title"]) },
  express(app) {
    app.get("/about", (_, response) => void response.json({ pid: process.pid, release }));
    app.use("/cluster", presence.ports.handler());
  },
});
await server.listen(Number(port), "127.0.0.1");
const address = /** @type {import("node:net").AddressInfo} */ (server.transport.server?.address());
console.log(`${name} listens at http://127.0.0.1:${address.port}`);
