// One program on one kind of server: `node play.mjs <server> <program> <needed commands> <command...>`, under `cluster-tests with`.
// Owns: the tap, the death of the leader when the program asks for it, the deadline, and the file that tells of the run.
// Does not own: what the program checks. Invariant: whatever the program has started ends with it.
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import net from "node:net";
import { createInterface } from "node:readline";
import { Program } from "../../rig/launch.mjs";
import { frames } from "./resp.mjs";
import { Notes, tap } from "./tap.mjs";

const [server, program, needs, command, ...words] = process.argv.slice(2);
const list = (name) => process.env[`QUORATE_TEST_${name}`]?.split(",") ?? [];

/** Gives up a program that takes longer; the longest waits for the end of a killed worker's lock. */
const SECONDS = 120;

/** The first of some commands that the servers do not know. */
async function missing(commands) {
  const [host, port] = list("RESP")[0].split(":");
  const socket = net.connect(Number(port), host);
  socket.write(`COMMAND INFO ${commands.join(" ")}\r\n`);
  const infos = [];
  socket.on("data", frames(({ items }) => infos.push(...items)));
  while (!infos.length) await once(socket, "data");
  socket.destroy();
  return commands[infos.findIndex(({ type }) => type === "_")];
}

const tell = (result) => writeFileSync(`runs/${program}.${server}.json`, JSON.stringify(result));
const misses = await missing(needs.split(","));
if (misses) {
  tell({ misses, time: 0, figures: [] });
  process.exit(0);
}

const notes = new Notes();
const taps = await tap(list("RESP"), notes);

/** Kills the node that leads, and gives `dead`; a server that is alone stays. */
async function killLeader() {
  if (taps.length === 1) return "alive";
  const roles = await Promise.all(list("HTTP").map(async (http) => (await (await fetch(`http://${http}/status`)).json()).raft.role));
  process.kill(Number(list("PIDS")[roles.indexOf("leader")]), "SIGKILL");
  return "dead";
}

const environment = { ...process.env, QUORATE_TEST_RESP: taps.join(",") };
if (taps.length > 1) {
  // A client that knows one address only has one of a node that lives on; the others find their node by Sentinel.
  environment.QUORATE_TEST_RESP = taps.filter((_, at) => at !== Number(process.env.QUORATE_TEST_LEADER)).join(",");
  environment.QUORATE_TEST_SENTINELS = taps.join(",");
}

const begin = performance.now();
const child = new Program([command, ...words], { env: environment, hasInput: true, isGroup: true });
const { stdin, stdout } = child.child;
stdin.on("error", () => {});
createInterface(stdout).on("line", async (line) => line === "kill the leader" && stdin.write(`${await killLeader()}\n`));
/** Ends the program and what it has started; SIGTERM leaves it the time to end processes of other groups. */
const stop = () => child.terminate(3_000);
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, stop);
const deadline = setTimeout(() => ((child.output += `\nno end within ${SECONDS} s\n`), stop()), SECONDS * 1000);
const code = await child.ended;
clearTimeout(deadline);
child.kill();
const time = Math.round((performance.now() - begin) / 100) / 10;
const lines = child.output.split("\n").filter((line) => line && line !== "kill the leader");
const figures = lines.filter((line) => line.startsWith("figure ")).map((line) => line.slice(7));
tell({ code, time, figures, lines: lines.slice(-60), notes });
process.exit(code === 0 ? 0 : 1);
