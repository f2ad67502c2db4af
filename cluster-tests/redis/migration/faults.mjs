// A bridge whose link, node or Redis fails, or which is used in the wrong way: `node faults.mjs`.
// Owns: one case for each promise of docs/redis/migration.md. Invariant: each case has servers of its own.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { digests, fill } from "./data.mjs";
import { finish, step, until } from "../../rig/steps.mjs";
import { folder, freePort, killAll } from "../../rig/launch.mjs";
import { connect, node, redis } from "./servers.mjs";

const test = (name, check) => step(name, check, 90_000).then(killAll);
const stat = async (server, name) => Number((await server.client.info()).match(new RegExp(`\n${name}:(\\d+)`))[1]);

async function following(old, words = [], seed = undefined) {
  const bridge = await node(["follow", old.url, ...words], seed);
  await bridge.reaches("following");
  return bridge;
}

async function refused(words, why, seed) {
  // It may end before it has said that it is ready.
  const server = await node(words, seed).catch((ended) => ended);
  assert.equal(await server.ended, 1);
  assert.match(server.output, why);
}

/** Raises a counter until the function that it gives is called. That gives the count. */
function counting(old) {
  let isDone = false;
  const client = connect(old.port, { db: 5 });
  const count = (async () => {
    while (!isDone) await client.multi().incr("count").incr("count").exec();
    return client.get("count");
  })();
  return () => ((isDone = true), count);
}

for (const diskless of ["yes", "no"]) {
  await test(`a broken link resumes, or starts over (diskless: ${diskless})`, async () => {
    const old = await redis(["--repl-diskless-sync", diskless, "--repl-backlog-size", "4mb"]);
    await fill(old.client, 5_000);
    const [stop, bridge] = [counting(old), await following(old)];
    await old.client.client("KILL", "TYPE", "replica");
    await until(async () => (await stat(old, "sync_partial_ok")) === 1);
    assert.equal(await stat(old, "sync_full"), 1);
    await old.client.multi().client("KILL", "TYPE", "replica").del("data:5").set("large", Buffer.alloc(9e6)).exec();
    // A command of this size pushes the place of the bridge out of the backlog.
    await until(async () => (await stat(old, "sync_full")) === 2);
    const count = await stop();
    await bridge.follow("--promote");
    assert.equal(await connect(bridge.port, { db: 5 }).get("count"), count);
    assert.deepEqual(await digests(bridge.client, 5_000), await digests(old.client, 5_000));
  });
}

/** Breaks the link, and changes so much meanwhile that Redis must send a new snapshot. */
function replaceBehindTheLink(old, keys, size) {
  const change = old.client.multi().client("KILL", "TYPE", "replica").flushall();
  for (const key of keys) change.set(key, randomBytes(size));
  return change.exec();
}
const named = (prefix, length) => Array.from({ length }, (_, at) => prefix + at);

await test("a Redis that dies while it sends a new snapshot costs the cluster no key", async () => {
  const [old, keys] = [await redis(["--repl-diskless-sync", "yes", "--repl-backlog-size", "16kb"]), named("key", 400)];
  await old.client.mset(keys.flatMap((key) => [key, "old"]));
  const bridge = await following(old);
  const other = await node(["serve"], bridge);
  await old.client.config("SET", "rdb-key-save-delay", 100_000);
  await replaceBehindTheLink(old, keys, 50_000);
  await until(async () => (await other.client.mget(keys)).some((value) => value !== "old"));
  await old.kill();
  await bridge.reaches("disconnected");
  await bridge.follow("--promote", "--force");
  assert.equal(await other.client.exists(keys), 400);
});

await test("a new snapshot that fits only without the old keys is loaded whole", async () => {
  const old = await redis(["--repl-backlog-size", "16kb"]);
  await replaceBehindTheLink(old, named("old", 60), 10_000);
  const bridge = await following(old);
  const other = await node(["serve"], bridge);
  await other.client.config("SET", "maxmemory", "1mb");
  await replaceBehindTheLink(old, named("new", 60), 10_000);
  await until(async () => (await other.client.exists(named("new", 60))) === 60);
  await bridge.follow("--promote");
  assert.equal(await other.client.dbsize(), 60);
});

