// node-redis with its client-side cache, at a node that does not lead: `tracking.mjs <package>`.
// Invariant: each step first shows that the value comes from the cache, and then that the cache gives it up.
import { node, run, same, trying, until } from "./nodes.mjs";

const { BasicClientSideCache, createClient } = await import(process.argv[2]);
const pids = process.env.QUORATE_TEST_PIDS.split(",").map(Number);
const connect = (n, options) =>
  createClient({ socket: node(n), ...options })
    .on("error", () => {})
    .connect();
const signal = (numbers, name) => numbers.forEach((n) => process.kill(pids[n], name));

await run(async () => {
  const plain = await Promise.all([0, 1, 2].map((n) => connect(n)));
  const leader = Number(process.env.QUORATE_TEST_LEADER);
  const [here, there] = [(leader + 1) % 3, (leader + 2) % 3];
  const cache = new BasicClientSideCache({ ttl: 0, maxEntries: 0 });
  const [reader, writer] = [await connect(here, { RESP: 3, clientSideCache: cache }), plain[there]];
  const sees = (key, value) => until(async () => (await reader.get(key).catch(() => undefined)) === value);

  async function cached(key, value) {
    await until(async () => {
      await sees(key, value);
      const hits = cache.stats().hitCount;
      return (await reader.get(key)) === value && cache.stats().hitCount > hits;
    });
  }

  async function step(what, key, change, after) {
    trying(what);
    await cached(key, "old");
    await change();
    await sees(key, after);
  }

  await writer.mSet({ written: "old", expiring: "old", flushed: "old", evicted: "old" });
  await step("a write at another node", "written", () => writer.set("written", "new"), "new");
  await step("a flush", "flushed", () => writer.flushAll(), null);
  await writer.set("expiring", "old", { PX: 3000 });
  await step("an expiry", "expiring", () => {}, null);

  await writer.set("evicted", "old");
  await step(
    "an eviction",
    "evicted",
    () => writer.configSet({ maxmemory: "1", "maxmemory-policy": "allkeys-lru" }),
    null,
  );
  await writer.configSet({ maxmemory: "0", "maxmemory-policy": "noeviction" });

  const owner = await connect(there);
  await owner.sendCommand(["QUORATE.BIND", "ON"]);
  await owner.set("bound", "old");
  await step("the end of bound state", "bound", () => owner.destroy(), null);

  trying("reads that race with writes");
  for (let round = 1; round <= 60; round++) {
    let isDone = false;
    const writes = Promise.all([writer.incr("raced"), plain[leader].incr("raced"), plain[here].incr("raced")]).then(
      () => (isDone = true),
    );
    while (!isDone) await Promise.all([reader.get("raced"), new Promise(setImmediate)]);
    await writes;
    // An invalidation that came before the reply of a read would leave the old value for ever.
    await sees("raced", String(3 * round));
  }

  try {
    await writer.set("led", "old");
    await step(
      "a change of leader",
      "led",
      async () => {
        signal([leader], "SIGSTOP");
        await until(() =>
          writer.set("led", "new").then(
            () => true,
            () => false,
          ),
        );
      },
      "new",
    );
    signal([leader], "SIGCONT");

    for (const isBusy of [false, true]) {
      trying(isBusy ? "a lost link while a command waits" : "a lost link");
      await until(() =>
        writer.set("linked", "old").then(
          () => true,
          () => false,
        ),
      );
      await cached("linked", "old");
      signal([leader, there], "SIGSTOP");
      const start = performance.now();
      if (isBusy) reader.set("waiting", "x").catch(() => {});
      await until(() => cache.size() === 0);
      console.log(
        `figure: cache empty ${Math.round(performance.now() - start)} ms after the link was lost${isBusy ? ", with a waiting command" : ""}`,
      );
      signal([leader, there], "SIGCONT");
      await until(() =>
        writer.set("linked", "new").then(
          () => true,
          () => false,
        ),
      );
      await sees("linked", "new");
    }
  } finally {
    signal([leader, there], "SIGCONT");
  }
  same(await reader.get("raced"), "180");
}, 100);
