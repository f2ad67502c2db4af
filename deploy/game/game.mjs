// A small Colyseus game: rooms in which players count together. Its processes are the cluster, and find each other by QUORATE_URL.
//   cp ../../bindings/node/npm/*.tgz . && npm install ./*.tgz && node game.mjs      (`npm run pack` in bindings/node makes the tarballs)
import { createServer } from "node:http";
import { matchMaker, Room, Server } from "@colyseus/core";
import { WebSocketTransport } from "@colyseus/ws-transport";
import { ClusterDriver, ClusterPresence, Node } from "quorate";

class Counter extends Room {
  maxClients = 8;
  count = 0;

  onCreate() {
    this.onMessage("add", () => this.broadcast("count", (this.count += 1)));
  }
}

const presence = new ClusterPresence();
const driver = new ClusterDriver(presence);
// Colyseus 0.16 does not wait for the cluster by itself.
await driver.boot();

/** The address by which this machine reaches the others. */
async function ownHost() {
  const node = new Node(presence);
  const { address } = (await node.status()).node;
  await node.leave();
  return address.replace(/:\d+$/, "");
}

// PM2 numbers the processes of a machine.
const port = Number(process.env.PORT ?? 2567) + Number(process.env.NODE_APP_INSTANCE ?? 0);
const http = createServer((_request, response) => response.end(`process ${matchMaker.processId}\n`));
const server = new Server({
  transport: new WebSocketTransport({ server: http }),
  presence,
  driver,
  // Any process finds a seat for a player, who then connects to the process that has the room.
  publicAddress: `${process.env.PUBLIC_HOST || (await ownHost())}:${port}`,
});
server.define("counter", Counter);
await server.listen(port);
process.send?.("ready");
console.log(`the game listens on port ${port}`);