await test("another node continues for a killed bridge, and applies nothing twice", async () => {
  const old = await redis(["--repl-backlog-size", "64mb"]);
  const [stop, first] = [counting(old), await following(old)];
  const others = [await node(["serve"], first), await node(["serve"], first)];
  await first.hasVoters(3);
  await assert.rejects(others[0].client.set("k", "v"), /READONLY/);
  await assert.rejects(others[0].client.eval("redis.call('SET', 'k', 'v')", 0), /READONLY/);
  await refused(["follow", old.url], /only one/, first);
  await first.kill();
  const second = await following(old, [], others[0]);
  const count = await stop();
  await second.follow("--promote");
  assert.equal(await connect(others[1].port, { db: 5 }).get("count"), count);
  assert.equal(await stat(old, "sync_full"), 1);
});

await test("a promoted node that restarts does not follow again", async () => {
  const [old, words] = [await redis(), ["--data-dir", join(folder(), "data")]];
  const first = await following(old, words);
  await first.follow("--promote");
  await first.kill();
  const second = await node(["follow", old.url, ...words]);
  await second.client.set("k", "v");
  assert.match(await second.follow(), /^promoted/);
  assert.equal(await old.client.dbsize(), 0);
});

await test("waits and subscriptions outlast both changes of sides, and watches abort", async () => {
  const old = await redis();
  const bridge = await following(old);
  const [worker, listener, watcher] = [0, 1, 2].map(() => connect(bridge.port));
  const job = worker.blpop("jobs", 0);
  await listener.subscribe("news");
  for (const order of [["--promote", "--write-back"], ["--demote"]]) {
    await until(async () => (await stat(bridge, "blocked_clients")) === 1);
    await watcher.watch("k");
    await bridge.client.incr("k");
    await bridge.follow(...order);
    assert.equal(await watcher.multi().set("k", 0).exec(), null);
    const [heard] = await Promise.all([once(listener, "message"), old.client.publish("news", order[0])]);
    assert.deepEqual(heard, ["news", order[0]]);
  }
  await old.client.rpush("jobs", "one");
  assert.deepEqual([await job, await old.client.get("k")], [["jobs", "one"], "2"]);
  await bridge.client.hset("h", "f", "v");
  assert.match(String(execFileSync("redis-cli", ["-3", "--no-raw", "-p", bridge.port, "HGETALL", "h"])), /"f" => "v"/);
});

await test("a promotion needs force if the cluster lacks something, or Redis is dead", async () => {
  const old = await redis(["--databases", 32]);
  await connect(old.port, { db: 20 }).set("k", "v");
  const bridge = await following(old);
  await old.client.multi().set("huge", Buffer.alloc(40e6)).set("larger", Buffer.alloc(41e6)).set("kept", "v").exec();
  await assert.rejects(bridge.follow("--promote"), /refused 3 keys or commands/);
  assert.equal(await bridge.client.strlen("huge"), 40e6);
  await old.kill();
  await assert.rejects(bridge.client.get("kept"), /TRYAGAIN|UNKNOWN/);
  await assert.rejects(bridge.follow("--promote"), /connection to Redis/);
  await bridge.follow("--promote", "--force");
  assert.equal(await bridge.client.get("kept"), "v");
});

await test("a bridge removes no keys that were there before it", async () => {
  const [old, first] = [await redis(), await node(["serve"])];
  await Promise.all([old, first].map((server) => server.client.set("k", server.port)));
  await refused(["follow", old.url], /the cluster has 1 keys/, first);
  await refused(["follow", old.url, "--write-back"], /the Redis has keys/, first);
  await refused(["follow", `redis://127.0.0.1:${first.port}`], /names a quorate node/);
  await assert.rejects(first.follow("--promote"), /no bridge/);
  for (const server of [old, first]) assert.equal(await server.client.incr("k"), server.port + 1);
});

