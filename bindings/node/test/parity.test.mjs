// Movable rooms beside plain Colyseus, on a few seeds. `.ci/long parity` plays 2,000 on each version.
import { existsSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { run } from "../../../cluster-tests/rig/launch.mjs";

const pathOf = (file) => fileURLToPath(new URL(file, import.meta.url));

const { QUICK_TESTS } = process.env;
for (const line of QUICK_TESTS ? ["0.18"] : ["0.17", "0.18"]) {
  const skip = !existsSync(pathOf(`colyseus/${line}/node_modules`)) && `needs \`npm install\` in test/colyseus/${line}`;
  // Each program needs a process of its own, because it replaces the timers.
  for (const [name, file, ...seeds] of [
    ["nobody can tell that a room is movable", "run.cjs", QUICK_TESTS ? "1..6" : "1..15"],
    ["held seats do no harm", "scenes.cjs"],
    ["sleep and shortcuts go unnoticed", "cost-scenes.cjs"],
    ["a crash loses nothing of reliable clients", "crashes.cjs", "1..3"],
    ["reliable clients and held output keep their limits", "crash-scenes.cjs"],
  ])
    test(`${name} on Colyseus ${line}`, { skip }, () =>
      run([process.execPath, pathOf(`parity/${file}`), line, ...seeds]),
    );
}
