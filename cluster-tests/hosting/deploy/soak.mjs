// Long play on a fleet with light nodes. One process is replaced again and again. The others never restart, so a leak shows.
import { setTimeout as sleep } from "node:timers/promises";
import { median } from "../../rig/figures.mjs";
import { NAME } from "../../rig/machines.mjs";
import { SECRET, fail } from "../platform/processes.mjs";

export const PERMANENT = 5;
const REPLICAS = 3;
const LIFETIME_MS = 60_000;
/** How much a process may grow from the second quarter of the run to the last. */
const GROWTH_MAX = { "MiB resident": 16, "MiB of heap": 3, "open files": 8 };

/** @type {import("../platform/service.mjs").Platform} */
export const SOAKED = {
  settings: { QUORATE_URL: `quorate://${SECRET}@${NAME}?voters=${REPLICAS}&copy=${REPLICAS}` },
  port: 2567,
  readiness: { path: "/__ready" },
  name: NAME,
  dnsLagSeconds: 0,
  graceSeconds: 30,
  mustExitCleanly: true,
};

/** Returns the median of one figure of usage.mjs in a quarter of the run. */
function usageOf({ program }, unit, quarter) {
  const samples = [...program.output.matchAll(/^usage (.*)\n/gm)].map(([, text]) => JSON.parse(text)[unit]);
  return median(samples.filter((_, at) => Math.floor((4 * at) / samples.length) === quarter));
}

/** Checks the growth of each process, and returns the range of each figure in both quarters. */
function checkGrowth(games) {
  const check = ([unit, limit]) => {
    const [early, late] = [1, 3].map((quarter) => games.map((game) => usageOf(game, unit, quarter)));
    for (const [at, { machine }] of games.entries()) {
      if (!(late[at] - early[at] <= limit)) fail(`${machine.name} grew from ${early[at]} to ${late[at]} ${unit}`);
    }
    const range = (values) => `${Math.min(...values)} to ${Math.max(...values)}`;
    return `${range(early)} and then ${range(late)} ${unit}`;
  };
  return Object.entries(GROWTH_MAX).map(check).join(", ");
}

/** @param {import("../platform/service.mjs").Service} service @param {number} minutes */
export async function soak(service, minutes) {
  const games = service.active;
  let replaced = 0;
  for (const end = performance.now() + 60_000 * minutes; performance.now() < end; replaced++) {
    const [container] = await service.add(games[0].release, 1);
    await sleep(LIFETIME_MS);
    await container.remove();
  }
  return `${replaced} processes replaced, ${checkGrowth(games)}`;
}
