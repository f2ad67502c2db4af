// The servers of a move: a Redis, and nodes that are started and steered by the command line.
// Owns: their clients. Does not own: checks. Invariant: a client never reconnects, so that a broken connection shows.
import { execFile, execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import Redis from "ioredis";
import { until } from "../../rig/steps.mjs";
import { folder, startNode, startRedis } from "../../rig/launch.mjs";

const QUORATE = process.env.QUORATE_BIN;
const secret = join(folder(), "secret");
writeFileSync(secret, execFileSync(QUORATE, ["keygen"]), { mode: 0o600 });

export const connect = (port, options) =>
  new Redis({ host: "127.0.0.1", port, retryStrategy: null, ...options }).on("error", () => {});

export async function redis(words = [], port = undefined) {
  const server = await startRedis(["--repl-diskless-sync-delay", 0, ...words], port);
  return Object.assign(server, { url: `redis://127.0.0.1:${server.port}`, client: connect(server.port) });
}

/** `quorate WORDS`, in the cluster of `seed` if there is one. */
export async function node(words, seed) {
  const server = await startNode([...words, "--secret-file", secret, ...(seed ? ["--seed", seed.address] : [])]);
  const { http } = server;
  /** What `quorate follow FLAGS` prints. */
  const follow = (...flags) =>
    new Promise((resolve, reject) =>
      execFile(QUORATE, ["follow", "--http", http, ...flags], (error, out) => (error ? reject(error) : resolve(out))),
    );
  return Object.assign(server, {
    client: connect(server.port),
    follow,
    reaches: (stage) => until(async () => (await follow()).startsWith(stage), { everyMs: 100 }),
    hasVoters: (count) =>
      until(async () => (await (await fetch(`http://${http}/status`)).json()).voters.length === count),
  });
}
