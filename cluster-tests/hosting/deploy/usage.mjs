// Makes a game process print its memory and its open files, for soak.mjs. Needs `--expose-gc`.
import { readdirSync } from "node:fs";

const INTERVAL_MS = 30_000;
const mebibytes = (bytes) => Number((bytes / 2 ** 20).toFixed(1));

setInterval(() => {
  globalThis.gc();
  const { rss, heapUsed } = process.memoryUsage();
  const usage = {
    "MiB resident": mebibytes(rss),
    "MiB of heap": mebibytes(heapUsed),
    "open files": readdirSync("/proc/self/fd").length,
  };
  console.log(`usage ${JSON.stringify(usage)}`);
}, INTERVAL_MS).unref();
