// How many rooms the joins of one filter get, without a cluster.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { RoomQueue } from "../lib/matchmaking/room-queue.cjs";

const PATIENCE_MS = 60_000;

/** Queues `count` joins. `make` gets the number of a creation, and returns the room's seats, or 0 for a private one. */
async function crowd(count, make, join = {}) {
  let [rooms, running, peak] = [0, 0, 0];
  const steps = {
    seek: async (_join, _refused, wantsLock) => ({ holdsLock: wantsLock }),
    admit: async () => {},
    onEmpty() {},
    async create() {
      const roomId = rooms++;
      peak = Math.max(peak, ++running);
      const maxClients = await nextTurn()
        .then(() => make(roomId))
        .finally(() => running--);
      return { row: { roomId, maxClients }, fits: maxClients > 0 };
    },
  };
  const queue = new RoomQueue(steps, PATIENCE_MS);
  await Promise.allSettled(Array.from({ length: count }, () => queue.add({ refused: [], ...structuredClone(join) })));
  return { rooms, peak };
}

test("players share a room whatever the two creations before it have given", async () => {
  const fail = () => Promise.reject(new Error("no database"));
  const slowly = (then) => () => sleep(20).then(then);
  const odd = [fail, () => 0, () => 1, () => 2].flatMap((make) => [make, slowly(make)]);
  const pairs = odd.flatMap((first) => odd.map((second) => [first, second]));
  const results = await Promise.all(pairs.map((pair) => crowd(12, (at) => (pair[at] ?? (() => 100))())));
  assert.deepEqual(new Set(results.map(({ rooms }) => rooms)), new Set([3]));
});

test("a crowd gets its rooms at once, and no more than it fills", async () => {
  assert.deepEqual(await crowd(40, () => 4), { rooms: 10, peak: 7 });
  assert.deepEqual(await crowd(40, () => 0), { rooms: 40, peak: 37 });
});

test("players who have waited for as long as the lock lasts take no more turns", async () => {
  const wait = { since: -PATIENCE_MS, turns: 0 };
  // The first room shows the size. Before it, the wait may have been an outage.
  assert.deepEqual(await crowd(40, () => 4, { wait }), { rooms: 10, peak: 9 });
  assert.deepEqual(await crowd(8, () => 8, { wait }), { rooms: 1, peak: 1 });
});

test("players whom a room has refused with one player get rooms of their own, whatever its size", async () => {
  const { peak } = await crowd(20, () => 8, { wait: { since: 0, turns: 3 }, seatsOfRefusal: 1 });
  assert.equal(peak, 20);
});
