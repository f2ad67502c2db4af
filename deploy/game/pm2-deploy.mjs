// Deploys the release that is on disk to one app of PM2, and stops at the first sign that it is broken.
//
//   node pm2-deploy.mjs game           # the app's name in PM2
//   node pm2-deploy.mjs game --force   # skips the rehearsal, and so may end matches
//
// With several machines, run it on one after the other, and go on only if it exits with 0. `pm2 reload` alone stops
// each old process whether or not its replacement starts, and still exits with 0. This script takes three steps
// instead:
//
// 1. It starts the release once outside PM2, as a trial. The trial has the app's environment, but uses free ports and
//    forms a cluster of its own, so it gets no players and no rooms.
// 2. For a Colyseus game, `quorate rehearse` checks that the running matches can move to the release.
// 3. It replaces the processes one at a time. They keep the environment with which the app was started.
//
// The trial and each new process must call `process.send("ready")` within PM2's `listen_timeout`, and then stay up for
// 5 s, or for WATCH_SECONDS. If one fails, the script exits with code 1. Then put the previous release back on disk,
// and run the script again. Otherwise PM2 would load the broken release the next time that it restarts a process.
//
// To roll back, stop the rollout, and run this on each machine that has the bad release, one after the other:
//
//   git checkout "$GOOD_TAG" && npm ci && npm run build && node pm2-deploy.mjs game
//
// The trial runs your startup code against your real database. In its empty cluster it gets no claim and no lock
// from SET NX. A job that is guarded in another way should check the variable QUORATE_TRIAL. With that
// variable, the npm package ignores the URL, the store and the options of its node. A wrong option therefore shows only
// when the first process is replaced.
//
// In cluster mode, PM2 keeps the game's port open meanwhile. The script also works in fork mode, where PM2 stops each
// process before it starts the replacement. That process's port then closes meanwhile, and without `attach` its rooms
// end.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, realpathSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { basename, delimiter, dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** How long a process must stay up after it has said that it is ready. */
const WATCH_MS = Number(process.env.WATCH_SECONDS ?? 5) * 1000;
/** PM2's default of `listen_timeout`. */
const LISTEN_TIMEOUT_MS = 3_000;
/** Loaded into the trial, so that a port that is written in the game's code does not collide with the running processes. */
const ANY_PORT = `import { Server } from "node:net";
  const { listen } = Server.prototype;
  Server.prototype.listen = function (where, ...rest) {
    return listen.call(this, where > 0 ? 0 : where?.port ? { ...where, port: 0 } : where, ...rest);
  };`;

/** Loads the PM2 of this project, or else the one on the PATH. */
function loadPm2() {
  const programs = (process.env.PATH ?? "").split(delimiter).map((folder) => join(folder, "pm2"));
  const paths = [process.cwd(), ...programs.filter(existsSync).map((program) => dirname(realpathSync(program)))];
  const require = createRequire(import.meta.url);
  return require(require.resolve("pm2", { paths }));
}

const interpreterOf = (app) => (app.exec_interpreter === "node" ? process.execPath : app.exec_interpreter);

