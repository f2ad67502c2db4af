// Starts game processes, and the Redis or the cluster that they share. The games are in `rooms/`.
import { randomBytes } from "node:crypto";
import { exitOnSignals, newFolder, Script, startRedis } from "../../rig/launch.mjs";
import { within } from "../../rig/steps.mjs";
import { Client } from "./players.mjs";

exitOnSignals();

/**
 * Starts a game process, and waits until it listens. The result is also a target for the balancer.
 *
 * @param {any} place its settings, which `server.mjs` and the game read. `file` is the game, by default the counter.
 * @param {import("../../rig/launch.mjs").Options & { node?: string[], machine?: any, limitMs?: number }} [options]
 */
export async function startGame(
  { file = "rooms/counter.mjs", ...place },
  { machine, limitMs = 60_000, ...options } = {},
) {
  if (machine) {
    place.ip ??= machine.ip;
    options.enter = machine.enter;
    options.env = { TMPDIR: machine.temporary, QUORATE_RENDEZVOUS: undefined, ...options.env };
  }
  const game = new Script(new URL(file, import.meta.url), place, options);
  const greeting = await within(limitMs, game.ready).catch((error) => {
    const failure = game.isRunning ? new Error(`${error.message}\n${game.output}`) : error;
    game.kill();
    throw failure;
  });
  const address = `http://${greeting.host}:${greeting.port}`;
  /** Shuts the server down without a signal. */
  const stop = async () => {
    game.ask("exit").catch(() => {});
    await within(5_000, game.ended).catch(() => game.kill());
  };
  return Object.assign(game, greeting, { machine, address, client: new Client(address), stop });
}

/**
 * What the processes of a game share. `place` returns the settings of the process with an index.
 *
 * @typedef {{ name: string, place: (index?: number) => any, close: () => unknown }} Backend
 */

/** Starts processes one after the other, as a deployment does. @param {number} count @param {Backend} backend */
export async function startAll(count, backend) {
  const sides = [];
  for (let index = 0; index < count; index++) sides.push(await startGame(backend.place(index)));
  return sides;
}

/** Returns one of the lists that `cluster-tests with` passes on. @param {"RESP" | "HTTP" | "PIDS"} name */
export const given = (name) => process.env[`QUORATE_TEST_${name}`].split(",");

/** The Redis ports of the servers that `cluster-tests with` has started, in turn. @returns {Backend} */
export function givenPorts() {
  const ports = given("RESP");
  return { name: "RESP", place: (index) => ({ redis: ports[index % ports.length] }), close() {} };
}

let rendezvous;

/** A cluster that no other test and no other user of this machine is in. @returns {Backend} */
export function embedded() {
  // The game processes inherit it.
  process.env.QUORATE_RENDEZVOUS = rendezvous ??= newFolder();
  const name = `test-${randomBytes(6).toString("hex")}`;
  return { name: "ClusterPresence", place: () => ({ cluster: { cluster: name } }), close() {} };
}

/** A redis-server of this test's own. @returns {Promise<Backend>} */
export async function redisServer() {
  const server = await startRedis();
  const redis = `127.0.0.1:${server.port}`;
  return { name: "RedisPresence", place: () => ({ redis }), close: () => server.kill() };
}
