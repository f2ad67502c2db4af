// A Colyseus server with plain rooms, which uses ClusterPresence and ClusterDriver in place of Redis.
// It takes the flags of `quorate serve` and prints the same `ready` line, so the test treats it as any other node.
// Players connect by TCP to the address at which its node listens for UDP.
import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { matchMaker, Room, Server } from "@colyseus/core";
import { WebSocketTransport } from "@colyseus/ws-transport";
import { ClusterDriver, ClusterPresence, Node } from "quorate";

const names = ["name", "listen", "bootstrap-expect", "secret-file", "resp", "http", "config", "data-dir"];
const { values: flags } = parseArgs({
  options: {
    ...Object.fromEntries(names.map((name) => [name, { type: "string" }])),
    seed: { type: "string", multiple: true },
  },
});

class Table extends Room {
  maxClients = 4;
  /** The most players that the room has had at once. */
  players = 0;

  onCreate() {
    this.onMessage("count", (client) => {
      client.send("count", { host: Number(flags.name.slice(1)), players: this.players, seats: this.maxClients });
    });
    if (process.env.QUORATE_TEST_PLANT === "lost-listings") {
      this.clock.setTimeout(() => matchMaker.driver.remove(this.roomId), 15_000);
    }
  }

  onJoin() {
    this.players = Math.max(this.players, this.clients.length);
  }
}

const presence = new ClusterPresence({
  name: flags.name,
  listen: flags.listen,
  seeds: flags.seed,
  bootstrapExpect: Number(flags["bootstrap-expect"] ?? 1),
  secretFile: flags["secret-file"],
  dataDir: flags["data-dir"],
  redis: flags.resp,
  http: flags.http,
  config: readFileSync(flags.config, "utf8"),
});

/** The last read of each key. */
const lastReads = new Map();

/** Reads a key through the presence, which at the leader is a direct read. */
function read(key) {
  if (process.env.QUORATE_TEST_PLANT !== "stale-game-reads") return presence.get(key);
  const last = lastReads.get(key);
  lastReads.set(key, presence.get(key));
  return last ? lastReads.get(key).then(() => last) : lastReads.get(key);
}

const server = new Server({
  presence,
  driver: new ClusterDriver(presence),
  transport: new WebSocketTransport(),
  publicAddress: flags.listen,
  greet: false,
  express(app) {
    app.get("/rooms", async (_, response) => {
      const rooms = await matchMaker.query({ name: "table" });
      response.json(rooms.map((room) => room.roomId));
    });
    app.get("/keys/:key", ({ params }, response) =>
      read(params.key).then(
        (value) => response.json(value && Number(value)),
        (error) => response.status(503).json(error.message),
      ),
    );
  },
});
server.define("table", Table);

const node = await Node.start(presence);
const [host, port] = flags.listen.split(":");
await server.listen(Number(port), host);
const { http, redis } = await presence.ports.addresses();
console.log(`ready node=${(await node.status()).node.id} cluster=${flags.listen} resp=${redis} http=${http}`);
