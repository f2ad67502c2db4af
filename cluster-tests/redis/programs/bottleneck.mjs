// Bottleneck over ioredis, with its limiters at different nodes: `node bottleneck.mjs PACKAGE`.
// Version 2.15.0 asks `PUBSUB NUMSUB` in its scripts which limiter is alive. Invariant: no more jobs run at once than allowed.
import { Redis } from "ioredis";
import { node, leaderDies, run, same, trying, until } from "./servers.mjs";

const { default: Bottleneck } = await import(process.argv[2]);

run(async () => {
  const limiters = [0, 1].map(
    (n) => new Bottleneck({ id: "shared", datastore: "ioredis", maxConcurrent: 1, clientOptions: node(n) }),
  );
  // A node that dies can leave a call without an outcome. The checks show whether that did harm.
  for (const limiter of limiters) limiter.on("error", (error) => console.log(String(error)));
  await Promise.all(limiters.map((limiter) => limiter.ready()));
  const [one, two] = limiters;

  const watcher = new Redis(node(0));
  let heard = "";
  watcher.on("pmessage", (_, channel, message) => (heard += `${channel} ${message}\n`));
  await watcher.psubscribe("b_shared*");

  async function handOver(holder, waiter) {
    const order = [];
    let release;
    const held = holder.schedule(() => new Promise((resolve) => (release = resolve)));
    await until(() => release);
    const waited = waiter.schedule(async () => order.push("second"));
    await until(() => waiter.queued() === 1);
    heard = "";
    order.push("first");
    release();
    await Promise.all([held, waited]);
    same(order, ["first", "second"]);
    // The script names the limiter that gets the place, unless it takes that one for dead.
    await until(() => heard.includes(waiter.channel_client().replace("b_shared_", "")));
    await until(async () => (await holder.running()) === 0);
  }

  trying("two limiters that share one place");
  await handOver(one, two);
  trying("the same after the death of the leader");
  await leaderDies();
  await handOver(two, one);
});
