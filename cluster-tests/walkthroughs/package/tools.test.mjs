// The tarball with package managers, bundlers and test runners.
// The program is a counter: two runs count 1 and 2 only if the addon works.
// Invariant: package managers and bundles run outside the checkout.
import assert from "node:assert/strict";
import { copyFileSync, mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { terminals } from "./terminal.mjs";

const COUNTER = `import { ClusterPresence } from "quorate"; new ClusterPresence().incr("n").then((n) => console.log("counted " + n));`;

/** Matches all the output of a run: the node's start line, and the count. */
const counted = (count) => new RegExp(`^.* quorate::start: .*\ncounted ${count}\n$`);

async function countsTwice(run, command, cwd) {
  for (const count of [1, 2]) assert.match(await run(command, cwd), counted(count));
}

for (const [install, runtime] of [
  ["npm install", "node"],
  ["pnpm add --store-dir store", "node"],
  ["yarn add --cache-folder cache", "node"],
  ["bun add --cache-dir cache", "bun"],
]) {
  test(`${install.split(" ")[0]} installs the one tarball, and ${runtime} runs it`, async (t) => {
    const { folder, run } = terminals(t);
    writeFileSync(join(folder, "package.json"), `{ "private": true }`);
    writeFileSync(join(folder, "counter.mjs"), COUNTER);
    await run(`${install} ${process.env.QUORATE_TEST_TARBALL}`, folder);
    await countsTwice(run, `${runtime} counter.mjs`, folder);
  });
}

for (const [format, file] of [
  ["cjs", "bundle.cjs"],
  ["esm", "bundle.mjs"],
]) {
  test(`a bundle as ${format} without the addon says what to do, and that works`, async (t) => {
    const { folder, run } = terminals(t);
    writeFileSync("counter.mjs", COUNTER);
    const bundle = (more) =>
      run(`esbuild counter.mjs --bundle --platform=node --format=${format} --outfile=${join(folder, file)} ${more}`);
    assert.doesNotMatch(await bundle(""), /warning/i);
    assert.match(await run(`node ${file}`, folder, 1), /^\w+: .*addon.*--external:quorate/m);
    await bundle("--external:quorate");
    await run(`npm install --prefix . ${process.env.QUORATE_TEST_TARBALL}`, folder);
    await countsTwice(run, `node ${file}`, folder);
  });
}

test("a bundle as cjs finds the addon beside it", async (t) => {
  const { folder, run } = terminals(t);
  writeFileSync("counter.mjs", COUNTER);
  await run(`esbuild counter.mjs --bundle --platform=node --outfile=${join(folder, "bundle.cjs")}`);
  const addon = readdirSync("node_modules/quorate").find((name) => name.endsWith(".node"));
  copyFileSync(join("node_modules/quorate", addon), join(folder, addon));
  await countsTwice(run, "node bundle.cjs", folder);
});

for (const [runner, ending] of [
  ["jest --runInBand", "cjs"],
  ["vitest run --globals", "mjs"],
  ["bun test", "mjs"],
]) {
  test(`under ${runner}, each file has its own cluster, which its child shares`, async (t) => {
    const { run } = terminals(t);
    writeFileSync("counter.mjs", COUNTER);
    const load = (names, from) =>
      ending === "cjs" ? `const { ${names} } = require("${from}");` : `import { ${names} } from "${from}";`;
    const text = `${load("Node", "quorate")} ${load("execSync", "node:child_process")}
      test("counts", async () => {
        const node = await Node.start();
        expect(await node.incr("n")).toBe(1);
        expect(String(execSync("node counter.mjs", { env: globalThis.Bun && process.env }))).toBe("counted 2\\n");
        await node.leave();
      }, 60000);`;
    const folder = runner.split(" ")[0];
    mkdirSync(folder, { recursive: true });
    // Bun runs all files with one global object.
    for (const name of folder === "bun" ? ["a"] : ["a", "b"])
      writeFileSync(join(folder, `${name}.test.${ending}`), text);
    assert.match(await run("node counter.mjs"), counted(1));
    await run(`${runner} ./${folder}/`);
    assert.match(await run("node counter.mjs"), counted(2));
  });
}