await test("a Redis that restarts gets everything again, and the last write before the bridge leaves", async () => {
  const [old, first] = [await redis(), await node(["serve"])];
  await fill(first.client, 1_000);
  const bridge = await node(["follow", old.url, "--write-back"], first);
  await bridge.reaches("writing");
  await old.kill();
  await assert.rejects(bridge.follow("--demote"));
  await first.client.del("data:5");
  const next = await redis([], old.port);
  await until(() => next.client.exists("data:1"));
  await bridge.reaches("writing");
  await first.client.set("data:6", "last");
  await bridge.terminate();
  assert.deepEqual(await digests(next.client, 1_000), await digests(first.client, 1_000));
});

await test("rough trims of a stream are followed, and a backup of the replica takes writes", async () => {
  const old = await redis();
  const bridge = await following(old);
  for (let count = 0; count < 350; count++) await old.client.xadd("limit", "MAXLEN", "~", 150, "LIMIT", 200, "*", "limit", count);
  await old.client.xtrim("limit", "MAXLEN", "~", 10, "LIMIT", 100);
  execFileSync(process.env.QUORATE_BIN, ["backup", "--http", `http://${bridge.http}`, join(folder(), "backup")]);
  await bridge.follow("--promote");
  assert.deepEqual(await bridge.client.xrange("limit", "-", "+"), await old.client.xrange("limit", "-", "+"));
  assert.equal(await (await node(["serve", "--restore", join(folder(), "backup")])).client.incr("k"), 1);
});

await test("a promotion and a restore name the options that a presence needs to see the keys", async () => {
  const old = await redis();
  await connect(old.port, { db: 2, keyPrefix: "prod:" }).hset("roomcount", "process", "0,0");
  const options = /warning: .*\{ db: 2, keyPrefix: "prod:" \}/;
  const dump = join(folder(), "dump.rdb");
  execFileSync("redis-cli", ["-p", old.port, "--rdb", dump], { stdio: "ignore" });
  const env = { ...process.env, QUORATE_RENDEZVOUS: folder() };
  assert.match(String(execFileSync(process.env.QUORATE_BIN, ["restore", dump, "--cluster", "game"], { env })), options);
  assert.match(await (await following(old)).follow("--promote"), options);
});

const says = (bridge, text) => until(async () => text.test(await bridge.follow()));

async function keptItsKeys(old) {
  assert.doesNotMatch(await old.client.info("commandstats"), /cmdstat_flush/);
}

await test("a key that Redis refuses costs that key alone, is named, and is sent again", async () => {
  const old = await redis(["--databases", 2, "--proto-max-bulk-len", "1mb"]);
  await old.client.multi().set("kept", "v").set("secret", "old").set("large", "old").exec();
  const bridge = await following(old);
  await bridge.follow("--promote", "--write-back");
  await old.client.acl("SETUSER", "default", "resetkeys", "~[^s]*");
  const other = connect(bridge.port, { db: 5 });
  await bridge.client.set("secret", "new");
  await says(bridge, /^writing back.*refused the key 'secret' of database 0: NOPERM/);
  await other.set("kept", "of another database");
  await bridge.client.mset("large", Buffer.alloc(3e6), "later", "v", "medium", Buffer.alloc(5e5));
  await assert.rejects(bridge.follow("--demote"), /refused 3 keys, such as 'large'/);
  assert.deepEqual(await old.client.mget("kept", "large", "later"), ["v", "old", "v"]);
  assert.equal(await old.client.strlen("medium"), 5e5);
  await other.del("kept");
  await old.client.acl("SETUSER", "default", "allkeys");
  await old.client.config("SET", "proto-max-bulk-len", "8mb");
  await says(bridge, /^writing back to \S+ 5 keys\n/);
  assert.deepEqual([await old.client.get("secret"), await old.client.strlen("large")], ["new", 3e6]);
  await bridge.follow("--demote");
  await keptItsKeys(old);
});

