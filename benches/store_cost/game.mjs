// The game of `run.mjs`: one container with a plain room and a movable one. It writes when its parent asks.
import { createRequire } from "node:module";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(join(process.argv[2], "bindings/node/examples/colyseus/package.json"));
const { Room, defineRoom } = require("@colyseus/core");
const { WebSocketTransport } = require("@colyseus/ws-transport");
const { defineServer, movable } = require("quorate/colyseus");

const rooms = {
  plain: defineRoom(class Plain extends Room {}),
  movable: defineRoom(movable(class Table extends Room {})),
};
const transport = new WebSocketTransport();
const server = defineServer({ rooms, transport, greet: false });
await server.listen(0, "127.0.0.1");

/** Starts `count` writes, `everyMs` apart, and returns how long each has taken. @param {number} count @param {number} everyMs */
function write(count, everyMs) {
  const timed = async (/** @type {unknown} */ _, /** @type {number} */ number) => {
    await sleep(number * everyMs);
    const start = performance.now();
    await server.options.presence.incr("gold");
    return performance.now() - start;
  };
  return Promise.all(Array.from({ length: count }, timed));
}

process.on("message", async (/** @type {[number, number]} */ order) =>
  process.send?.({ result: await write(...order) }),
);
process.send?.({ result: transport.server.address().port });
