// Lets a release write its saves of `game.cjs` into this folder: `node write.mjs VERSION COMMIT`. It runs the JavaScript
// of that commit on the in-memory node that the releases up to 0.8.0 have. `released-saves.test.mjs` restores the saves.
//
// Each room has four seats. Ann has played two turns an hour apart, and is connected, as Bob is. Cy has lost her
// connection, and Dee has only a reservation.
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { killAll, newFolder, run } from "../../../../../cluster-tests/rig/launch.mjs";
import { until } from "../../../../../cluster-tests/rig/steps.mjs";
import { asPlayer, startServer } from "./players.mjs";

const [version, commit] = process.argv.slice(2);
const root = join(import.meta.dirname, "../../../../..");

/** A release hands its rooms over only if its node has byte streams and a status. This one never meets another. */
const NODE = `
const { localNode } = require("./lib/local/node.cjs");
const status = { node: { id: "local", state: "ready" }, members: [], voters: [], cluster: {} };
exports.NativeNode = class extends localNode("the saves are written without it") {
  connect() {}
  listen(call) { this.answer(call, () => null); }
  status(call) { this.answer(call, () => JSON.stringify(status)); }
};`;

/** Copies a folder out of a commit. @param {string} tree @param {string} folder */
async function extract(tree, folder) {
  await run(["git", "archive", `--output=${folder}.tar`, tree], { cwd: root });
  await run(["tar", "-xf", `${folder}.tar`, "-C", folder]);
}

/** Returns a folder with the release's package. */
async function unpackRelease() {
  const folder = join(newFolder(), "node_modules/quorate");
  mkdirSync(folder, { recursive: true });
  await extract(`${commit}:bindings/node`, folder);
  // The in-memory node of 0.3.0 has no claims, so it gets that of 0.4.0.
  if (version === "0.3.0") await extract("ea5249e:bindings/node/lib/local", join(folder, "lib/local"));
  symlinkSync(join(root, "bindings/node/node_modules"), join(folder, "node_modules"));
  writeFileSync(join(folder, "in-memory.cjs"), NODE);
  return folder;
}

/** Plays a match, and returns what its players need to come back. @param {any} server @param {any} client @param {string} name */
async function play(server, client, name) {
  const ann = asPlayer(await client.create(name, { map: "forest", name: "Ann" }));
  const { roomId } = ann;
  const bob = asPlayer(await client.joinById(roomId, { name: "Bob" }));
  const cy = asPlayer(await client.joinById(roomId, { name: "Cy" }));
  await ann.turn();
  if (name === "market") await server.ask("closeStallLater", roomId);
  await server.ask("passHour", roomId);
  await ann.turn();
  await cy.turn();
  cy.connection.close(4010);
  await until(async () => (await server.ask("clientCount", roomId)) === 2);
  const { data } = await client.http.post(`/matchmake/joinById/${roomId}`, { body: { name: "Dee" } });
  const tokens = [ann, bob, cy].map(({ reconnectionToken }) => reconnectionToken);
  return { name, roomId, tokens, reserved: data.sessionId, playing: await server.ask("save", roomId) };
}

const folder = await unpackRelease();
// In a development setup, the last process would not wait for players who have only just joined.
const env = { NAPI_RS_NATIVE_LIBRARY_PATH: join(folder, "in-memory.cjs"), NODE_ENV: "production" };
const lines = {};
for (const line of ["0.17", "0.18"]) {
  const { server, client } = await startServer(line, folder, env);
  server.child.stderr.pipe(process.stderr);
  const rooms = [await play(server, client, "hunt"), await play(server, client, "market")];
  await server.ask("shutDown");
  for (const room of rooms) room.stopped = await server.ask("lastSave", room.roomId);
  lines[line] = rooms;
}
writeFileSync(join(import.meta.dirname, `${version}.json`), `${JSON.stringify({ commit, lines }, undefined, 2)}\n`);
await killAll();
