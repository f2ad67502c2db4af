// A small Colyseus game, in which the players of a room count together. Its processes find each other by QUORATE_URL.
// Any of them accepts any player, and a room moves when its process ends.
//   npm install --no-save ../../bindings/node/npm/quorate-[0-9]*.tgz && node game.mjs      (after `npm run pack` in bindings/node)
import { defineRoom, Room } from "@colyseus/core";
import { schema, t } from "@colyseus/schema";
import { WebSocketTransport } from "@colyseus/ws-transport";
import { defineServer, movable } from "quorate/colyseus";

const State = schema({ count: t.number() }, "State");

class Counter extends Room {
  maxClients = 4;

  onCreate() {
    this.state = new State({ count: 0 });
    this.onMessage("add", async (client) => {
      this.state.count++;
      // A write fails while the fleet has no majority. An uncaught error would end the process.
      const total = await this.presence.incr("total").catch(() => null);
      client.send("added", { total });
    });
  }
}

const transport = new WebSocketTransport();
// A TCP balancer cannot move a connection that is kept alive, so its next join could reach a process that is stopping.
transport.server.maxRequestsPerSocket = 1;

const server = defineServer({
  transport,
  rooms: { counter: defineRoom(movable(Counter, { state: State })) },
  // A container cannot see its real machine. With that name, votes and copies are spread over machines.
  quorate: { host: process.env.MACHINE },
});
// The port opens once the process has joined the fleet.
await server.listen(Number(process.env.PORT ?? 2567));
process.send?.("ready");