await test("fields that expire are written back, or their hash alone is refused", async () => {
  const old = await redis();
  await old.client.multi().set("kept", "v").hset("h", "f", 1, "g", 2).exec();
  const bridge = await following(old);
  await bridge.follow("--promote", "--write-back");
  await bridge.client.multi().call("HPEXPIREAT", "h", 4e12, "FIELDS", 1, "f").set("later", "v").exec();
  if ((await old.client.command("INFO", "HPEXPIREAT"))[0]) {
    await bridge.follow("--demote");
    assert.deepEqual(await old.client.call("HPEXPIRETIME", "h", "FIELDS", 2, "f", "g"), [4e12, -1]);
  } else {
    await assert.rejects(bridge.follow("--demote"), /refused the key 'h'/);
  }
  assert.equal(await old.client.dbsize(), 3);
  await keptItsKeys(old);
});

await test("a new copy behind a broken link removes deleted keys, and none that only Redis can hold", async () => {
  const old = await redis();
  await old.client.multi().set("kept", "v").set("deleted", "v").set("huge", Buffer.alloc(40e6)).exec();
  const bridge = await following(old);
  await bridge.follow("--promote", "--write-back", "--force");
  await bridge.client.set("first", "v");
  await until(() => old.client.exists("first"));
  await old.client.config("SET", "min-replicas-to-write", 5);
  await bridge.client.multi().del("deleted").set("later", "v").exec();
  await bridge.reaches("disconnected");
  await old.client.client("KILL", "TYPE", "normal");
  await old.client.config("SET", "min-replicas-to-write", 0);
  await bridge.reaches("writing");
  assert.deepEqual((await old.client.keys("*")).sort(), ["first", "huge", "kept", "later"]);
  await keptItsKeys(old);
});

await test("one bridge writes back at a time, and a Redis that evicts or dies costs no key", async () => {
  const old = await redis(["--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru", "--repl-diskless-sync-delay", 60]);
  const first = await node(["follow", old.url, "--write-back"]);
  await first.reaches("writing");
  const second = await node(["follow", old.url, "--write-back"], first);
  await first.reaches("promoted");
  for (let key = 0; key < 200; key++) await second.client.set(key, Buffer.alloc(50_000));
  await assert.rejects(second.follow("--demote"), /evicts/);
  await old.client.config("SET", "maxmemory", 0);
  await second.follow("--demote");
  await old.kill();
  await second.follow("--promote", "--force");
  assert.equal(await second.client.dbsize(), 200);
});

await test("TLS, user and password work from [bridge], and wrong ones are named", async () => {
  const [port, file] = [await freePort(), (name) => join(folder(), name)];
  const make = "req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
  execFileSync("openssl", [...make.split(" "), "-keyout", file("key"), "-out", file("pem")], { stdio: "ignore" });
  const old = await redis(["--tls-port", port, "--tls-cert-file", file("pem"), "--tls-key-file", file("key"), "--tls-ca-cert-file", file("pem")]);
  await old.client.acl("SETUSER", "game", "on", ">p@ss", "~*", "&*", "+@all");
  await old.client.config("SET", "requirepass", "other");
  await refused(["follow", old.url], /NOAUTH/);
  await refused(["follow", `redis://game:wrong@127.0.0.1:${old.port}`], /WRONGPASS/);
  await refused(["follow", `rediss://game:p%40ss@127.0.0.1:${port}`], /certificate/);
  const files = { password: "password", authorities: "pem", certificate: "pem", key: "key" };
  const lines = Object.entries(files).map(([key, name]) => `${key}_file = "${file(name)}"`);
  writeFileSync(file("password"), "\ufeffp@ss\r\n", "utf16le");
  writeFileSync(file("toml"), ["[bridge]", `url = "rediss://game@127.0.0.1:${port}"`, ...lines].join("\n"));
  const bridge = await node(["serve", "--config", file("toml")]);
  assert.equal(await bridge.client.incr("k"), 1);
  await bridge.follow("--promote", "--write-back");
  assert.equal(await bridge.client.incr("k"), 2);
  await bridge.follow("--promote");
  assert.equal(await old.client.get("k"), "2");
});
finish();
