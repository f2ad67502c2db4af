// Keeps the runs on Redis on disk. They do not depend on quorate, so two builds are compared with the same runs.
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { STARVED } from "./slowdown.mjs";

/** These files cannot change what happens in a given trial. */
const WITHOUT_EFFECT = ["cache.mjs", "compare.mjs", "main.mjs", "rows.mjs"];

const folder = join(process.env.TWIN_FOLDER, "redis");
const scripts = readdirSync(import.meta.dirname).filter((name) => name.endsWith(".mjs"));
// npm lists the versions that it has installed in the last file.
const others = ["../../rig/balancer.mjs", "../../../../node_modules/.package-lock.json"];
const inputs = [...scripts.filter((name) => !WITHOUT_EFFECT.includes(name)), ...others];
const suiteHash = createHash("sha256");
for (const name of inputs.sort()) suiteHash.update(readFileSync(join(import.meta.dirname, name)));

/** Resolves to the kept run of a trial, or else to that of `play`, which is kept unless it failed or was starved. */
export async function cached(trial, play) {
  const file = join(folder, `${suiteHash.copy().update(JSON.stringify(trial)).digest("hex").slice(0, 20)}.json`);
  if (existsSync(file)) return { ...JSON.parse(readFileSync(file, "utf8")), file };
  const run = await play();
  if (run.error || run.slowdown >= STARVED) return run;
  mkdirSync(folder, { recursive: true });
  writeFileSync(`${file}.${process.pid}`, JSON.stringify(run));
  renameSync(`${file}.${process.pid}`, file);
  return { ...run, file };
}
