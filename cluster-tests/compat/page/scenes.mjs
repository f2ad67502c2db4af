// Takes pictures of the page in five scenes, and measures what it costs: `node scenes.mjs PROGRAM FOLDER [SECONDS]`.
// SECONDS is the length of each measurement; 0 leaves them out. They need Linux. Owns: its nodes, their traffic and made-up rooms.
// Invariants: a picture is taken once the page says what the scene is about; no node outlives the script.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";
import { launch, picture, says } from "./browser.mjs";

const [program, shots, seconds = 30] = process.argv.slice(2);
const ZONES = ["east", "north", "west"];
const scratch = mkdtempSync(`${tmpdir()}/quorate-scenes-`);
mkdirSync(shots, { recursive: true });
writeFileSync(`${scratch}/secret`, execFileSync(program, ["keygen"]), { mode: 0o600 });

const children = [];
const nodes = new Set();
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(scratch, { recursive: true, maxRetries: 3 });
});

const status = async ({ http }) => (await fetch(`http://${http}/status`)).json();
const send = (socket, ...words) => socket.write(`*${words.length}\r\n${words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`).join("")}`);

/** Starts a node. Each made-up host has lock files of its own, so that a death is found out as between machines. */
async function start(place) {
  const [name, zone] = [`game-${place + 1}`, ZONES[place % 3]];
  const host = `${zone}-${Math.floor(place / 15) + 1}`;
  const config = `${scratch}/${name}.toml`;
  writeFileSync(config, `[node]\nlock_dir = "${scratch}/${host}"\n[[bind]]\nkey = "roomcaches"\nto = "node"\n`);
  const seeds = [...nodes].slice(0, 2).flatMap(({ cluster }) => ["--seed", cluster]);
  const flags = ["--config", config, "--secret-file", `${scratch}/secret`, "--name", name, "--zone", zone, "--host", host, ...seeds];
  const child = spawn(program, ["serve", ...flags, "--resp", "127.0.0.1:0", "--http", "127.0.0.1:0"], { stdio: ["ignore", "pipe", "inherit"], env: { ...process.env, QUORATE_LOG: "error" } });
  children.push(child);
  const { value: line } = await createInterface(child.stdout)[Symbol.asyncIterator]().next();
  assert.ok(line, `${name} did not start`);
  const { cluster, resp, http } = Object.fromEntries(line.split(" ").map((word) => word.split("=")));
  // Nodes are killed under their clients.
  const connect = () => net.connect(Number(resp.split(":")[1]), "127.0.0.1").on("error", () => {}).resume();
  const signal = AbortSignal.timeout(60_000);
  while (!(await fetch(`http://${http}/readyz`, { signal })).ok) await pause(50);
  send(connect(), "SUBSCRIBE", `chat:${zone}`);
  nodes.add({ place, name, zone, child, cluster, http, client: connect() });
}

function kill(node) {
  nodes.delete(node);
  node.child.kill("SIGKILL");
}

/** Gives the charts something to draw, until the function that it gives is called. */
function play() {
  const any = (count) => Math.floor(Math.random() * count);
  const timer = setInterval(() => {
    const { client, zone } = [...nodes][any(nodes.size)];
    const player = `${any(200)}`;
    send(client, ...[["INCR", `score:${player}`], ["HSET", `player:${player}`, "zone", zone], ["SADD", `online:${zone}`, player]][any(3)]);
    for (let left = any(4); left > 0; left -= 1) send(client, "PUBLISH", `chat:${zone}`, "hello");
  }, 100);
  return () => clearInterval(timer);
}

/** Lists rooms as the Redis driver of Colyseus does, spread over all nodes. */
function listRooms(count) {
  const rows = Array.from({ length: count }, (_, place) => {
    const hash = createHash("sha1").update(`${place}`).digest();
    const [name, maxClients] = [["arena", 16], ["chess", 2], ["race", 8]][hash[0] % 3];
    const clients = 1 + (hash[1] % maxClients);
    return { roomId: hash.toString("base64url").slice(0, 9), name, clients, maxClients, locked: clients === maxClients, private: hash[2] < 20, processId: `p${place % nodes.size}` };
  });
  [...nodes].forEach(({ client }, place) =>
    send(client, "HSET", "roomcaches", ...rows.filter((row) => row.processId === `p${place}`).flatMap((row) => [row.roomId, JSON.stringify(row)])));
}

