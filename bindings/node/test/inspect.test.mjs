// `npx quorate cli`, `proxy`, `monitor` and `keys` on processes that have no port, and what MONITOR shows of a game.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { connect } from "node:net";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Program, runToEnd } from "../../../cluster-tests/rig/launch.mjs";
import { ClusterPresence, Node } from "../index.mjs";
import { meeting, place, until } from "./cluster.mjs";

const QUORATE = [process.execPath, fileURLToPath(new URL("../bin/quorate.cjs", import.meta.url))];
const NO_REDIS_CLI = spawnSync("redis-cli", ["--version"]).status !== 0 && "needs redis-cli";

/** Starts a cluster of two processes. `start` and `run` call `npx quorate` on their machine. */
async function game(t) {
  const folder = place();
  const members = await meeting(t, folder, [{ cluster: "game" }, { cluster: "game" }]);
  const options = { cwd: folder, env: { QUORATE_RENDEZVOUS: folder } };
  function start(...words) {
    const program = new Program([...QUORATE, ...words], { ...options, hasInput: true });
    t.after(() => program.kill());
    return program;
  }
  return { folder, members, start, run: (...words) => runToEnd([...QUORATE, ...words], options) };
}

test("cli and keys show the data of a game, and tell errors", async (t) => {
  const { members, start, run } = await game(t);
  await members[0].call("presence.hset", "player:7", "name", "Ann");
  assert.equal((await run("cli", "--cluster", "game", "HGETALL", "player:7")).stdout, "name\nAnn\n");
  assert.match((await run("keys", "--find", "7")).stdout, /hash +player:7\n/);
  const wrong = await run("cli", "--no-raw", "LRANGE", "player:7", "0", "-1");
  assert.deepEqual([wrong.code, wrong.stdout.slice(0, 17), wrong.stderr], [1, "(error) WRONGTYPE", ""]);
  const misplaced = await run("cli", "RPUSH", "list", "a", "--cluster", "other");
  assert.deepEqual([misplaced.code, await members[0].call("presence.llen", "list")], [2, 0]);
  const lines = start("cli");
  lines.child.stdin.end('SELECT 1\r\nSET "a b" "\\x41"\n\nGET "a b\nGET "a b"');
  assert.deepEqual([await lines.finished, lines.stdout], [0, "OK\nOK\nInvalid argument(s)\nA\n"]);
});

test("an element that a blocked cli has not printed stays in its list", async (t) => {
  const { members, start, run } = await game(t);
  const monitor = start("monitor");
  await monitor.says(/following[^]*following/);
  const blocked = start("cli", "BLPOP", "jobs", "0");
  await monitor.says(/"BLPOP"/);
  await blocked.kill("SIGINT");
  await members[0].call("presence.rpush", "jobs", "first");
  await until("the element is back", async () => (await members[0].call("presence.llen", "jobs")) === 1, 30_000);
  assert.equal((await run("cli", "BLPOP", "jobs", "0")).stdout, "jobs\nfirst\n");
  assert.equal((await run("cli", "BLPOP", "jobs", "0.3")).stdout, "\n");
});

test("--node takes the process that the tools name", async (t) => {
  const { members, run } = await game(t);
  const [, shown] = (await run("status")).stdout.match(/^leader +(.*), term/m);
  for (const [name, pid] of [[shown, shown.match(/(\d+)\)$/)[1]], ...members.map((it) => [it.pid, it.pid])])
    assert.match((await run("cli", "--node", name, "INFO", "server")).stdout, new RegExp(`process_id:${pid}\r`));
  assert.match((await run("cli", "--node", "other (pid 1)", "PING")).stderr, /no node 'other \(pid 1\)' answers/);
});

