// Starts `server.mjs`, and plays its game with stock clients.
import { createRequire } from "node:module";
import { Script } from "../../../../../cluster-tests/rig/launch.mjs";
import { until } from "../../../../../cluster-tests/rig/steps.mjs";

/**
 * Returns the server's process, and a client for it.
 *
 * @param {string} line that of Colyseus
 * @param {string} packageFolder
 * @param {Record<string, string>} [env]
 */
export async function startServer(line, packageFolder, env = {}) {
  const file = new URL("server.mjs", import.meta.url);
  const server = new Script(file, { packageFolder }, { env: { ...env, COLYSEUS_LINE: line } });
  const { Client } = createRequire(new URL(`../../colyseus/${line}/`, import.meta.url))("@colyseus/sdk");
  return { server, client: new Client((await server.ready).url) };
}

/** Adds `turn` to a client's room, which plays a turn and returns the answer. @param {any} room */
export function asPlayer(room) {
  const answers = [];
  room.reconnection.enabled = false;
  room.onMessage("turned", (answer) => answers.push(answer));
  room.turn = () => {
    room.send("turn");
    return until(() => answers.shift());
  };
  return room;
}
