// Deploys on one host while matches run, and checks them after each step:
// `node run.mjs HOST FOLDER INSTANCES DEPLOYS OVERLAP_SECONDS store|none MEGABYTES node|rust`.
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { loadavg } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { Balancer } from "../../rig/balancer.mjs";
import { Network } from "../../rig/machines.mjs";
import { finish, until } from "../../rig/steps.mjs";
import { socketOf } from "../platform/container.mjs";
import { ENTRANCE, SECRET, fail, faultless, isHealthy } from "../platform/processes.mjs";
import { Service } from "../platform/service.mjs";
import { FourInARow } from "./four-in-a-row.mjs";
import { Matches, MOVE_INTERVAL_MS } from "./matches.mjs";
import { PLATFORMS } from "./platforms.mjs";

const STEP_TIMEOUT_MS = 120_000;
const BETWEEN_STEPS_MS = 2000;
/** The play that a kill may undo: the period of saves, the store's delay, and some slack. */
const UNDONE_MAX_MS = 5000;
const ORDER = ["deploy", "killed", "crash", "throws", "deploy", "rollback", "deploy", "deploy", "deploy", "deploy"];

const [host, folder, instances, deploys, overlap, store, megabytes, language] = process.argv.slice(2);
const platform = PLATFORMS[host]();
const { settings } = platform;
platform.overlapSeconds = Math.min(platform.overlapSeconds ?? 0, Number(overlap));
if ("QUORATE_SECRET" in settings) settings.QUORATE_SECRET = SECRET;
if (store === "none") delete settings.QUORATE_STORE;
if (settings.QUORATE_STORE) settings.QUORATE_STORE = `file://${folder}/store`;

const network = new Network(folder, platform.families);
const matches = language === "rust" ? new FourInARow() : new Matches();
const service = new Service(platform, network, (container, options) => {
  const program = matches.launch(container, options);
  program.child.stderr.on("data", (text) => {
    if (!platform.isWarned && text.includes("would lose matches")) fail(`the recipe gets a warning: ${text}`);
  });
  return program;
});
/** The releases that have served, with the current one last. @type {import("../platform/service.mjs").Release[]} */
const history = [{ number: 0 }];

/** A path that begins with a port is a process' public address, and leads only to that process. @param {string} path */
function route(path) {
  const [, port, rest] = path.match(/^\/(\d{4})(\/.*)/) ?? [];
  return port && [socketOf(port), rest];
}

async function start() {
  mkdirSync(`${folder}/store`, { mode: 0o700 });
  await network.serveDns(platform.name ?? "unused.internal", ...(platform.aliases ?? []));
  if (platform.isOneMachine) mkdirSync("/run/colyseus");
  await new Balancer(() => service.targets, { isHttp: true, route }).listen(ENTRANCE);
  await service.add(history[0], Number(instances));
  await matches.ask("fill", Number(megabytes));
  await matches.join();
}

/** @param {import("../platform/service.mjs").Release} release */
async function deploy(release) {
  assert.ok(await service.deploy(release), "the release has ended before it was healthy");
  history.push(release);
}

/** Rolls back at once on a host that has stopped the good release. @param {"throws" | "killed"} flaw */
async function deployBroken(flaw) {
  assert.ok(!(await service.deploy({ number: service.deploys + 1, flaw })), "the broken release is healthy");
  await deploy(history.pop());
}

const isAbrupt = platform.graceSeconds === 0;
const STEPS = {
  deploy: { name: "a deploy", kills: isAbrupt, act: () => deploy({ number: service.deploys + 1 }) },
  rollback: { name: "a rollback", kills: isAbrupt, act: () => deploy(history.at(-2)) },
  throws: { name: "a release that throws", kills: false, act: () => deployBroken("throws") },
  killed: { name: "a release that joins and is killed", kills: true, act: () => deployBroken("killed") },
  crash: { name: "a crash", kills: true, act: () => service.crash(matches.answers[0].host) },
};

/** Returns the step's figures, or throws its faults. */
async function play({ act, kills }) {
  matches.figures = { pauseMs: 0, undone: 0 };
  await act();
  await matches.playIn(history.at(-1).number);
  // Rooms play on during an outage, but are not saved.
  for (const { address } of platform.isOneMachine ? [] : service.active)
    await until(() => isHealthy(`http://${address}/__ready`), { everyMs: 200 });
  await sleep(BETWEEN_STEPS_MS);
  await matches.visit();
  await matches.playIn(history.at(-1).number);
  const { pauseMs, undone } = matches.figures;
  const pause = `pause ${(pauseMs / 1000).toFixed(1)} s (goal ${kills ? 10 : 2} s)`;
  const figures = `${pause}, ${undone} moves undone, load ${loadavg()[0].toFixed(1)}`;
  assert.equal(await matches.ask("weigh", Number(megabytes)), Number(megabytes), "megabytes of other data");
  assert.ok(undone <= (kills ? UNDONE_MAX_MS / MOVE_INTERVAL_MS : 0), figures);
  return figures;
}

/** Ends the run at a failure, because each step builds on the one before. */
async function check(name, act) {
  if (await faultless(name, act, STEP_TIMEOUT_MS)) return;
  console.log(`the logs are in ${folder}`);
  finish();
}

await check("the first release", start);
for (let index = 0; index < Number(deploys); index++) {
  let kind = ORDER[index % ORDER.length];
  if (kind === "crash" && instances === "1" && !settings.QUORATE_STORE) {
    console.log("left out: a crash of the only process, which no match survives without a store");
    kind = "deploy";
  }
  await check(STEPS[kind].name, () => play(STEPS[kind]));
}
finish();
