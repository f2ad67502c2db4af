// Measures how short of CPU time the machine is. A starved fleet looks stalled, which spoils a comparison.
import { readFileSync } from "node:fs";

/** From this slowdown on, a run is marked as starved. */
export const STARVED = 5;

/** Linux counts for how long this thread has run, and for how long it has waited for a core. */
function times() {
  const [running, waiting] = readFileSync("/proc/self/schedstat", "utf8").split(" ").map(Number);
  return { running, waiting };
}

/** Returns a function that tells by which factor the players' own thread has been slowed down since this call. */
export function measureSlowdown() {
  const before = times();
  return () => {
    const now = times();
    return 1 + (now.waiting - before.waiting) / (now.running - before.running);
  };
}
