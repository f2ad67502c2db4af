// One process of the games. It connects to the test, which tells it what to serve and what befalls it.
// It adds no handler for signals or exceptions to a game, so a game ends as its own code makes it end.
import { connect } from "node:net";
import { createInterface } from "node:readline";

const machine = Number(process.env.QUORATE_MACHINE);
const test = connect({ port: Number(process.env.TWIN_CONTROL_PORT), host: "127.0.0.1", noDelay: true });
const tell = (message) => test.write(`${JSON.stringify(message)}\n`);

const orders = {
  /** Without `redisUrl`, the games run on quorate. */
  serve({ games, redisUrl }) {
    const byServer = Map.groupBy(games, (game) => (game === "socketio" ? game : "colyseus"));
    byServer.forEach(async (served, name) => {
      const { serve } = await import(`./${name}-server.mjs`);
      const port = await serve(redisUrl, served);
      for (const game of served) tell({ game, port });
    });
  },

  /** Holds the place of a process that starts later, because `Fleet.start` waits for a node on each machine. */
  async standIn({ redisUrl }) {
    if (redisUrl) return;
    const { Node } = await import("quorate");
    const starting = Node.start();
    process.once("SIGTERM", async () => {
      await (await starting).leave();
      process.exit(0);
    });
  },

  async openMatch({ game, code }) {
    const { openMatch } = await import("./colyseus-server.mjs");
    tell({ game, roomId: await openMatch(game, code) });
  },

  async openFaultyRoom({ bug }) {
    await (await import("@colyseus/core")).matchMaker.handleCreateRoom("faulty", { bug });
  },

  async startNews() {
    (await import("./colyseus-server.mjs")).startNews();
  },

  async endNews() {
    tell({ news: (await import("./colyseus-server.mjs")).endNews() });
  },

  async addOddData({ kind }) {
    await (await import("./odd-data.mjs")).addOddData(kind);
  },

  block({ ms }) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  },

  throw() {
    setImmediate(() => {
      throw new Error("a mistake in the game");
    });
  },

  exit() {
    process.exit(1);
  },
};

createInterface({ input: test }).on("line", (line) => {
  const message = JSON.parse(line);
  orders[message.order](message);
});
tell({ machine, pid: process.pid });
