// Libraries of functions and RDB files on their way between Redis and a cluster: SAVE, redis-cli, payloads, --restore and the bridge.
// QUORATE_REDIS_CLI names another redis-cli. Invariant: a library counts as moved only if its function runs on the other side.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { basename, dirname, join } from "node:path";
import { promisify } from "node:util";
import { until } from "../../rig/steps.mjs";
import { folder } from "../../rig/launch.mjs";
import { node, redis } from "./servers.mjs";

const load = ({ client }, name, reply = name) =>
  client.call(
    "FUNCTION",
    "LOAD",
    "REPLACE",
    `#!lua name=${name}\nredis.register_function('${name}', function() return '${reply}' end)`,
  );
const call = ({ client }, name) => client.call("FCALL", name, 0).catch((error) => error.message);
const gives = (server, name, reply = name) => until(async () => (await call(server, name)) === reply);
const lacks = (server, name) => gives(server, name, "ERR Function not found");
const cli = ({ port }, ...words) =>
  promisify(execFile)(process.env.QUORATE_REDIS_CLI ?? "redis-cli", ["-p", port, ...words]);
const pathOf = async ({ client }) =>
  join((await client.config("GET", "dir"))[1], (await client.config("GET", "dbfilename"))[1]);
const passed = (what) => console.log(`ok    ${what}`);

async function loadsInRedis(path, keys) {
  const server = await redis(["--dir", dirname(path), "--dbfilename", basename(path)]);
  assert.deepEqual([await call(server, "a"), await server.client.dbsize()], ["a", keys]);
  await server.kill();
}

setTimeout(() => assert.fail("the next check did not end within two minutes"), 120_000);
const keys = Number(process.argv[2]);
const source = await redis();
await load(source, "a");
await source.client.eval("for i = 1, ARGV[1] do redis.call('set', i, string.rep('x', 100)) end", 0, keys);
await source.client.save();
const first = await node(["serve", "--restore", await pathOf(source), "--data-dir", join(folder(), "data")]);
const second = await node(["serve"], first);
await gives(second, "a");
passed("--restore loads the libraries of an RDB file, and a node that joins gets them");

await first.client.save();
assert.equal(await pathOf(first), join(folder(), "data", "dump.rdb"));
await loadsInRedis(await pathOf(first), keys);
await cli(second, "--rdb", join(folder(), "all.rdb"));
await loadsInRedis(join(folder(), "all.rdb"), keys);
await cli(second, "--functions-rdb", join(folder(), "functions.rdb"));
await loadsInRedis(join(folder(), "functions.rdb"), 0);
passed("Redis loads the files of SAVE, --rdb and --functions-rdb");

for (const [from, to, name] of [
  [source, second, "b"],
  [second, source, "c"],
]) {
  await load(from, name);
  await to.client.call("FUNCTION", "RESTORE", await from.client.callBuffer("FUNCTION", "DUMP"), "FLUSH");
  await gives(to, name);
}
passed("each side restores the other's FUNCTION DUMP");

const replica = await redis(["--replicaof", "127.0.0.1", first.port]);
await until(() => replica.output.includes("quorate feeds no replicas"));
await Promise.all([replica, first, second].map((server) => server.kill()));
passed("a replica logs why it is refused");

const bridge = await node(["follow", source.url]);
const other = await node(["serve"], bridge);
await gives(other, "c");
await load(bridge, "d");
await source.client.call("FUNCTION", "DELETE", "c");
await Promise.all([gives(source, "d"), gives(other, "d"), lacks(other, "c")]);
await assert.rejects(load(other, "e"), /^ReplyError: READONLY/);
await assert.rejects(other.client.call("FUNCTION", "FLUSH"), /^ReplyError: READONLY/);
await bridge.follow("--promote", "--write-back");
await load(other, "d", "new");
await other.client.call("FUNCTION", "DELETE", "b");
await Promise.all([gives(source, "d", "new"), lacks(source, "b")]);
await bridge.follow("--demote");
await load(source, "f");
await Promise.all([gives(other, "f"), gives(other, "a"), gives(other, "d", "new")]);
passed("the bridge follows libraries, and writes them back");
process.exit(0);
