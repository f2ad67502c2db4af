// What processes use of the machine, as the kernel counts it.
// Owns: reading /proc, and quotas. Does not own: what is made of it.
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

/** Mebibytes of memory that a process has to itself: what would be free if it ended. */
export function memory(pid) {
  const text = readFileSync(`/proc/${pid}/smaps_rollup`, "utf8");
  const kib = (name) => Number(new RegExp(`^${name}:\\s+(\\d+)`, "m").exec(text)[1]);
  return (kib("Private_Clean") + kib("Private_Dirty")) / 1024;
}

/** A cgroup, of version 1 or 2, whose processes share `cores` of processor time. Making one throws without the right to do so. */
export class Quota {
  constructor(cores) {
    const own = /^\d+:cpu(?:,cpuacct)?:(.*)$/m.exec(readFileSync("/proc/self/cgroup", "utf8"))?.[1];
    this.folder = join("/sys/fs/cgroup", own ? `cpu${own}` : "", `quorate-test-${process.pid}`);
    mkdirSync(this.folder);
    process.once("exit", () => this.#remove());
    writeFileSync(join(this.folder, own ? "cpu.cfs_quota_us" : "cpu.max"), `${Math.round(cores * 100_000)}`, { flag: "r+" });
  }

  add(pid) {
    writeFileSync(join(this.folder, "cgroup.procs"), `${pid}`);
  }

  /** A cgroup is busy until its killed processes are gone. */
  #remove() {
    for (let tries = 0; tries < 100 && existsSync(this.folder); tries++) {
      try {
        rmdirSync(this.folder);
      } catch {
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
      }
    }
  }
}
