// The page and the Redis ports of embedded nodes, and `npx quorate`.
// Invariant: it uses only ports that its own nodes chose.
import assert from "node:assert/strict";
import { once } from "node:events";
import { statSync } from "node:fs";
import { createServer } from "node:http";
import { connect } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Program, runToEnd } from "../../../cluster-tests/rig/launch.mjs";
import { Node } from "../index.mjs";
import { meeting, place, until } from "./cluster.mjs";

async function start(t, options) {
  const node = await Node.start({ alone: true, ...options });
  t.after(() => node.leave());
  return node;
}

/** Sends inline commands on one connection, and gives the first line of each reply. */
async function redis(address, ...commands) {
  const { hostname, port } = new URL(`redis://${address}`);
  const socket = connect(Number(port), hostname);
  await once(socket, "connect");
  socket.write(commands.map((command) => `${command}\r\n`).join(""));
  const replies = [];
  for await (const line of createInterface({ input: socket })) if (replies.push(line) === commands.length) break;
  socket.destroy();
  return replies;
}

const servedBy = async (address, headers) =>
  (await (await fetch(`http://${address}/status`, { headers })).json()).node.name;

async function listen(t, listener) {
  const server = createServer(listener).listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `127.0.0.1:${server.address().port}`;
}

test("[http] and [resp] in config open their ports, and options go before them", async (t) => {
  const config = '[http]\nlisten = "127.0.0.1:0"\n[resp]\nlisten = "127.0.0.1:0"\npassword = "p"\n';
  const both = await (await start(t, { name: "one", config })).ports.addresses();
  assert.equal((await fetch(`http://${both.http}/status`)).status, 401);
  assert.equal(await servedBy(both.http, { authorization: `Basic ${btoa(":p")}` }), "one");
  assert.deepEqual(await redis(both.redis, "AUTH p", "INCR n"), ["+OK", ":1"]);
  const one = await (await start(t, { config, http: false, redis: true })).ports.addresses();
  assert.equal(one.http, null);
  assert.match((await redis(one.redis, "INCR n"))[0], /^-NOAUTH/);
  assert.deepEqual(await (await start(t)).ports.addresses(), { http: null, redis: null });
});

test("a wrong port option is refused by its name", () => {
  for (const [options, message] of [
    [{ http: 70000 }, /^http: 70000 is not/],
    [{ redis: "localhost" }, /^redis: "localhost" is not/],
    [{ redis: "0.0.0.0:0" }, /there is no password/],
    [{ config: "[resp]\nprot = 1" }, /line 2: unknown field `prot`/],
  ]) {
    assert.throws(() => new Node({ alone: true, ...options }), { code: "CONFIG", message });
  }
});

test("processes share their ports, and one takes them over after a kill", async (t) => {
  const folder = place();
  const [first] = await meeting(t, folder, [{ cluster: "ports", name: "first", http: 0, redis: 0 }]);
  const addresses = await first.call("addresses");
  await meeting(t, folder, [{ cluster: "ports", name: "second", ...addresses }]);
  assert.equal(await servedBy(addresses.http), "first");
  assert.deepEqual(await redis(addresses.redis, "INCR n"), [":1"]);
  await first.kill();
  await until(
    "the second process serves the page",
    async () => (await servedBy(addresses.http).catch(() => {})) === "second",
  );
  await until(
    "it serves the Redis port",
    async () => (await redis(addresses.redis, "EXISTS n").catch(() => []))[0] === ":1",
  );
});

test("a port that another program has is a warning", async (t) => {
  const taken = await listen(t, () => {});
  const script = `new (require("../index.cjs").Node)({ alone: true, http: "${taken}" }); setTimeout(() => {}, 60_000)`;
  const options = { cwd: new URL(".", import.meta.url), env: { QUORATE_LOG: "warn" } };
  const child = new Program([process.execPath, "-e", script], options);
  t.after(() => child.kill());
  await child.says(new RegExp(`the HTTP port ${taken} is in use`));
  assert.match(child.stderr, /is in use/);
});

test("the handler serves the page under any path, and only what reads", async (t) => {
  const node = await start(t, { name: "one" });
  const handler = node.ports.handler({ path: "/admin/cluster" });
  const address = await listen(t, (request, response) => {
    response.setHeader("access-control-allow-origin", "*");
    handler(request, response, () => response.writeHead(418).end());
  });
  const page = await fetch(`http://${address}/admin/cluster?x=1`, { headers: { "x-forwarded-for": "203.0.113.1" } });
  assert.equal(page.url, `http://${address}/admin/cluster/?x=1`);
  assert.match(page.headers.get("content-security-policy"), /default-src 'none'/);
  assert.equal(page.headers.get("access-control-allow-origin"), null);
  const parts = [...(await page.text()).matchAll(/"(page\/[^"]+)"/g)].map(([, part]) => part);
  assert.ok(parts.length > 0);
  for (const part of [...parts, "page/cluster", "readyz", "metrics"])
    assert.equal((await fetch(new URL(part, page.url))).status, 200, part);
  assert.equal(await servedBy(`${address}/admin/cluster`), "one");
  for (const [method, path] of [
    ["GET", "backup"],
    ["POST", "recover"],
    ["GET", "../clusters"],
    ["GET", "/status"],
  ]) {
    assert.equal((await fetch(new URL(path, page.url), { method })).status, 418, path);
  }
  assert.throws(() => node.ports.handler({ path: "admin" }), TypeError);
  await node.leave();
  assert.equal((await fetch(new URL("readyz", page.url))).status, 503);
});

test("clients of this process get a port with a password, before the node is ready", async (t) => {
  const node = new Node({ alone: true });
  t.after(() => node.leave());
  const { host, port, password } = node.ports.ioredis();
  assert.deepEqual(node.ports.nodeRedis(), { socket: { host, port }, password });
  assert.deepEqual(await redis(`${host}:${port}`, `AUTH ${password}`, "SET k v"), ["+OK", "+OK"]);
  assert.equal(await node.get("k"), "v");
  assert.match((await redis(`${host}:${port}`, "GET k"))[0], /^-NOAUTH/);
});

test("npx quorate reaches a cluster by its name", async (t) => {
  const folder = place();
  const program = fileURLToPath(new URL("../bin/quorate.cjs", import.meta.url));
  const env = { QUORATE_RENDEZVOUS: folder, QUORATE_URL: "" };
  const quorate = async (...words) => {
    const { code, stdout, stderr } = await runToEnd([process.execPath, program, ...words], { env });
    return { code, out: stdout, text: stderr };
  };
  await meeting(t, folder, [
    { cluster: "chess", name: "a" },
    { cluster: "chess", name: "b" },
  ]);
  const { node, members } = JSON.parse((await quorate("status", "--cluster", "chess", "--node", "b", "--json")).out);
  assert.deepEqual([node.name, members.length], ["b", 2]);
  const file = join(folder, "backup");
  assert.match(
    (await quorate("backup", file, "--cluster", "chess")).out,
    new RegExp(`: ${statSync(file).size} bytes .* verified`),
  );
  assert.match((await quorate("doctor", "--cluster", "chess")).out, /node a takes the secret/);
  assert.match((await quorate("keygen")).out, /^[0-9a-f]{64}\n$/);
  const refused = await quorate("recover", "--yes", "--cluster", "chess");
  assert.deepEqual([refused.code, refused.text.includes("nothing is to be recovered")], [1, true]);
  assert.match((await quorate("status", "--cluster", "go")).text, /no cluster 'go' runs in .*, only chess/);
  assert.equal((await quorate("serve")).code, 2);
});
