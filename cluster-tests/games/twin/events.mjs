// What can befall a site. Each event resolves when it is over.
import { setTimeout as sleep } from "node:timers/promises";
import { BUG_EVENTS } from "./room-bugs.mjs";
import { poll } from "../../rig/steps.mjs";

/** How long a supervisor lets a process shut down before it kills it, and then waits before it starts the next. */
const GRACE_MS = 30_000;
const RESTART_DELAY_MS = 1000;
const START_LIMIT_MS = 30_000;
/** Long enough for several saves. */
const SAVES_MS = 3000;

/** Makes an event in which the victim, or each process, does not run for a time. */
function silence(begin, end) {
  return async (site, { seconds, hitsAll }) => {
    const victims = hitsAll ? site.serving : [site.machines[0]];
    for (const victim of victims) {
      victim.silentSince = performance.now();
      await begin(site, victim, seconds * 1000);
    }
    await sleep(seconds * 1000);
    for (const victim of victims) {
      await end?.(site, victim);
      victim.silentSince = undefined;
    }
  };
}

/** Makes an event that ends the victim. It is over when a new process listens on the same machine. */
function ending(cause) {
  return async (site) => {
    const [victim] = site.machines;
    victim.plannedEnds++;
    cause(victim);
    await poll(GRACE_MS, () => !victim.pid);
    await sleep(RESTART_DELAY_MS);
    await site.fleet.restart(victim.number);
    await poll(START_LIMIT_MS, () => site.isListening(victim));
  };
}

/** `Fleet.stop` would hold back all other steps until the process has ended, also a start. */
const signal = (name) => ending((victim) => process.kill(victim.pid, name));

/** Makes an event in which the victim's match gets data that is hard to save, and plays on until the event `next`. */
function oddData(kind, next) {
  return async (site) => {
    site.machines[0].order("addOddData", { kind });
    await sleep(SAVES_MS);
    await next?.(site);
  };
}

/** The victim reaches neither Redis nor another node. Players still reach it. */
async function cut(site, { seconds }) {
  const network = site.redis ?? site.fleet;
  await network.isolate(site.machines[0].number);
  await sleep(seconds * 1000);
  await network.heal();
}

export const EVENTS = {
  ...BUG_EVENTS,
  block: silence((_site, victim, ms) => victim.order("block", { ms })),
  stop: silence(
    (site, victim) => site.fleet.stall(victim.number),
    (site, victim) => site.fleet.resume(victim.number),
  ),
  cut,
  exception: ending((victim) => victim.order("throw")),
  exit: ending((victim) => victim.order("exit")),
  SIGTERM: signal("SIGTERM"),
  SIGINT: signal("SIGINT"),
  SIGKILL: signal("SIGKILL"),
  "an odd player and SIGTERM": oddData("player", signal("SIGTERM")),
  "an oversized room": oddData("buffer"),
};
