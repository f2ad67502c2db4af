// Builds the addon, and runs the coin game in three processes behind one port: `node demo.mjs [port]`.
// This process plays the parts of a load balancer and of a supervisor such as PM2. It holds no game state.
import { execSync, fork } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdtempSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { fileURLToPath } from "node:url";
import { build, SHARED } from "../../scripts/cargo.mjs";

/** @typedef {import("node:child_process").ChildProcess} Child */

const PROCESSES = 3;
const here = fileURLToPath(new URL(".", import.meta.url));
const port = Number(process.argv[2] ?? 2567);
if (!Number.isInteger(port) || port < 0 || port > 65535) {
  console.error("usage: npm run demo [-- PORT]");
  process.exit(2);
}

const library = process.env.NAPI_RS_NATIVE_LIBRARY_PATH ?? (await build(...SHARED));
execSync("npm install --prefix . --no-audit --no-fund --loglevel=error", { cwd: here, stdio: "inherit" });

// Each run is a cluster of its own, and leaves nothing behind.
const folder = mkdtempSync(join(tmpdir(), "quorate-demo-"));
const addon = join(folder, "quorate.node");
copyFileSync(library, addon);
const env = { ...process.env, NAPI_RS_NATIVE_LIBRARY_PATH: addon, QUORATE_RENDEZVOUS: folder, QUORATE_URL: "" };

/** @type {Set<Child>} */
const children = new Set();
/** The ports of the processes that take new connections. @type {Map<Child, number>} */
const ports = new Map();
let started = 0;
let connections = 0;
let isEnding = false;

/**
 * Starts a game process, and another one when it ends. Resolves when it listens.
 * @returns {Promise<void>}
 */
function start() {
  const name = `game-${++started}`;
  // In this example, `quorate` is a symlink into the repository. `--preserve-symlinks` makes it load the example's copy
  // of Colyseus.
  const child = fork(join(here, "coins.mjs"), [name], { env, execArgv: ["--preserve-symlinks"] });
  let hasListened = false;
  children.add(child);
  child.once("exit", (code, signal) => {
    children.delete(child);
    ports.delete(child);
    if (isEnding) return;
    console.log(`${name} has ended: ${signal ?? `code ${code}`}`);
    void (hasListened ? start() : end(1));
  });
  return new Promise((resolve) => {
    child.on("message", (message) => {
      if (message === "leaving") ports.delete(child);
      if (typeof message !== "number") return;
      hasListened = true;
      ports.set(child, message);
      console.log(`${name} is ready: pid ${child.pid}`);
      resolve();
    });
  });
}

/**
 * Ends all game processes, and then this one.
 * @param {number} code
 */
async function end(code) {
  isEnding = true;
  await Promise.all([...children].map((child) => child.kill("SIGKILL") && once(child, "exit")));
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  process.exit(code);
}

for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => end(0));

const balancer = createServer({ noDelay: true }, (player) => {
  if (ports.size === 0) return void player.destroy();
  const game = connect({ host: "127.0.0.1", port: [...ports.values()][connections++ % ports.size], noDelay: true });
  pipeline(player, game, player, () => player.destroy());
});
await once(balancer.listen(port, "127.0.0.1"), "listening").catch((error) => {
  console.error(`${error.message}. Choose another port: npm run demo -- PORT`);
  return end(2);
});
await Promise.all(Array.from({ length: PROCESSES }, start));

const url = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (balancer.address()).port}`;
console.log(`
Play at ${url} in one or more tabs. Its buttons replace or kill the process of your match.
The cluster's page is ${url}/cluster/. Ctrl-C ends the game.
`);
