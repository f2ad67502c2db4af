// Two processes of `server.mjs` and no other server. One is killed: jobs go on, the rate limit holds, and sessions expire on time.
// Invariant: no check depends on the speed of the machine. An expiry is judged by when a request was sent and when it was answered.
import assert from "node:assert/strict";
import { test } from "node:test";
import { killAll, newFolder, Script } from "../../rig/launch.mjs";
import { until } from "../../rig/steps.mjs";

/** How long the short session lasts. */
const SESSION_MS = 5000;
/** How far the cluster's clock may be from that of this process. */
const CLOCK_MS = 50;

async function start(name, folder) {
  const env = { QUORATE_RENDEZVOUS: folder, QUORATE_URL: "" };
  const server = new Script(new URL("server.mjs", import.meta.url), { name }, { env, showsErrors: true });
  const { port } = await server.ready;
  const request = (path, { cookie = "", body } = {}) =>
    fetch(`http://127.0.0.1:${port}${path}`, {
      method: body ? "POST" : "GET",
      headers: { cookie, "content-type": "application/json" },
      body: JSON.stringify(body),
    });
  return {
    name,
    kill: () => server.kill(),
    request,
    ask: async (path, options) => (await request(path, options)).json(),
  };
}

/** Returns the cookie of a new session, and the times between which it expires. */
async function login(server, player, maxAge) {
  const sent = Date.now();
  const response = await server.request("/login", { body: { player, maxAge } });
  await response.json();
  return {
    cookie: response.headers.get("set-cookie").split(";")[0],
    earliest: sent + maxAge,
    latest: Date.now() + maxAge,
  };
}

/** Asks until the session is gone, and gives how long after its earliest expiry that was seen. */
async function expiry(server, { cookie, earliest, latest }) {
  await until(async () => {
    const sent = Date.now();
    if ((await server.ask("/player", { cookie })) !== null)
      return assert.ok(sent <= latest + CLOCK_MS, `a session lived ${sent - latest} ms too long`);
    assert.ok(Date.now() >= earliest - CLOCK_MS, `a session ended ${earliest - Date.now()} ms early`);
    return true;
  });
  return Date.now() - earliest;
}

const jobs = (count, opts) => Array.from({ length: count }, () => ({ name: "job", data: {}, opts }));

for (const role of ["leader", "other process"]) {
  test(`jobs, limits and sessions outlive a kill of the ${role}`, { timeout: 120_000 }, async (t) => {
    const folder = newFolder();
    t.after(killAll);
    const both = await Promise.all(["a", "b"].map((name) => start(name, folder)));
    const isFirstLeader = (await both[0].ask("/status")).raft.role === "leader";
    const [victim, survivor] = isFirstLeader === (role === "leader") ? both : both.reverse();

    const lasting = await login(victim, "ann", 600_000);
    assert.equal(await survivor.ask("/player", lasting), "ann");
    const shoot = (server) => server.ask("/shoot", { body: {} });
    assert.deepEqual([await shoot(victim), await shoot(survivor), await shoot(victim)], [4, 3, 2]);
    // Either worker may take such a job, so they are added until the victim has one.
    const hanging = [];
    await until(async () => {
      hanging.push(...(await survivor.ask("/jobs", { body: [{ name: "job", data: { hangsIn: victim.name } }] })));
      return (await survivor.ask("/jobs")).hanging;
    });
    const before = await victim.ask("/jobs", { body: [...jobs(100), ...jobs(5, { delay: 3000 })] });
    const short = await login(victim, "bob", SESSION_MS);

    await victim.kill();
    const killed = Date.now();
    const after = await survivor.ask("/jobs", { body: jobs(20) });
    const resumed = Date.now() - killed;
    assert.deepEqual([await shoot(survivor), await shoot(survivor), await shoot(survivor)], [1, 0, "refused"]);
    const late = await expiry(survivor, short);
    assert.equal(await survivor.ask("/player", lasting), "ann");
    const all = [...hanging, ...before, ...after];
    const { done } = await until(async () => {
      const state = await survivor.ask("/jobs");
      assert.equal(state.failed, 0);
      return all.every((id) => id in state.done) && state;
    });
    assert.equal(Object.keys(done).length, all.length);
    assert.deepEqual(new Set([...hanging, ...after].map((id) => done[id])), new Set([survivor.name]));

    assert.equal((await survivor.request("/admin/cluster/", short)).status, 401);
    const page = await survivor.request("/admin/cluster", lasting);
    assert.ok(page.url.endsWith("/admin/cluster/") && (await page.text()).startsWith("<!doctype html>"));
    assert.equal((await survivor.ask("/admin/cluster/page/cluster", lasting)).status.node.name, survivor.name);
    console.log(
      `figure ${role} killed: the next job is added after ${resumed} ms; ${all.length} jobs done; a session is seen gone ${late} ms after its time`,
    );
  });
}
