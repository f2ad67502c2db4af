// What the package concludes from a hosting platform's variables.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { drainTimes } from "../lib/colyseus/move/grace-period.cjs";
import { deployWarning } from "../lib/hosting/deploy-check.cjs";
import { NO_TEST, place } from "./cluster.mjs";

const RAILWAY = { RAILWAY_REPLICA_ID: "1", RAILWAY_DEPLOYMENT_DRAINING_SECONDS: "30" };
const RENDER = { RENDER: "true", RENDER_CPU_COUNT: "0.5" };
const NPM = { npm_lifecycle_event: "start", npm_lifecycle_script: "node server.js" };
const NOTHING = { isShared: false, hasStore: false };
const SECRET = { isShared: true, hasStore: false };
const BOTH = { isShared: true, hasStore: true };
const REMEDIES = /QUORATE_SECRET|QUORATE_STORE|DRAINING_SECONDS|Start it directly/g;

test("the warning has each remedy that a deploy needs, and no other", () => {
  for (const [env, setup, ...remedies] of [
    [{ ...NPM, NODE_ENV: "production" }, NOTHING],
    [{ ...NPM }, SECRET],
    [{ ...NPM, NODE_ENV: "production" }, SECRET, "Start it directly"],
    [{ ...NPM, NODE_ENV: "production", pm_id: "0" }, SECRET],
    [{ RAILWAY_PRIVATE_DOMAIN: "as in `railway run`" }, NOTHING],
    [{ ...RAILWAY, NODE_ENV: "development" }, NOTHING],
    [RAILWAY, SECRET],
    [{ ...RAILWAY, ...NPM, npm_lifecycle_script: "exec node server.js" }, SECRET],
    [{ RAILWAY_REPLICA_ID: "1", QUORATE_GRACE_SECONDS: "30" }, NOTHING, "QUORATE_SECRET"],
    [{ RAILWAY_REPLICA_ID: "1", ...NPM }, NOTHING, "QUORATE_SECRET", "DRAINING_SECONDS", "Start it directly"],
    [{ ...RAILWAY, RAILWAY_VOLUME_MOUNT_PATH: "/data" }, SECRET, "QUORATE_STORE"],
    [
      { ...RAILWAY, RAILWAY_VOLUME_MOUNT_PATH: "/data" },
      { ...SECRET, hasDataDir: true },
    ],
    [RENDER, SECRET],
    [{ ...RENDER, RENDER_CPU_COUNT: "0.15" }, NOTHING, "QUORATE_SECRET", "QUORATE_STORE"],
    [{ ...RENDER, RENDER_CPU_COUNT: "0.15" }, BOTH],
    [{ FLY_APP_NAME: "game" }, SECRET, "QUORATE_STORE"],
    [{ FLY_APP_NAME: "game" }, { ...SECRET, hasOtherMachine: true }],
    [{ DYNO: "web.1" }, { ...SECRET, hasDataDir: true }, "QUORATE_STORE"],
    [{ DYNO: "web.1" }, BOTH],
    [{ K_REVISION: "game-1" }, SECRET, "QUORATE_STORE"],
    [{ K_REVISION: "game-1", KUBERNETES_SERVICE_HOST: "10.0.0.1" }, SECRET],
    [{ COLYSEUS_CLOUD: "1", ...NPM }, NOTHING],
  ]) {
    const found = deployWarning(env, setup)?.match(REMEDIES) ?? [];
    assert.deepEqual(found, remedies, JSON.stringify([env, setup]));
  }
});

test("a process with two servers warns once, and not in a test", () => {
  const program = `import { Server } from "socket.io"; import { attach, createAdapter } from "quorate/socket.io";
    const servers = [0, 1].map(() => new Server({ adapter: createAdapter({ cluster: "warned" }) }));
    servers.forEach(attach);
    for (const io of servers) await io.fetchSockets();
    for (const io of servers) await io.of("/").adapter.close();`;
  const warnings = (more) => {
    const env = {
      ...process.env,
      ...NO_TEST,
      ...RAILWAY,
      QUORATE_RENDEZVOUS: place(),
      QUORATE_ONE_MACHINE: "true",
      ...more,
    };
    const options = { cwd: fileURLToPath(new URL("..", import.meta.url)), env, encoding: "utf8", timeout: 40_000 };
    const { stderr, status } = spawnSync(process.execPath, ["--input-type=module", "-e", program], options);
    assert.equal(status, 0, stderr);
    return stderr.match(/next deploy on Railway would lose matches:\n.*QUORATE_SECRET/g)?.length ?? 0;
  };
  assert.equal(warnings({}), 1);
  assert.equal(warnings({ QUORATE_TEST_RUN: "hosts" }), 0);
});

test("rooms that cannot move end within the host's grace period", () => {
  const drainMs = (env, drainSeconds) => drainTimes(drainSeconds, env).drainMs;
  assert.equal(drainMs(RENDER), 22_000);
  assert.equal(drainMs({ DYNO: "web.1" }), 22_000);
  assert.equal(drainMs({ K_REVISION: "game-1" }), 7_000);
  assert.equal(drainMs({ ...RENDER, QUORATE_GRACE_SECONDS: "100" }), 92_000);
  // Render's period can be raised, and no variable shows that.
  assert.equal(drainMs(RENDER, 120), 120_000);
  assert.equal(drainMs({ DYNO: "web.1" }, Infinity), 27_000);
});
