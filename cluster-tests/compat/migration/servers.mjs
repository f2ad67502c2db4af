// The servers of a move: a Redis, and nodes that are started and steered by the command line.
// Owns: their processes and folders. Does not own: checks. Invariant: a client never reconnects, so that a broken connection shows.
import { execFile, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Redis from "ioredis";
import { until } from "./harness.mjs";
import { freePort } from "./place.mjs";

const QUORATE = process.env.QUORATE_BIN;
export const folder = mkdtempSync(join(tmpdir(), "quorate-migration-"));
const secret = join(folder, "secret");
writeFileSync(secret, execFileSync(QUORATE, ["keygen"]), { mode: 0o600 });

const children = [];
export const killAll = () => children.splice(0).forEach((child) => child.kill("SIGKILL"));
process.once("exit", () => (killAll(), rmSync(folder, { recursive: true, force: true, maxRetries: 5 })));

export const connect = (port, options) =>
  new Redis({ host: "127.0.0.1", port, retryStrategy: null, ...options }).on("error", () => {});

/** Starts a program, and waits until it has printed `ready`. */
async function start(program, words, ready) {
  const child = spawn(program, words, { cwd: mkdtempSync(join(folder, "server-")) });
  children.push(child);
  const ended = once(child, "close");
  const server = { output: "", ended, stop: (signal = "SIGTERM") => (child.kill(signal), ended) };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (server.output += text));
  let isEnded = false;
  ended.then(() => (isEnded = true));
  await until(() => ready.test(server.output) || isEnded);
  if (!ready.test(server.output)) throw Object.assign(new Error(server.output), server);
  return server;
}

export async function redis(words = [], port = undefined) {
  port ??= await freePort();
  const all = ["--port", port, "--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", 0, ...words];
  const server = await start(process.env.QUORATE_REDIS_SERVER ?? "redis-server", all, /Ready to accept/);
  return Object.assign(server, { port, url: `redis://127.0.0.1:${port}`, client: connect(port) });
}

/** `quorate WORDS`, in the cluster of `seed` if there is one. */
export async function node(words, seed) {
  const ready = /ready node=\S+ cluster=(\S+) resp=\S+:(\d+) http=(\S+)\n/;
  const flags = ["--resp", "127.0.0.1:0", "--http", "127.0.0.1:0", "--secret-file", secret, ...(seed ? ["--seed", seed.address] : [])];
  const server = await start(QUORATE, [...words, ...flags], ready);
  const [, address, port, http] = server.output.match(ready);
  const get = (path) => fetch(`http://${http}/${path}`);
  return Object.assign(server, {
    address,
    http,
    port: Number(port),
    client: connect(Number(port)),
    /** What `quorate follow FLAGS` prints. */
    follow: (...flags) =>
      new Promise((resolve, reject) =>
        execFile(QUORATE, ["follow", "--http", http, ...flags], (error, out) => (error ? reject(error) : resolve(out))),
      ),
    reaches: (stage) => until(async () => (await (await get("follow")).text()).startsWith(stage)),
    hasVoters: (count) => until(async () => (await (await get("status")).json()).voters.length === count),
  });
}
