// Kills the node that a client uses, for good, while the client counts: `node failover.mjs <package> <sentinel|cluster>`.
// Owns: how ioredis and node-redis are opened in both modes, with their defaults. What is counted and judged: counting.mjs.
// Invariant: nothing but the addresses and the name of the master is configured, and TLS with a login if the servers need it.
import { login, run, servers } from "./counting.mjs";

const [name, mode] = process.argv.slice(2);
const module = await import(name);
const Redis = module.default?.default ?? module.Redis ?? module.default;

const urls = login && servers.data.map(({ host, port }) => `rediss://${login.username}:${login.password}@${host}:${port}`);

const open = {
  async ioredis() {
    const secure = login && { ...login, tls: {} };
    const forCluster = login && { dnsLookup: (host, done) => done(null, host), redisOptions: secure };
    const forSentinels = login && { sentinelUsername: login.username, sentinelPassword: login.password, enableTLSForSentinelMode: true, sentinelTLS: {} };
    const client =
      mode === "cluster"
        ? new Redis.Cluster(urls ?? servers.data, forCluster)
        : new Redis({ sentinels: servers.sentinels, name: "mymaster", ...secure, ...forSentinels });
    client.on("error", () => {});
    return { incr: (key) => client.incr(key), close: () => client.disconnect() };
  },
  async redis() {
    const secure = login && { ...login, socket: { tls: true } };
    const forCluster = login && { rootNodes: urls.map((url) => ({ url })), defaults: secure };
    const forSentinels = login && { nodeClientOptions: secure, sentinelClientOptions: secure };
    const client =
      mode === "cluster"
        ? module.createCluster({ rootNodes: servers.data.map((socket) => ({ socket })), ...forCluster })
        : module.createSentinel({ name: "mymaster", sentinelRootNodes: servers.sentinels, ...forSentinels });
    client.on("error", () => {});
    await client.connect();
    return { incr: (key) => client.incr(key), close: () => client.destroy() };
  },
}[name.replace(/\d+$/, "")];

await run(name, mode, open);
