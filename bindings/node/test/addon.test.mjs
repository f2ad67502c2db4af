// What a user is told if the addon is missing or broken. The tests run a copy of the package, which has no addon.
import assert from "node:assert/strict";
import { cpSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { newFolder, runToEnd } from "../../../cluster-tests/rig/launch.mjs";

const { files } = JSON.parse(readFileSync(new URL("../package.json", import.meta.url), "utf8"));

/** Installs a copy that takes `platform` for its own, and returns the project's folder. @param {string} platform */
function install(platform) {
  const folder = newFolder();
  const installed = join(folder, "node_modules/quorate");
  for (const name of [...files, "package.json"])
    cpSync(new URL(`../${name}`, import.meta.url), join(installed, name), { recursive: true });
  writeFileSync(join(installed, "lib/platform.cjs"), `exports.platform = "${platform}";`);
  return folder;
}

/** Runs Node.js in a project. @param {string} cwd @param {string[]} words */
async function run(cwd, ...words) {
  const env = { NAPI_RS_NATIVE_LIBRARY_PATH: undefined, NODE_TEST_CONTEXT: undefined };
  const { code, stdout, stderr } = await runToEnd([process.execPath, ...words], { cwd, env, limitMs: 60_000 });
  return { code, out: stdout.trim(), err: stderr.trim() };
}

/** @param {string} cwd @param {string} program */
const evaluate = (cwd, program) =>
  run(cwd, "--input-type=module", "-e", `import { ClusterPresence } from "quorate";\n${program}`);

for (const [platform, orPackage] of [
  ["linux-x64-gnu", ", or the package quorate-linux-x64-gnu"],
  ["win32-x64-msvc", ", or the package quorate-win32-x64-msvc"],
  ["freebsd-x64", ""],
]) {
  test(`a missing addon for ${platform} is an error that says what to install`, async () => {
    const folder = install(platform);
    const text = `the addon of quorate for ${platform} is missing. Install the tarball that \`npm run pack\` makes on this platform${orPackage}`;
    assert.deepEqual(await evaluate(folder, ""), { code: 0, out: "", err: "" });
    for (const options of ["", "{ alone: true }"]) {
      const program = `try { new ClusterPresence(${options}); } catch ({ code, message }) { console.log(code, message); }`;
      assert.deepEqual(await evaluate(folder, program), { code: 0, out: `CONFIG ${text}`, err: "" });
    }
    const status = await run(folder, "node_modules/quorate/bin/quorate.cjs", "status");
    assert.deepEqual(status, { code: 1, out: "", err: `quorate: ${text}` });
  });
}

test("an addon that cannot be loaded is an error", async () => {
  const folder = install("freebsd-x64");
  const addon = join(folder, "node_modules/quorate-freebsd-x64");
  mkdirSync(addon);
  writeFileSync(join(addon, "package.json"), JSON.stringify({ name: "quorate-freebsd-x64", main: "a.node" }));
  writeFileSync(join(addon, "a.node"), "this is no library");
  const { code, err } = await evaluate(folder, "");
  assert.equal(code, 1);
  assert.match(err, /addon of quorate for freebsd-x64, .*a.node, cannot be loaded/);
});
