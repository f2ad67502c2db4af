// Waits that have a deadline.
import { setTimeout as sleep } from "node:timers/promises";

const POLL_INTERVAL_MS = 50;

/** Resolves to whether the condition came true in time. */
export async function until(condition, limitMs) {
  const deadline = performance.now() + limitMs;
  while (!condition()) {
    if (performance.now() > deadline) return false;
    await sleep(POLL_INTERVAL_MS);
  }
  return true;
}

/** Like `until`, but rejects at the deadline. `what` describes the condition. */
export async function expect(what, condition, limitMs = 60_000) {
  if (!(await until(condition, limitMs))) throw new Error(`not within ${limitMs} ms: ${what}`);
}