const { browser, page, errors } = await launch();
const open = ({ http }) => page.goto(`http://${http}/`);
const chartsAreDrawn = () => page.waitForFunction(() => document.querySelector("#chart-requests path:last-child")?.getAttribute("d").split("L").length >= 4, { polling: 200 });

async function shoot(name) {
  await picture(page, `${shots}/${name}`);
  console.log(`ok    ${shots}/${name}.png`);
}

/** The processor time of all threads of a process, in milliseconds. */
const spent = (pid) => readdirSync(`/proc/${pid}/task`).reduce((sum, task) => sum + parseInt(readFileSync(`/proc/${pid}/task/${task}/schedstat`, "utf8"), 10) / 1e6, 0);

/** Prints shares of one core with the page open, and then closed. The cluster has no other work meanwhile. */
async function measure(scene, near) {
  if (Number(seconds) === 0) return;
  const session = await browser.target().createCDPSession();
  const others = [...nodes].filter((node) => node !== near);
  const read = async () => ({
    at: performance.now(),
    near: spent(near.child.pid),
    other: others.reduce((sum, { child }) => sum + spent(child.pid), 0) / others.length,
    browser: new Map((await session.send("SystemInfo.getProcessInfo")).processInfo.map((one) => [one.id, one])),
  });
  await says(page, "#live", "every 5 s");
  for (const state of ["open", "closed"]) {
    if (state === "closed") await page.goto("about:blank");
    // Not measured: the browser tidies up after pictures and after leaving a page.
    await pause(seconds * 250);
    const before = await read();
    await pause(seconds * 1000);
    const after = await read();
    const share = (time) => `${((100 * time) / (after.at - before.at)).toFixed(2)} %`;
    const all = [...after.browser.values()];
    const used = (some) => share(some.reduce((sum, { id, cpuTime }) => sum + 1000 * (cpuTime - (before.browser.get(id)?.cpuTime ?? 0)), 0));
    console.log(`cost  ${scene}, ${state}: its node ${share(after.near - before.near)}, each other node ${share(after.other - before.other)}, tabs ${used(all.filter(({ type }) => type === "renderer"))}, all of Chromium ${used(all)}`);
  }
  await open(near);
}

try {
  for (let place = 0; place < 3; place += 1) await start(place);
  const near = [...nodes][1];
  let rest = play();
  await open(near);
  await chartsAreDrawn();
  await says(page, "#advice", "All is well", "3 processes");
  await shoot("calm");
  assert.doesNotMatch(await says(page, "#history"), /[0-9a-f]{13}/, "processes are called by their names");
  rest();
  await measure("3 nodes", near);

  rest = play();
  const roles = await Promise.all([...nodes].map(async (node) => (await status(node)).raft.role));
  const leader = [...nodes][roles.indexOf("leader")];
  const witness = [...nodes].find((node) => node !== leader);
  if (witness !== near) await open(witness);
  await chartsAreDrawn();
  kill(leader);
  await says(page, "#history", `${leader.name} stopped answering`);
  await says(page, "#advice", `${leader.name} in zone ${leader.zone} is gone`);
  await page.click("#raft");
  await says(page, "#processes table", "leader");
  await shoot("leader-killed");

  await start(leader.place);
  for (let place = 3; place < 30; place += 1) await start(place);
  await says(page, "#advice", "All is well", "30 processes");
  await shoot("30-nodes");

  listRooms(5000);
  await says(page, "#total-rooms b", "5,000");
  await shoot("5000-rooms");
  rest();
  await measure("30 nodes and 5,000 rooms", witness);

  play();
  await chartsAreDrawn();
  for (const node of nodes) if (node.zone === leader.zone) kill(node);
  await says(page, "#advice", `Zone ${leader.zone} is gone`);
  await says(page, "#processes", "0 of 10 up");
  await says(page, "#total-rooms b", "3,33");
  await shoot("zone-lost");
  assert.doesNotMatch(await says(page, "#processes .is-gone"), / ms/, "the dead do not answer");
  assert.deepEqual(errors, [], "the page must have no errors");
} finally {
  await browser.close();
}
process.exit(0);
