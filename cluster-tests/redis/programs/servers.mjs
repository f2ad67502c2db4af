// What the programs in JavaScript need: where their server is, and the death of its leader.
// Owns: the options for ioredis. Invariant: nothing but the place of the server differs from the defaults.
import { createInterface } from "node:readline";
import { node } from "../clients/nodes.mjs";

export { node, run, same, trying, until } from "../clients/nodes.mjs";

const sentinels = process.env.QUORATE_TEST_SENTINELS?.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});

/** Options that lead ioredis to a server: through Sentinel where there are several nodes, of which the used one dies. */
export const found = sentinels ? { sentinels, name: "mymaster" } : node(0);

const answers = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

/** Has the leader killed, if there are others; returns right after its death, and tells whether there was one. */
export async function leaderDies() {
  console.log("kill the leader");
  return (await answers.next()).value === "dead";
}
