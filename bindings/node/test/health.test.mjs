// The health route on the game's own port.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { Health } from "../lib/hosting/health.cjs";

/** Serves the route for a node whose health is `ask()`. Returns a function that makes a request. */
async function serve(t, ask) {
  const handle = { shared: { ask, native: { health() {} } } };
  const http = createServer((_, response) => response.end("game")).listen(0, "127.0.0.1");
  t.after(() => http.close().closeAllConnections());
  new Health(handle, () => "ready").serveOn(http);
  await once(http, "listening");
  const get = async (path = "/__ready", method = "GET") => {
    const response = await fetch(`http://127.0.0.1:${http.address().port}${path}`, { method });
    return `${response.status} ${await response.text()}`.trim();
  };
  return get;
}

test("the check passes only while the node says that it is ready", async (t) => {
  let text = "not ready: joining the cluster";
  const get = await serve(t, async () => text);
  assert.equal(await get(), "503 not ready: joining the cluster");
  text = "ready";
  assert.equal(await get("/__ready?from=platform"), "200 ready");
  text = "not ready: the cluster is unavailable";
  assert.equal(await get(), "503 not ready: the cluster is unavailable");
  text = "ready";
  assert.equal(await get("/__ready", "HEAD"), "200");
});

test("a node without a status fails the check, and other requests reach the game", async (t) => {
  const get = await serve(t, () => new Promise(() => {}));
  assert.equal(await get(), "503 not ready: joining the cluster");
  assert.equal(await get("/__ready/own"), "200 game");
  assert.equal(await get("/__ready", "POST"), "200 game");
});
