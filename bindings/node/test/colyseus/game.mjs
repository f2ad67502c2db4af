// One Colyseus server of a test, with the packages of the example. It runs the functions that its parent sends.
// Invariant: it ends when its parent does.
import { createRequire } from "node:module";
import { answer, readSettings } from "../../../../cluster-tests/rig/answer.mjs";

const require = createRequire(new URL("../../examples/colyseus/package.json", import.meta.url));
const { Room, defineRoom, matchMaker } = require("@colyseus/core");
const { Node } = require("quorate");
const { defineServer, movable } = require("quorate/colyseus");

class Counter extends Room {
  count = 0;

  onCreate() {
    this.onMessage("add", (client) => client.send("added", { count: ++this.count, pid: process.pid }));
  }

  /** Runs a test's function as the room's code. */
  run(code) {
    code();
  }
}

class Exiting extends Counter {
  onDispose() {
    process.exit(this.count);
  }
}

class Numbered extends Counter {
  async onCreate({ pin = globalThis.oddPin ?? 482913 }) {
    this.roomId = pin;
    await this.presence.get("pins");
    super.onCreate();
  }
}

class Unsavable extends Counter {
  onJoin() {
    this.seen = new WeakSet();
  }
}

const movableRooms = () => ({
  counter: defineRoom(movable(Counter)),
  party: defineRoom(movable(Counter)).filterBy(["code"]),
  unscheduled: defineRoom(movable(Counter, { saveEveryMs: 0, holdOutput: false })),
  unsavable: defineRoom(movable(Unsavable)),
  exiting: defineRoom(movable(Exiting)),
  numbered: defineRoom(movable(Numbered)),
});

const server = defineServer({
  greet: false,
  rooms: {
    ...(process.env.ONLY_PLAIN ? {} : movableRooms()),
    plain: defineRoom(Counter),
    plainNumbered: defineRoom(Numbered, { pin: 7 }),
  },
  express: (app) => void app.get("/own", (_, response) => response.send("own")),
  ...readSettings(),
});
const { presence } = server.options;
/** The first argument of a test's functions. `seen` is theirs to fill. */
const context = {
  defineCounter: () => void server.define("counter", movable(Counter)),
  defineServer,
  matchMaker,
  require,
  node: new Node(presence),
  shared: presence.handle.shared,
  seen: [],
};

const calls = {
  run: (source, ...args) => (0, eval)(`(${source})`)(context, ...args),
  async listen() {
    await server.listen(0, "127.0.0.1");
    return { port: server.transport.server.address().port, address: (await context.node.status()).node.address };
  },
};
// In a test fleet, no parent asks for that.
if (process.send) answer(calls);
else await server.listen(Number(process.env.PORT), "127.0.0.1");
