// One game process as PM2 starts it, with a port of its own from the list in PORTS.
// Owns: a room that writes what players say and tells them once it is written. Does not own: checks. Invariant: a player is told
// of a write only after the cluster has acknowledged it.
import { Room, Server } from "@colyseus/core";
import { WebSocketTransport } from "@colyseus/ws-transport";
import { services } from "./services.mjs";

const port = Number(process.env.PORTS.split(",")[Number(process.env.NODE_APP_INSTANCE)]);
const { presence, driver } = await services({ cluster: {} });

class Ledger extends Room {
  maxClients = 8;

  onCreate() {
    this.onMessage("write", async (client, id) => {
      await presence.hset("written", id, String(port));
      client.send("written", id);
    });
    this.onMessage("read", async (client) => client.send("all", Object.keys(await presence.hgetall("written"))));
  }
}

const server = new Server({
  greet: false,
  transport: new WebSocketTransport(),
  presence,
  driver,
  publicAddress: `127.0.0.1:${port}`,
});
server.define("ledger", Ledger);
await server.listen(port, "127.0.0.1");
process.send?.("ready");
