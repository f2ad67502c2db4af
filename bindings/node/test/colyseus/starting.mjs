// A Colyseus server with much code, which listens when its parent says so. It runs the functions that its parent sends,
// and ends when its parent does. With a KIND other than `defineServer`, it uses only the presence and the driver: `loader`
// looks as under tsx, and `bootless` as with Colyseus 0.15, which does not boot its driver, and calls the presence in
// `define` and at the beginning of a shutdown.
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";
import { runInThisContext } from "node:vm";
import { answer, readSettings } from "../../../../cluster-tests/rig/answer.mjs";

const require = createRequire(new URL("../../examples/colyseus/package.json", import.meta.url));
const { KIND = "defineServer" } = process.env;
if (KIND === "loader") require.extensions[".ts"] = require.extensions[".js"];
const asModule = () => import(pathToFileURL(require.resolve("@colyseus/core").replace(/cjs$/, "mjs")));
const { Room, Server, defineRoom, matchMaker } = KIND === "loader" ? await asModule() : require("@colyseus/core");
const { WebSocketTransport } = require("@colyseus/ws-transport");
const own = (file) => require(require.resolve("quorate").replace(/index\.cjs$/, file));

const counts = { parsed: 0, indexes: 0 };
for (const [file, name, count] of [
  ["lib/graph/reflect/syntax.cjs", "Syntax", "parsed"],
  ["lib/graph/analyze/program.cjs", "Program", "indexes"],
]) {
  const exported = own(file);
  exported[name] = new Proxy(exported[name], { construct: (Class, words) => (counts[count]++, new Class(...words)) });
}
const { ClusterDriver, ClusterPresence, Node } = require("quorate");
const { defineServer, movable } = require("quorate/colyseus");
const rules = require(process.env.RULES);

let scores;

class Zone extends Room {
  gold = 0;

  onCreate() {
    this.onMessage("add", (client) => {
      rules[0](this);
      scores?.push(this.gold);
      client.send("added", { gold: this.gold, rank: scores?.length });
    });
  }
}

const options = readSettings();
const presence = new ClusterPresence(options);
const given = { greet: false, presence, driver: new ClusterDriver(presence), transport: new WebSocketTransport() };
if (KIND === "bootless") {
  given.driver.boot = undefined;
  runInThisContext("(presence) => presence.del('c:zone')", { filename: require.resolve("@colyseus/core") })(presence);
  const { gracefullyShutdown } = Server.prototype;
  Server.prototype.gracefullyShutdown = async function (...args) {
    await presence.srem("colyseus:nodes", "own");
    await presence.publish("colyseus:nodes:discovery", "remove,own");
    return gracefullyShutdown.apply(this, args);
  };
}
const rooms = Array.from({ length: 30 }, (_, map) => [`zone${map}`, { map }]);
const server =
  KIND !== "defineServer"
    ? new Server(given)
    : defineServer({
        ...given,
        rooms: Object.fromEntries(rooms.map(([name, defaults]) => [name, defineRoom(movable(Zone), defaults)])),
      });
const context = { counts, matchMaker, node: new Node(presence), presence, require };

const calls = {
  run: (source, ...args) => (0, eval)(`(${source})`)(context, ...args),
  /** Returns the port, and how many functions were parsed when `listen` resolved. */
  async listen() {
    await server.listen(0, "127.0.0.1");
    if (process.env.SETS_LATE) scores = [];
    return { port: server.transport.server.address().port, parsed: counts.parsed };
  },
};
answer(calls, {}, () => process.env.STAYS || process.exit(0));
