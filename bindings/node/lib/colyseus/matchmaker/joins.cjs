// Tracks and retries this process' matchmaking requests. Colyseus fails a request if this process, or the one chosen to
// create the room, starts to shut down meanwhile. It also fails one during an outage of the cluster, whereas it would
// wait for Redis.
"use strict";

const { interceptJoins } = require("../../internals/colyseus/matchmaker.cjs");
const { sleep, until } = require("../wait.cjs");

/**
 * Matches Colyseus' error for a new room that it discarded because its process is shutting down. No seat was reserved,
 * so the request is safe to retry. Colyseus gives this error and the next one the same code as any error of the game.
 */
const REFUSAL = /not created: shutting down$/;
/** Matches the errors that an outage causes. A seat or a room that such a request has got expires by itself. */
const OUTAGE = /^(CLUSTERDOWN|TRYAGAIN|UNKNOWN) |^process \S+ is not available/;
/** Colyseus' `MATCHMAKE_INVALID_CRITERIA`, with which `join` fails if no room is open. */
const NO_ROOM = 521;
const SEARCHES = ["join", "joinOrCreate"];
const TRIES_MAX = 10;
const RETRY_MS = 50;
/** How long a request may wait for the end of an outage. Proxies commonly give up after a minute. */
const HOLD_MAX_MS = 45_000;
/** With this many requests in flight, further ones do not wait for the end of an outage. */
const HELD_MAX = 4_096;
const LOOK_MS = 100;

/**
 * @typedef {object} Owner
 * @property {() => boolean} isInOutage whether new joins should wait for the cluster
 * @property {() => Pick<import("../machinery.cjs").Machinery, "lockedRooms" | "optionsLimit"> | undefined} [machinery]
 */

/** @type {WeakMap<object, { pending: Set<Promise<unknown>>, owner: Owner }>} */
const guarded = new WeakMap();

/**
 * Wraps the controller to retry requests that a process refused because it is shutting down, and to hold them during
 * an outage. Returns the live set of requests in flight.
 *
 * @param {object} controller
 * @param {Owner} [owner] replaces that of an earlier call
 */
function guardJoins(controller, owner = { isInOutage: () => false }) {
  const known = guarded.get(controller);
  if (known) return Object.assign(known, { owner }).pending;
  const guard = { pending: new Set(), owner };
  const { pending } = guard;
  guarded.set(controller, guard);
  /** @param {unknown[]} words @param {(...words: unknown[]) => Promise<unknown>} invoke */
  const run = async (words, invoke) => {
    const end = performance.now() + HOLD_MAX_MS;
    const mayHold = pending.size < HELD_MAX;
    const hold = () => until(() => !guard.owner.isInOutage(), end - performance.now(), LOOK_MS);
    if (mayHold && guard.owner.isInOutage()) await hold();
    const { lockedRooms, optionsLimit } = guard.owner.machinery?.() ?? {};
    const checking = optionsLimit?.checkRequest(words);
    if (checking) await checking;
    const opening = SEARCHES.includes(String(words[0])) && lockedRooms?.beforeSearch(words[1], words[2]);
    if (opening) await opening;
    for (let tries = 1; ; tries++) {
      try {
        return await invoke(...words);
      } catch (/** @type {any} */ error) {
        if (
          tries === 1 &&
          words[0] === "join" &&
          error?.code === NO_ROOM &&
          (await lockedRooms?.afterMiss(words[1], words[2]))
        )
          continue;
        const isHeld = mayHold && guard.owner.isInOutage() && OUTAGE.test(error?.message);
        if (tries >= TRIES_MAX || !(isHeld ? await hold() : REFUSAL.test(error?.message))) throw error;
        await sleep(RETRY_MS);
      }
    }
  };
  interceptJoins(controller, (words, invoke) => {
    const request = run(words, invoke);
    pending.add(request);
    return request.finally(() => pending.delete(request));
  });
  return pending;
}

module.exports = { guardJoins };
