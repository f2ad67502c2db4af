// Moves rooms in the shapes of real games. `cluster-tests/run compat colyseus shapes` also does so on Colyseus 0.17.
import { cpSync, existsSync, readFileSync, rmSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { run } from "../../../cluster-tests/rig/launch.mjs";
import { platform } from "../lib/platform.cjs";

const pathOf = (file) => fileURLToPath(new URL(file, import.meta.url));
const skip = !existsSync(pathOf("shapes/node_modules")) && "needs `npm install` in test/shapes";

test("rooms in the shapes of real games move", { skip }, async (t) => {
  // A copy finds the Colyseus of that folder, and counts as a library, as it does in a game.
  const copy = pathOf("shapes/node_modules/quorate");
  t.after(() => rmSync(copy, { recursive: true, force: true }));
  const { files } = JSON.parse(readFileSync(pathOf("../package.json"), "utf8"));
  for (const file of ["package.json", ...files]) cpSync(pathOf(`../${file}`), `${copy}/${file}`, { recursive: true });
  const env = { NAPI_RS_NATIVE_LIBRARY_PATH: pathOf(`../quorate.${platform}.node`), ...process.env };
  // The rooms throw uncaught errors on purpose, which the test runner would take for failures.
  await run([process.execPath, "shapes.mjs"], { cwd: pathOf("shapes"), env, limitMs: 900_000 });
});
