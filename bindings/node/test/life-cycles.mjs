// Repeats one life cycle, and prints the process' resources after a warm-up and at the end, as JSON.
// Usage: node --expose-gc life-cycles.mjs CYCLE COUNT MEBIBYTES. It reads /proc, so it needs Linux.
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Worker, isMainThread, parentPort, workerData } from "node:worker_threads";
import { ClusterDriver, ClusterPresence, Node } from "quorate";
import { freeUdpPort } from "../../../cluster-tests/rig/launch.mjs";

const [cycle, count, mebibytes] = isMainThread ? process.argv.slice(2) : workerData;
const folder = process.env.QUORATE_RENDEZVOUS;

/** Writes the data, and uses each kind of call that starts a task in the addon. Ends none of them. */
async function useEverything(node) {
  for (let at = 0; at < 2 * mebibytes; at++) await node.set(`data:${at}`, randomBytes(2 ** 19));
  await node.subscribe("news", () => {});
  await node.respond("question", () => "");
  await node.listen("service", (stream) => stream.on("error", () => {}));
  (await node.connect((await node.status()).node.id, "service")).on("error", () => {});
  await node.vacant("match:", () => {});
  await node.claim(`match:${randomBytes(4).toString("hex")}`);
  await node.follow("online")[Symbol.asyncIterator]().next();
  const { shared } = node.handle;
  await shared.ask((call) => shared.native.httpGet(call, "/status"));
}

/** The nodes that have left. A program may keep such an object, and that must not keep the node's resources. */
const kept = [];
const addresses = new Set();

async function startAndLeave(options) {
  const node = await Node.start({ http: 0, redis: 0, ...options });
  await useEverything(node);
  addresses.add((await node.status()).node.address);
  await node.leave();
  kept.push(node);
}

async function inWorker(how) {
  const worker = new Worker(new URL(import.meta.url), { workerData: [how, 1, mebibytes] });
  const ended = once(worker, "exit");
  await once(worker, "message");
  await Promise.all([worker.terminate(), ended]);
}

const url = `quorate://${randomBytes(32).toString("hex")}@127.0.0.1:${await freeUdpPort()}/cycles`;
let presence;

const CYCLES = {
  local: () => startAndLeave({ cluster: "cycles" }),
  fleet: () => startAndLeave({ url }),
  "data-folder": () => startAndLeave({ dataDir: join(folder, "data") }),
  worker: () => inWorker("leave"),
  "terminated-worker": () => inWorker("stay"),
  async presence() {
    const own = new ClusterPresence({ cluster: "cycles" });
    const driver = new ClusterDriver(own);
    await own.subscribe("news", () => {});
    for (let at = 0; at < 2 * mebibytes; at++) await own.set(`data:${at}`, "x".repeat(2 ** 19));
    await driver.persist({ roomId: "room", name: "game" });
    own.shutdown();
    await driver.shutdown();
  },
  /** A second user of a node that goes on. */
  async "shared-node"() {
    presence ??= new ClusterPresence({ alone: true });
    for (let at = 0; at < 50; at++) {
      const own = new ClusterPresence({ alone: true });
      await own.subscribe("news", () => {});
      own.shutdown();
      await new ClusterDriver(own).shutdown();
    }
  },
  async subscription() {
    presence ??= new ClusterPresence({ alone: true });
    const topics = Array.from({ length: 500 }, () => randomBytes(100).toString("hex"));
    await Promise.all(topics.map((topic) => presence.subscribe(topic, () => {})));
    await Promise.all(topics.map((topic) => presence.publish(topic, 1)));
    await Promise.all(topics.map((topic) => presence.unsubscribe(topic)));
  },
};

async function resources() {
  for (let round = 0; round < 3; round++) await nextTurn(globalThis.gc());
  const { rss, heapUsed } = process.memoryUsage();
  return {
    descriptors: readdirSync("/proc/self/fd").length,
    threads: readdirSync("/proc/self/task").length,
    listeners: process.eventNames().reduce((sum, name) => sum + process.listenerCount(name), 0),
    channels: presence ? (await presence.channels()).length : 0,
    residentMiB: Math.round(rss / 2 ** 20),
    heapKiB: Math.round(heapUsed / 2 ** 10),
  };
}

if (isMainThread) {
  const warmUp = Math.ceil(count / 4);
  for (let at = 0; at < warmUp; at++) await CYCLES[cycle]();
  const before = await resources();
  for (let at = warmUp; at < count; at++) await CYCLES[cycle]();
  // Files may close a moment after their node, and Tokio keeps an idle thread of its blocking pool for 10 s.
  const deadline = Date.now() + 40_000;
  let after = await resources();
  while ((after.descriptors > before.descriptors || after.threads > before.threads) && Date.now() < deadline)
    after = await resources();
  console.log(JSON.stringify({ before, after, addresses: addresses.size }));
} else {
  const node = await Node.start({ alone: true });
  await useEverything(node);
  if (cycle === "leave") await node.leave();
  parentPort.postMessage("done");
  setInterval(() => {}, 1_000);
}
