// Movable rooms beside plain Colyseus, on a few seeds. `.ci/long parity` plays 2,000 on each version.
import { execFile } from "node:child_process";
import { existsSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

const pathOf = (file) => fileURLToPath(new URL(file, import.meta.url));

/** Each program needs a process of its own, because it replaces the timers. */
const run = (file, ...words) =>
  promisify(execFile)(process.execPath, [pathOf(file), ...words], { timeout: 600_000 }).catch((error) => {
    throw new Error(`${error.message}\n${error.stdout}`);
  });

for (const line of ["0.17", "0.18"]) {
  const skip = !existsSync(pathOf(`colyseus/${line}/node_modules`)) && `needs \`npm install\` in test/colyseus/${line}`;
  test(`nobody can tell that a room of Colyseus ${line} is movable`, { skip }, () =>
    run("parity/run.cjs", line, "1..15"),
  );
  test(`held seats do no harm on Colyseus ${line}`, { skip }, () => run("parity/scenes.cjs", line));
  const olderIsSlow = { skip: skip || (line === "0.17" && Boolean(process.env.QUICK_TESTS) && "takes too long") };
  test(`sleep and shortcuts go unnoticed on Colyseus ${line}`, olderIsSlow, () => run("parity/cost-scenes.cjs", line));
  test(`a crash loses nothing of reliable clients on Colyseus ${line}`, olderIsSlow, () =>
    run("parity/crashes.cjs", line, "1..3"),
  );
  test(`reliable clients and held output keep their limits on Colyseus ${line}`, olderIsSlow, () =>
    run("parity/crash-scenes.cjs", line),
  );
}
