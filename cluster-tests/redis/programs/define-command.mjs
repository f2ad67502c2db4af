// ioredis' defineCommand: scripts that move points between accounts, through nodes that live on while their leader dies.
// Invariant: each script takes effect once and completely, so that the accounts are known to the point.
import { Redis } from "ioredis";
import { leaderDies, node, run, same, trying, until } from "./servers.mjs";

const move = `
  local points = tonumber(ARGV[1])
  if tonumber(redis.call("HGET", KEYS[1], "points") or 0) < points then
    return redis.error_reply("POOR " .. KEYS[1] .. " has less than " .. ARGV[1])
  end
  redis.call("HINCRBY", KEYS[1], "moves", 1)
  return { redis.call("HINCRBY", KEYS[1], "points", -points), redis.call("HINCRBY", KEYS[2], "points", points), KEYS[2] }`;
const scripts = { move: { numberOfKeys: 2, lua: move }, count: { lua: "return { #KEYS, #ARGV }", readOnly: true } };

run(async () => {
  const clients = Array.from({ length: 6 }, (_, n) => new Redis({ ...node(n), scripts }));
  const [a, b] = clients;

  trying("replies of all kinds");
  await a.hset("rich", "points", 1000);
  same(await a.move("rich", "poor", 10), [990, 10, "poor"]);
  same(await b.moveBuffer("rich", "poor", 10), [980, 20, Buffer.from("poor")]);
  same(await b.move("none", "poor", 1).catch((error) => error.message), "POOR none has less than 1");
  same(await a.count(2, "key", "key", "argument"), [2, 1]);

  trying("a pipeline and a transaction");
  const replies = [[null, [970, 30, "poor"]], [null, "970"], [null, [960, 40, "poor"]]];
  same(await a.pipeline().move("rich", "poor", 10).hget("rich", "points").move("rich", "poor", 10).exec(), replies);
  same(await b.multi().move("rich", "poor", 10).exec(), [[null, [950, 50, "poor"]]]);

  trying("scripts that the server has forgotten");
  await b.script("FLUSH");
  same(await a.move("rich", "poor", 10), [940, 60, "poor"]);

  trying("moves through all clients, while the leader dies");
  let [moves, ends] = [0, false];
  const moving = Promise.all(clients.map(async (client) => {
    for (let n = 0; !ends || n < 40; n++) {
      await client.move("rich", "poor", 1);
      await client.move("poor", "rich", 1);
      moves += 1;
    }
  }));
  await until(() => moves >= 50);
  await leaderDies();
  const before = moves;
  await until(() => moves >= before + 50);
  ends = true;
  await moving;
  same(await a.hmget("rich", "points", "moves"), ["940", String(6 + moves)]);
  same(await b.hmget("poor", "points", "moves"), ["60", String(moves)]);
});
