// Starts the servers of the JavaScript suites: nodes, redis-server, and other programs that say when they are ready.
// A suite copies this file beside its own. Invariant: what is started here ends with the suite, and `folder` is removed.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

const children = [];
let scratch;

export const killAll = () => children.splice(0).forEach((child) => child.kill("SIGKILL"));
process.once("exit", () => {
  killAll();
  if (scratch) rmSync(scratch, { recursive: true, force: true, maxRetries: 5 });
});

/** Returns the suite's temporary folder. */
export const folder = () => (scratch ??= mkdtempSync(join(tmpdir(), "quorate-test-")));

export async function freePort() {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

/**
 * Starts a program in an empty folder, and waits until its output matches `ready`. If it ends first, the error has its
 * `output` and `ended`. `env` adds variables, and `showsErrors` passes its standard error on.
 */
export async function start(program, words, ready, { env, showsErrors } = {}) {
  const cwd = mkdtempSync(join(folder(), "server-"));
  const child = spawn(program, words, { cwd, env: { ...process.env, ...env }, stdio: ["ignore", "pipe", "pipe"] });
  children.push(child);
  const ended = once(child, "close");
  const server = { pid: child.pid, output: "", ended, stop: (signal = "SIGTERM") => (child.kill(signal), ended) };
  if (showsErrors) child.stderr.on("data", (text) => process.stderr.write(text));
  await new Promise((resolve, reject) => {
    const read = (text) => {
      server.output += text;
      if ((server.match ??= server.output.match(ready))) resolve();
    };
    for (const stream of [child.stdout, child.stderr]) stream.on("data", read);
    ended.then(() => reject(Object.assign(new Error(`${program} has ended:\n${server.output}`), server)), reject);
  });
  return server;
}

/** Starts `quorate WORDS` with its Redis and HTTP ports on free ports. `address` is that of its cluster port. */
export async function startNode(words, options) {
  const ready = /ready node=\S+ cluster=(\S+) resp=\S+:(\d+) http=(\S+)\n/;
  const ports = ["--resp", "127.0.0.1:0", "--http", "127.0.0.1:0"];
  const server = await start(process.env.QUORATE_BIN, [...words, ...ports], ready, options);
  const [, address, port, http] = server.match;
  return Object.assign(server, { address, port: Number(port), http });
}

/** Starts a redis-server without persistence. */
export async function startRedis(words = [], port = undefined) {
  port ??= await freePort();
  const all = ["--port", port, "--bind", "127.0.0.1", "--save", "", ...words];
  const server = await start(process.env.QUORATE_REDIS_SERVER ?? "redis-server", all, /Ready to accept/);
  return Object.assign(server, { port });
}
