// rate-limiter-flexible over ioredis: who is refused, who is allowed again, and what the death of the leader forgets.
// Invariant: the limits are exact, also when requests come at once from two processes.
import { Redis } from "ioredis";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { found, leaderDies, run, same, trying, until } from "./servers.mjs";

run(async () => {
  const clients = [new Redis(found), new Redis(found)];
  const limiters = (options) => clients.map((storeClient) => new RateLimiterRedis({ storeClient, ...options }));
  const refused = (consumed) => consumed.then(() => false, (reason) => (reason instanceof Error ? Promise.reject(reason) : reason));

  trying("five requests, and a sixth");
  let [one, two] = limiters({ points: 5, duration: 60 });
  const left = [];
  for (const limiter of [one, two, one, two, one]) left.push((await limiter.consume("player")).remainingPoints);
  same(left, [4, 3, 2, 1, 0]);
  const { msBeforeNext, remainingPoints } = await refused(two.consume("player"));
  same([msBeforeNext > 0 && msBeforeNext <= 60_000, remainingPoints], [true, 0]);
  same((await two.consume("another player")).remainingPoints, 4);

  trying("a request after the time is over");
  [one, two] = limiters({ points: 1, duration: 2, keyPrefix: "soon" });
  const begin = performance.now();
  await one.consume("player");
  await until(async () => !(await refused(two.consume("player"))));
  same(performance.now() - begin >= 1999, true);

  trying("thirty requests at once, of which ten are allowed");
  [one, two] = limiters({ points: 10, duration: 60, keyPrefix: "at once" });
  const answers = await Promise.all(Array.from({ length: 30 }, (_, n) => refused([one, two][n % 2].consume("player"))));
  same(answers.filter((answer) => !answer).length, 10);

  trying("blocks, penalties and rewards");
  [one, two] = limiters({ points: 5, duration: 60, keyPrefix: "judged" });
  same((await one.penalty("player", 3)).consumedPoints, 3);
  same((await two.reward("player", 1)).consumedPoints, 2);
  same((await two.get("player")).remainingPoints, 3);
  await one.block("player", 30);
  same((await refused(two.consume("player"))).msBeforeNext > 20_000, true);
  same(await one.delete("player"), true);
  same(await two.get("player"), null);

  trying("a limit over the death of the leader");
  for (let n = 0; n < 3; n++) await one.consume("player");
  await leaderDies();
  same((await one.consume("player")).remainingPoints, 1);
  same((await two.consume("player")).remainingPoints, 0);
  same((await refused(one.consume("player"))).remainingPoints, 0);
});
