// Where a game process keeps what it shares with the others: a Redis address, or the cluster that it is a part of itself.
// Owns: making presence and driver of a place, and the places of a test: its own redis-server, and an embedded cluster. Does
// not own: game processes. Invariant: a server that is started here ends with the test.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { randomBytes } from "node:crypto";
import { startRedis } from "../../rig/launch.mjs";

/** Where the processes of embedded clusters meet; gone with the test. */
let folder;

const addon = () => import(process.env.QUORATE_TEST_PACKAGE ?? "quorate");

/** `{ presence, driver }` for a Server of Colyseus. `keys` may have the options `db` and `keyPrefix`. */
export async function services(place, keys = {}) {
  if (place.redis) {
    const [host, port] = place.redis.split(":");
    const options = () => ({ host, port: Number(port), ...keys });
    const [{ RedisPresence }, { RedisDriver }] = await Promise.all([
      import("@colyseus/redis-presence"),
      import("@colyseus/redis-driver"),
    ]);
    return { presence: new RedisPresence(options()), driver: new RedisDriver(options()) };
  }
  if (place.cluster) {
    const { ClusterPresence, ClusterDriver } = await addon();
    const presence = new ClusterPresence({ ...place.cluster, ...keys });
    return { presence, driver: new ClusterDriver(presence) };
  }
  return {};
}

/** The place of each game process: those of given Redis addresses, one after the other. */
export const addresses = (list) => ({
  name: "RESP",
  place: (index) => ({ redis: list[index % list.length] }),
  pids: [],
  close: async () => {},
});

/** An embedded cluster that no other test and no other user of this machine is in. */
export function embedded() {
  if (!folder) {
    folder = mkdtempSync(join(tmpdir(), "quorate-test-"));
    // The game processes inherit it.
    process.env.QUORATE_RENDEZVOUS = folder;
    process.once("exit", () => rmSync(folder, { recursive: true, force: true }));
  }
  const name = `test-${randomBytes(6).toString("hex")}`;
  return { name: "ClusterPresence", place: () => ({ cluster: { cluster: name } }), pids: [], close: async () => {} };
}

/** A redis-server of this test's own. */
export async function redisServer() {
  const server = await startRedis();
  const address = `127.0.0.1:${server.port}`;
  return {
    name: "RedisPresence",
    place: () => ({ redis: address }),
    address,
    pids: [server.pid],
    close: () => server.kill(),
  };
}
