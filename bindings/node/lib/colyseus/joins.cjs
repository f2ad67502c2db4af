// Tracks and retries this process' matchmaking requests. Colyseus fails a request if this process, or the one chosen to
// create the room, starts to shut down meanwhile.
"use strict";

const { sleep } = require("./wait.cjs");

/**
 * Matches Colyseus' error for a new room that it discarded because its process is shutting down. No seat was reserved,
 * so the request is safe to retry.
 */
const REFUSAL = /not created: shutting down$/;
const TRIES_MAX = 10;
const RETRY_MS = 50;

/** @type {WeakMap<object, Set<Promise<unknown>>>} */
const guarded = new WeakMap();

/**
 * Wraps the controller to retry requests that a process refused because it is shutting down. Returns the live set of
 * requests in flight.
 *
 * @param {{ invokeMethod: (...words: unknown[]) => Promise<unknown> }} controller
 */
function guardJoins(controller) {
  const pending = guarded.get(controller) ?? new Set();
  if (guarded.has(controller)) return pending;
  guarded.set(controller, pending);
  const invoke = controller.invokeMethod;
  /** @param {unknown[]} words */
  const run = async (words) => {
    for (let tries = 1; ; tries++) {
      try {
        return await invoke.apply(controller, words);
      } catch (/** @type {any} */ error) {
        if (tries >= TRIES_MAX || !REFUSAL.test(error?.message)) throw error;
        await sleep(RETRY_MS);
      }
    }
  };
  controller.invokeMethod = (...words) => {
    const request = run(words);
    pending.add(request);
    return request.finally(() => pending.delete(request));
  };
  return pending;
}

module.exports = { guardJoins };