async function freePort() {
  const probe = createServer().listen(0);
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

/** Runs the release as PM2 would, but apart from the fleet. Throws unless it gets ready and stays up. */
async function tryRelease(app) {
  const folder = mkdtempSync(join(tmpdir(), "trial-"));
  const apart = {
    PORT: await freePort(),
    NODE_APP_INSTANCE: 0,
    QUORATE_TRIAL: "1",
    QUORATE_URL: "",
    QUORATE_STORE: "",
    QUORATE_ONE_MACHINE: "true",
    QUORATE_RENDEZVOUS: folder,
  };
  const interpreter = interpreterOf(app);
  const words = [
    interpreter === "none" ? [] : [interpreter, app.node_args ?? []],
    app.pm_exec_path,
    app.args ?? [],
  ].flat(2);
  const NODE_OPTIONS = `${app.env.NODE_OPTIONS ?? ""} --import=data:text/javascript,${encodeURIComponent(ANY_PORT)}`;
  const env = { ...app.env, ...apart, NODE_OPTIONS };
  const child = spawn(words[0], words.slice(1), {
    cwd: app.pm_cwd,
    env,
    stdio: ["ignore", "inherit", "inherit", "ipc"],
  });
  const ended = once(child, "exit").then(([code, signal]) => `has ended with ${signal ?? `code ${code}`}`, String);
  const ready = new Promise((resolve) => child.on("message", (message) => message === "ready" && resolve()));
  const timeout = app.listen_timeout ?? LISTEN_TIMEOUT_MS;
  const trouble =
    (await Promise.race([ready, ended, sleep(timeout, `did not send "ready" within ${timeout} ms`)])) ??
    (await Promise.race([ended, sleep(WATCH_MS)]));
  child.kill("SIGKILL");
  await ended;
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  if (trouble) throw new Error(`in its trial, the release ${trouble}. No process was replaced`);
}

const manifestOf = (app) => createRequire(app.pm_exec_path).resolve("quorate/package.json");

/** Returns whether the app may have rooms that move. Only Node.js can rehearse them. */
function hasRooms(app) {
  try {
    createRequire(manifestOf(app)).resolve("@colyseus/core");
  } catch {
    return false;
  }
  const isNode = /^node(js|\.exe)?$/.test(basename(app.exec_interpreter));
  if (!isNode) console.log(`no rehearsal, because the app runs on ${app.exec_interpreter}`);
  return isNode;
}

/** Tries the release on the running matches. Throws unless all of them would move. */
async function rehearse(app) {
  const command = [
    join(dirname(manifestOf(app)), "bin/quorate.cjs"),
    "rehearse",
    app.pm_exec_path,
    "--",
    app.args ?? [],
  ];
  const child = spawn(interpreterOf(app), [app.node_args ?? [], command].flat(2), {
    cwd: app.pm_cwd,
    env: { ...app.env, NODE_APP_INSTANCE: 0 },
    stdio: ["ignore", "inherit", "inherit"],
  });
  const [code] = await once(child, "exit");
  const trouble = code === 1 ? "this release would end matches" : "the rehearsal of this release has failed";
  if (code !== 0) throw new Error(`${trouble}. No process was replaced; --force deploys it anyway`);
}

/** Replaces one process. Throws unless the new one gets ready and stays up. */
async function replace(pm2, bus, { pm_id: id, pm2_env: before }) {
  let isReady = false;
  const onMessage = (packet) => (isReady ||= packet.raw === "ready" && packet.process.pm_id === id);
  bus.on("process:msg", onMessage);
  await pm2.reload(id);
  await sleep(WATCH_MS);
  const after = (await pm2.list()).find((one) => one.pm_id === id)?.pm2_env;
  const hasStayed = after?.status === "online" && after.restart_time <= before.restart_time + 1;
  if (!isReady || !hasStayed) {
    const trouble = hasStayed ? 'did not send "ready"' : "has crashed";
    throw new Error(`the new process ${id} ${trouble}; see \`pm2 logs ${id}\`. No further process was replaced`);
  }
  console.log(`process ${id} runs the new release`);
}

async function deploy(name, isForced) {
  const api = loadPm2();
  const calls = ["connect", "launchBus", "list", "reload"];
  const pm2 = Object.fromEntries(calls.map((call) => [call, promisify(api[call].bind(api))]));
  await pm2.connect();
  const processes = (await pm2.list()).filter((one) => one.name === name);
  if (processes.length === 0) throw new Error(`PM2 has no app '${name}'. Start it with \`pm2 start\``);
  // After a failed deploy, the broken processes are replaced first, while the good ones carry the game.
  processes.sort((a, b) => b.pm2_env.pm_uptime - a.pm2_env.pm_uptime);
  const bus = await pm2.launchBus();
  try {
    const app = processes[0].pm2_env;
    await tryRelease(app);
    const isRunning = processes.some((one) => one.pm2_env.status === "online");
    if (isRunning && !isForced && hasRooms(app)) await rehearse(app);
    for (const one of processes) await replace(pm2, bus, one);
  } catch (error) {
    error.message += ". Put the last release back on disk now, because PM2 starts a process that crashes from there";
    throw error;
  }
}

const words = process.argv.slice(2);
const names = words.filter((word) => word !== "--force");
if (names.length !== 1 || !(WATCH_MS >= 0)) {
  console.error("usage: [WATCH_SECONDS=5] node pm2-deploy.mjs APP [--force]");
  process.exit(2);
}
try {
  await deploy(names[0], words.includes("--force"));
  process.exit(0);
} catch (error) {
  console.error(`the deploy has FAILED: ${error.message ?? JSON.stringify(error)}`);
  process.exit(1);
}