test("cli prints what redis-cli prints through the proxy", { skip: NO_REDIS_CLI }, async (t) => {
  const { start, run } = await game(t);
  const [, port] = await start("proxy", "0").says(/^ready resp=127\.0\.0\.1:(\d+)\n/);
  const redis = async (...words) => (await runToEnd(["redis-cli", "-p", port, ...words])).stdout;
  await redis("XADD", "s", "1-1", "é\n", "");
  await redis("ZADD", "z", ...Array.from({ length: 12 }, (_, at) => [at / 4, `m${at}`]).flat());
  const commands = ["XRANGE s - +", "ZRANGEBYSCORE z -inf +inf WITHSCORES", "GET no", "GET z", "KEYS no", "ZCARD z"];
  for (const style of ["--raw", "--no-raw"]) {
    for (const words of [...commands, "INFO keyspace"].map((it) => [style, ...it.split(" ")])) {
      assert.equal((await run("cli", ...words)).stdout, await redis(...words), words.join(" "));
    }
  }
  assert.deepEqual((await redis("--scan")).split("\n").sort(), ["", "s", "z"]);
  assert.match(await redis("--bigkeys"), /Biggest +zset found .*z.* has 12 members/);
});

test("monitor follows each process, also one that starts later", async (t) => {
  const { folder, members, start } = await game(t);
  const monitor = start("monitor");
  const follows = ({ pid }) => monitor.says(new RegExp(`following .*\\(pid ${pid}\\)`));
  await Promise.all(members.map(follows));
  const [late] = await meeting(t, folder, [{ cluster: "game" }]);
  await follows(late);
  await members[0].stop();
  for (const member of [members[1], late]) {
    await member.call("presence.incr", `by:${member.pid}`);
    await monitor.says(new RegExp(`\\(pid ${member.pid}\\) [\\d.]+ \\[0 game:0\\] "incr" "by:${member.pid}"`, "i"));
  }
  await monitor.says(new RegExp(`lost the connection to .*\\(pid ${members[0].pid}\\)`));
  assert.equal(await monitor.kill("SIGINT"), "SIGINT");
});

test("MONITOR and SLOWLOG show each call of the node's own game once", async (t) => {
  const presence = new ClusterPresence({ alone: true, redis: 0 });
  const node = new Node(presence);
  t.after(() => Promise.all([presence.shutdown(), node.leave()]));
  function open({ host, port }, request) {
    const socket = Object.assign(connect(port, host).setEncoding("utf8"), { text: "" });
    socket.on("data", (text) => (socket.text += text)).write(request);
    t.after(() => socket.destroy());
    return socket;
  }
  const [host, port] = (await node.ports.addresses()).redis.split(":");
  const monitor = open({ host, port }, "CONFIG SET slowlog-log-slower-than 0\r\nMONITOR\r\n");
  await until("the monitor", () => monitor.text === "+OK\r\n+OK\r\n");

  await presence.incr("by-presence");
  await node.incr("by-node");
  await node.get("by-direct-read");
  await node.command("BLPOP", "by-blocking-pop", "0.01");
  await presence.subscribe("by-subscription", () => {});
  await presence.publish("by-message", 1);
  await node.publish("by-counted-message", "1");
  for (const words of ["AUTH by-password", "ACL SETUSER ann >by-password", "MIGRATE host 1 k 0 1 AUTH by-password"])
    await assert.rejects(node.command(...words.split(" ")));
  const library = node.ports.ioredis();
  open(library, `AUTH ${library.password}\r\nINCR by-library\r\n`);
  await until("the library's command", () => monitor.text.includes("by-library"));

  const expected = ["presence", "node", "direct-read", "blocking-pop", "subscription", "message", "counted-message"];
  const callers = (text) => Array.from(text.matchAll(/by-([a-z-]+)/g), ([, name]) => name);
  assert.deepEqual(callers(monitor.text), [...expected, "library"]);
  assert.ok(!monitor.text.includes(library.password));
  const slow = open({ host, port }, "INCR by-port\r\nSLOWLOG GET 100\r\nECHO end\r\n");
  await until("the slow log", () => slow.text.endsWith("end\r\n"));
  assert.deepEqual(callers(slow.text).sort(), [...expected, "library", "port"].sort());
  // `node.incr` makes an INCRBY.
  assert.match(
    await node.ports.metrics(),
    /_total\{command="incr"\} 3\nquorate_commands_total\{command="incrby"\} 1\n/,
  );
});
