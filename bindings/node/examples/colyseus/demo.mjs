// Builds the addon, and runs the demo: `node demo.mjs [PORT]`.
// This process serves the page, and runs the load balancer, the supervisor and the bots. The game is in `coins.mjs`.
import { execSync } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { ADDON_ONLY, build } from "../../scripts/cargo.mjs";
import { Balancer } from "./demo/balancer.mjs";

const VIEW_EVERY_MS = 100;
const here = fileURLToPath(new URL(".", import.meta.url));
const port = Number(process.argv[2] ?? 2567);
if (!Number.isInteger(port) || port < 0 || port > 65535) {
  console.error("usage: npm run demo [-- PORT]");
  process.exit(2);
}

const library = process.env.NAPI_RS_NATIVE_LIBRARY_PATH ?? (await build(...ADDON_ONLY));
execSync("npm install --prefix . --no-audit --no-fund --loglevel=error", { cwd: here, stdio: "inherit" });
// These need the packages that were just installed.
const { default: express } = await import("express");
const { Bots } = await import("./demo/bots.mjs");
const { Supervisor } = await import("./demo/supervisor.mjs");
// The Colyseus client logs three lines for each reconnection of each bot.
if (!process.env.VERBOSE) console.info = () => {};

const app = express();
/** The action that is under way. There is one at a time, because three processes survive the loss of only one. */
let action = "start";
app.get("/", (_, response, next) => {
  if (action === "start") response.status(503).set("Refresh", "1").send("The demo is starting…");
  else next();
});
const server = createServer(app);
await once(server.listen(port, "127.0.0.1"), "listening").catch((error) => {
  console.error(`${error.message}. Choose another port: npm run demo -- PORT`);
  process.exit(2);
});
const url = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`;

const folder = mkdtempSync(join(tmpdir(), "quorate-demo-"));
process.on("exit", () => rmSync(folder, { recursive: true, force: true, maxRetries: 5 }));
/** @type {import("quorate/testing").Fleet | undefined} */
let fleet;
let isEnding = false;

/** Ends the game's processes, and then this one. @param {Error} [error] */
async function end(error) {
  if (isEnding) return;
  isEnding = true;
  if (error) console.error(error.message);
  // Ctrl-C reaches the fleet too, which `close` reports as a failure.
  await fleet?.close().catch(() => {});
  process.exit(error ? 1 : 0);
}
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => end());

console.log("Starting three game processes and their bots…");
const addon = join(folder, "quorate.node");
copyFileSync(library, addon);
const bots = new Bots();
const balancer = new Balancer();
const supervisor = await Supervisor.start(addon, join(folder, "release"), bots);
fleet = supervisor.fleet;

/** Starts an action, unless one is under way. @param {"deploy" | "kill" | "cut"} name @param {number} machine */
function begin(name, machine) {
  if (action || isEnding) return false;
  action = name;
  supervisor[name](machine).then(() => (action = ""), end);
  return true;
}

/** @typedef {ReturnType<typeof view>} View Everything that the page shows beside the player's own room. */
function view() {
  const { release, story, processes } = supervisor;
  return { action, release, story, processes, rooms: bots.rooms(), moves: bots.moves, lost: bots.lost };
}

app.get("/view", (_, response) => {
  response.writeHead(200, { "Content-Type": "text/event-stream" });
  const send = () => response.writableNeedDrain || response.write(`data: ${JSON.stringify(view())}\n\n`);
  const timer = setInterval(send, VIEW_EVERY_MS);
  response.on("close", () => clearInterval(timer));
});
// Only JSON is accepted, which a browser does not let another site send.
app.post("/action", express.json(), ({ body }, response) => {
  const machine = supervisor.processes.findIndex(({ name }) => name === body?.process);
  if (machine < 0 || !["deploy", "kill", "cut"].includes(body.action))
    response.status(400).send("send JSON with an 'action' (deploy, kill or cut) and the name of a 'process'");
  else if (begin(body.action, machine)) response.sendStatus(202);
  else response.status(409).send("another action is under way");
});
app.use(express.static(join(here, "web")));
app.use("/sdk", express.static(join(here, "node_modules/@colyseus/sdk/dist")));
app.get("/quorate/client.js", express.static(join(here, "node_modules")));
app.use((request, response) => balancer.request(request, response));
server.on("upgrade", (request, socket, head) => balancer.upgrade(request, socket, head));

// A process that is killed from a terminal is replaced too.
fleet.ports.forEach((port, machine) => balancer.watch(port, () => begin("kill", machine)));
await fleet.until(() => balancer.healthy.size > 0);
await bots.start(url);
action = "";
console.log(`
Play at ${url} in one or more tabs.
The cluster's status page is ${url}/cluster/. Ctrl-C ends the demo.
`);
