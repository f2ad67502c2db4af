// Makes the presence and the driver of a game process: those of Redis, or those of a cluster that the process is a part of.

/**
 * @param {{ redis?: string, cluster?: object }} place `redis` is an address, and `cluster` has the
 *   options of a `ClusterPresence`.
 * @param {{ db?: number, keyPrefix?: string }} [keys]
 * @param {(name: string) => any} [load] loads quorate
 */
export async function services(place, keys = {}, load = (name) => import(name)) {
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
    const { ClusterPresence, ClusterDriver } = await load("quorate");
    const presence = new ClusterPresence({ ...place.cluster, ...keys });
    return { presence, driver: new ClusterDriver(presence) };
  }
  return {};
}
