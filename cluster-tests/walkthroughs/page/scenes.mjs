// Takes pictures of the page in five scenes: `node scenes.mjs FOLDER`. Owns: its nodes, their traffic and made-up rooms.
// Invariants: a picture is taken once the page says what the scene is about; no node outlives the script.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import net from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { launch, picture, says } from "../../rig/browser.mjs";
import { folder, startNode } from "../../rig/launch.mjs";

const [shots] = process.argv.slice(2);
const ZONES = ["east", "north", "west"];
const scratch = folder();
mkdirSync(shots, { recursive: true });
writeFileSync(`${scratch}/secret`, execFileSync(process.env.QUORATE_BIN, ["keygen"]), { mode: 0o600 });

const nodes = new Set();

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
  const server = await startNode(["serve", ...flags], { env: { QUORATE_LOG: "error" }, showsErrors: true });
  const { address: cluster, port, http } = server;
  // Nodes are killed under their clients.
  const connect = () => net.connect(port, "127.0.0.1").on("error", () => {}).resume();
  const signal = AbortSignal.timeout(60_000);
  while (!(await fetch(`http://${http}/readyz`, { signal })).ok) await pause(50);
  send(connect(), "SUBSCRIBE", `chat:${zone}`);
  nodes.add({ place, name, zone, server, cluster, http, client: connect() });
}

function kill(node) {
  nodes.delete(node);
  node.server.kill();
}

/** Gives the charts something to draw. */
function play() {
  const any = (count) => Math.floor(Math.random() * count);
  setInterval(() => {
    const { client, zone } = [...nodes][any(nodes.size)];
    const player = `${any(200)}`;
    send(client, ...[["INCR", `score:${player}`], ["HSET", `player:${player}`, "zone", zone], ["SADD", `online:${zone}`, player]][any(3)]);
    for (let left = any(4); left > 0; left -= 1) send(client, "PUBLISH", `chat:${zone}`, "hello");
  }, 100);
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

try {
  for (let place = 0; place < 3; place += 1) await start(place);
  const near = [...nodes][1];
  play();
  await open(near);
  await chartsAreDrawn();
  await says(page, "#advice", "All is well", "3 processes");
  await shoot("calm");
  assert.doesNotMatch(await says(page, "#history"), /[0-9a-f]{13}/, "processes are called by their names");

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
