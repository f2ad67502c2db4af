// Redlock over ioredis, version 4 or 5: `node redlock.mjs redlock4|redlock5`. Four lockers change one value that nothing else guards.
// Invariant: no change is lost, so that no two lockers ever held together, also while the leader died.
import { createRequire } from "node:module";
import { Redis } from "ioredis";
import { found, leaderDies, run, same, trying, until } from "./servers.mjs";

const required = createRequire(import.meta.url)(process.argv[2]);
const Redlock = required.default ?? required;
const TTL = 5_000;

/** A client with a lock of its own, by the names of version 5. */
function locker() {
  const client = new Redis(found);
  const redlock = new Redlock([client]);
  redlock.on("error", () => {});
  redlock.on("clientError", () => {});
  return { client, acquire: (names, ttl) => redlock.acquire(names, ttl), release: (lock) => redlock.release(lock) };
}

run(async () => {
  const lockers = Array.from({ length: 4 }, locker);
  const [one, two] = lockers;

  trying("a lock that another locker wants");
  const begin = performance.now();
  const lock = await one.acquire(["lock:a", "lock:b"], 500);
  const next = await two.acquire(["lock:b"], TTL);
  // It expired by itself, for nobody released it.
  same(performance.now() - begin >= 499, true);
  const longer = await next.extend(2 * TTL);
  const time = await one.client.pttl("lock:b");
  same(time > TTL && time <= 2 * TTL, true);
  same(await one.release(lock).then(() => "released", () => "too late"), "too late");
  await two.release(longer);
  same(await one.client.exists("lock:b"), 0);

  trying("changes under a lock, while the leader dies");
  await one.client.set("value", 0);
  let [changes, holders, enough, hasDied] = [0, 0, 20, false];
  const change = async ({ client, acquire, release }) => {
    while (changes < enough) {
      // In contention redlock gives up after ten tries: whoever uses it tries again.
      const lock = await acquire(["lock:value"], TTL).catch(() => undefined);
      if (!lock) continue;
      same(++holders, 1);
      await client.set("value", Number(await client.get("value")) + 1);
      changes += 1;
      holders -= 1;
      // A release that was under way at the death is sent again, and finds nothing to release.
      await release(lock).catch((error) => hasDied || Promise.reject(error));
    }
  };
  const changing = Promise.all(lockers.map(change));
  await until(() => changes >= 10);
  hasDied = await leaderDies();
  enough = changes + 20;
  await changing;
  same(Number(await one.client.get("value")), changes);
});
