// Nodes on a loopback interface whose MTU is below the size of their usual packets.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";

const SMALL_MTU = ["--map-root-user", "--net", "sh", "-c", 'ip link set lo up mtu 1500 && exec "$0" "$@"'];
const skip = spawnSync("unshare", [...SMALL_MTU, "true"]).status !== 0 && "needs unshare, ip and user namespaces";

const PROGRAM = `
  import { Node } from "quorate";
  const secret = "3c".repeat(32);
  const first = new Node({ secret, listen: "127.0.0.1:7001" });
  await first.set("key", "");
  const others = [7002, 7003].map((port) => new Node({ secret, listen: "127.0.0.1:" + port, seeds: ["127.0.0.1:7001"] }));
  while ((await first.status()).voters.length < 3) await new Promise((resolve) => setTimeout(resolve, 20));
  // Each ends with a small packet.
  for (const size of [6_800, 13_200]) {
    await Promise.all([first, ...others].map((node) => node.set("key", "x".repeat(size))));
    console.log((await first.get("key")).length);
  }
  process.exit();`;

test("large values cross a loopback interface with a small MTU", { skip }, () => {
  const words = [...SMALL_MTU, process.execPath, "--input-type=module", "--eval", PROGRAM];
  const { stdout, stderr } = spawnSync("unshare", words, {
    cwd: new URL("..", import.meta.url),
    encoding: "utf8",
    timeout: 60_000,
  });
  assert.equal(stdout, "6800\n13200\n", stderr);
});
