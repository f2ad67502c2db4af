// The events and rows in which one more room on the victim has a bug.
import { setTimeout as sleep } from "node:timers/promises";
import { poll } from "../../rig/steps.mjs";

const BUGS = ["loop", "exit", "native crash", "full heap"];
/** Longer than the default `hangTimeoutMs`. A process that still hangs then stays so. */
const FIRST_END_MS = 60_000;
/** The event is over when no process has ended for this long, or after this many restarts. */
const CALM_MS = 6000;
const RESTARTS_MAX = 8;
const RESTART_DELAY_MS = 1000;
const START_LIMIT_MS = 30_000;

/** A supervisor restarts each process that ends, because the bug may follow its room. */
async function strike(site, bug) {
  const [victim] = site.machines;
  const findEnded = () => site.serving.find((machine) => !machine.pid);
  victim.order("openFaultyRoom", { bug });
  if (bug === "loop") victim.silentSince = performance.now();
  if (!(await poll(FIRST_END_MS, findEnded))) return void (victim.isHung = true);
  victim.silentSince = undefined;
  victim.plannedEnds++;
  for (let restarts = 0; restarts < RESTARTS_MAX && (await poll(CALM_MS, findEnded)); restarts++) {
    const machine = findEnded();
    const { ends } = machine;
    await sleep(RESTART_DELAY_MS);
    await site.fleet.restart(machine.number);
    await poll(START_LIMIT_MS, () => machine.pid || machine.ends > ends);
    // The room is restored only after the start, which can take longer than `CALM_MS`.
    await poll(START_LIMIT_MS, () => findEnded() || site.serving.every((one) => site.isListening(one)));
  }
}

export const BUG_EVENTS = Object.fromEntries(BUGS.map((bug) => [`a room's ${bug}`, (site) => strike(site, bug)]));

export const BUG_TRIALS = Object.keys(BUG_EVENTS).flatMap((event) =>
  [1, 3].map((size) => ({ event, size, flags: ["--max-old-space-size=256"] })),
);
