// The steps of a suite with their count, and the waits of all JavaScript tests.
import { setTimeout as sleep } from "node:timers/promises";

const counts = { passed: 0, failed: 0 };

/**
 * Runs one check and prints its result, with the text that it returns.
 *
 * @param {string} name
 * @param {() => unknown} check
 */
export async function step(name, check, limitMs = 20_000) {
  const begin = performance.now();
  try {
    const note = await within(limitMs, check());
    counts.passed++;
    const remark = note && typeof note === "string" ? `: ${note}` : "";
    console.log(`ok      ${name}${remark} (${Math.round(performance.now() - begin)} ms)`);
  } catch (error) {
    counts.failed++;
    console.log(`FAILED  ${name}: ${error?.stack ?? error}`);
  }
}

/** Prints the count that `cluster-tests/run` reads, and exits with 1 if a step has failed. */
export function finish() {
  console.log(`${counts.passed} passed, ${counts.failed} failed`);
  process.exit(counts.failed > 0 ? 1 : 0);
}

/**
 * Rejects unless the promise settles in time.
 *
 * @template T
 * @param {number} limitMs
 * @param {T | Promise<T>} promise
 * @returns {Promise<T>}
 */
export function within(limitMs, promise) {
  let timer;
  const error = new Error(`no end within ${limitMs} ms`);
  const late = new Promise((_, reject) => (timer = setTimeout(reject, limitMs, error)));
  return Promise.race([promise, late]).finally(() => clearTimeout(timer));
}

/**
 * Resolves to the first truthy result of `check`, or to `undefined` after `limitMs`.
 *
 * @template T
 * @param {number} limitMs
 * @param {() => T | Promise<T>} check
 * @returns {Promise<T | undefined>}
 */
export async function poll(limitMs, check, everyMs = 20) {
  for (const deadline = performance.now() + limitMs; ; await sleep(everyMs)) {
    const found = await check();
    if (found) return found;
    if (performance.now() > deadline) return undefined;
  }
}

/**
 * Like `poll`, but rejects at the deadline. Without `limitMs`, the deadline is that of the step.
 *
 * @template T
 * @param {() => T | Promise<T>} check
 * @param {{ what?: string, limitMs?: number, everyMs?: number }} [options] `what` describes the condition
 * @returns {Promise<T>}
 */
export async function until(check, { what = String(check), limitMs = Infinity, everyMs } = {}) {
  const found = await poll(limitMs, check, everyMs);
  if (!found) throw new Error(`not within ${limitMs / 1000} s: ${what}`);
  return found;
}

/** Like `until`, for a condition that has its own deadline. @param {string} what @param {() => any} check */
export const expect = (what, check, limitMs = 60_000) => until(check, { what, limitMs });

/**
 * Repeats `check` until it no longer throws, and returns its result. At the deadline, it throws the last error.
 *
 * @template T
 * @param {() => T | Promise<T>} check
 * @param {{ limitMs?: number, everyMs?: number }} [options]
 * @returns {Promise<T>}
 */
export async function eventually(check, { limitMs = 10_000, everyMs } = {}) {
  let failure;
  const attempt = async () => {
    try {
      return { value: await check() };
    } catch (error) {
      failure = error;
    }
  };
  const result = await poll(limitMs, attempt, everyMs);
  if (!result) throw failure;
  return result.value;
}
