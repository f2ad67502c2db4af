// Shows that the program and the addon work on a system: `node smoke.mjs PROGRAM [NODE.EXE]`. With NODE.EXE, both run under Wine.
// It needs the packages of the Colyseus example, and the addon in bindings/node or in NAPI_RS_NATIVE_LIBRARY_PATH.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { expect } from "../../rig/steps.mjs";

const [program, wineNode] = process.argv.slice(2).map((path) => resolve(path));
const game = fileURLToPath(new URL("../../../bindings/node/examples/colyseus/coins.mjs", import.meta.url));
const { Client } = createRequire(game)("@colyseus/sdk");
const folder = mkdtempSync(join(tmpdir(), "quorate-smoke-"));
const started = [];

/** Starts a process. Its output goes to a file, because Node.js cannot write to a pipe under Wine. */
function start(...words) {
  const log = join(folder, `${started.length}.log`);
  const file = openSync(log, "a");
  const [command, ...rest] = wineNode ? ["wine", ...words] : words;
  const env = { ...process.env, QUORATE_RENDEZVOUS: join(folder, "meeting"), QUORATE_URL: "" };
  const child = spawn(command, rest, { cwd: folder, env, stdio: ["ignore", file, file] });
  const ended = once(child, "exit");
  started.push({ ended, output: () => readFileSync(log, "utf8"), kill: () => (child.kill("SIGKILL"), ended) });
  return started.at(-1);
}

const until = (what, check) => expect(what, check, 120_000);

async function serve(...flags) {
  const node = start(program, "serve", "--resp", "127.0.0.1:0", "--http", "127.0.0.1:0", ...flags);
  const [, port, http] = await until("the ready line", () => node.output().match(/resp=\S+:(\d+) http=(\S+)\n/));
  await until("readiness", async () => (await fetch(`http://${http}/readyz`)).ok);
  return { ...node, port, http, status: async () => (await fetch(`http://${http}/status`)).json() };
}

async function count(node) {
  const socket = connect(node.port, "127.0.0.1");
  socket.write("INCR count\r\n");
  const [reply] = await once(socket, "data");
  socket.destroy();
  return String(reply).trim();
}

async function programs() {
  const nodes = await Promise.all([1, 2, 3].map(() => serve("--rendezvous", "smoke")));
  const leader = await until("three voters and a leader", async () => {
    const all = await Promise.all(nodes.map((node) => node.status()));
    return all.every(({ voters }) => voters.length === 3) && nodes[all.findIndex(({ raft }) => raft.role === "leader")];
  });
  assert.equal(await count(leader), ":1");
  await leader.kill();
  const survivors = nodes.filter((node) => node !== leader);
  assert.deepEqual([await count(survivors[0]), await count(survivors[1])], [":2", ":3"]);
  console.log("ok    three programs form a cluster, and survive a kill of the leader");

  assert.deepEqual(await start(program, "backup", "--cluster", "smoke", "backup.quorate").ended, [0, null]);
  await Promise.all(survivors.map((node) => node.kill()));
  for (const [expected, ...flags] of [[":4", "--restore", "backup.quorate"], [":5"]]) {
    const node = await serve("--listen", "127.0.0.1:0", "--data-dir", "data", ...flags);
    assert.equal(await count(node), expected);
    await node.kill();
  }
  console.log("ok    a backup is restored into a data folder, which outlives a kill");
}

async function addon() {
  const servers = ["one", "two"].map((name) => start(wineNode ?? process.execPath, "--preserve-symlinks", game, name));
  const rooms = [];
  for (const server of servers) {
    const [, url] = await until("the game", () => server.output().match(/listens at (\S+)\n/));
    rooms.push(await new Client(url).joinOrCreate("coins"));
  }
  assert.equal(rooms[0].roomId, rooms[1].roomId);
  await until("both players", () => rooms.every((room) => room.state.players?.size === 2));
  rooms[0].send("go", { x: 1, y: 1 });
  await until("the move", () => rooms[1].state.players.get(rooms[0].sessionId).x < 2);
  await Promise.all(rooms.map((room) => room.leave()));
  console.log("ok    players of two Colyseus processes meet in one room");
}

try {
  await programs();
  await addon();
} catch (error) {
  for (const { output } of started) console.error(output());
  throw error;
} finally {
  await Promise.all(started.map(({ kill }) => kill()));
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
}
