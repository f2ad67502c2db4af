// The package without its addon, as on a platform that has none: one process does what it does with it.
// Owns: a copy of the package as it is installed. Does not own: what calls resolve with; those are the tests of the addon, run on the
// copy. Invariant: no addon can be found from there.
import assert from "node:assert/strict";
import { cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { newFolder, runToEnd } from "../../../cluster-tests/rig/launch.mjs";

const own = (name) => fileURLToPath(new URL(name, import.meta.url));
const { files } = JSON.parse(readFileSync(own("../package.json"), "utf8"));
const { platform: here } = (await import("../lib/platform.cjs")).default;
const platform = "freebsd-x64";
let folder;

/** Has the copy take this for its platform. */
const runOn = (name) => writeFileSync(join(folder, "node_modules/quorate/lib/platform.cjs"), `exports.platform = "${name}";`);

before(() => {
  folder = newFolder();
  const installed = join(folder, "node_modules", "quorate");
  mkdirSync(installed, { recursive: true });
  for (const name of [...files, "package.json"]) cpSync(own(`../${name}`), join(installed, name), { recursive: true });
  for (const name of ["presence", "driver", "node"]) cpSync(own(`${name}.test.mjs`), join(folder, `${name}.test.mjs`));
  writeFileSync(join(folder, "cluster.mjs"), `export * from "${new URL("cluster.mjs", import.meta.url)}";`);
  runOn(platform);
});

/** Runs a program in the folder of the copy; gives its exit code and what it printed. */
async function run(...words) {
  const env = { NAPI_RS_NATIVE_LIBRARY_PATH: undefined, NODE_TEST_CONTEXT: undefined };
  const { code, stdout, stderr } = await runToEnd([process.execPath, ...words], { cwd: folder, env, limitMs: 60_000 });
  return { code, out: stdout.trim(), err: stderr.trim() };
}

const evaluate = (program) => run("--input-type=module", "-e", `import { ClusterPresence } from "quorate";\n${program}`);

for (const [file, ...only] of [
  ["presence.test.mjs"],
  ["driver.test.mjs"],
  ["node.test.mjs", "commands by name", "bytes go in", "messages to", "requests and"],
]) {
  test(`${file} holds without an addon`, async () => {
    const { code, out } = await run(...only.map((name) => `--test-name-pattern=${name}`), file);
    assert.equal(code, 0, out);
    assert.match(out, /^# pass [1-9]|pass [1-9]/m);
  });
}

test("an import says nothing, and the first of several presences says what is missing", async () => {
  assert.deepEqual(await evaluate(""), { code: 0, out: "", err: "" });
  const two = `for (const cluster of ["a", "b"]) await new ClusterPresence({ cluster }).set("k", "v");`;
  const { code, err } = await evaluate(two);
  assert.equal(code, 0);
  assert.equal(err.split("QuorateWarning").length, 2, err);
  assert.match(err, new RegExp(`no addon for ${platform} .*package quorate-${platform} is not installed`));
});

test("what needs other processes is refused", async () => {
  const program = `try { new ClusterPresence({ seeds: ["10.0.0.1:7370"] }); } catch ({ code, message }) { console.log(code, message); }`;
  const { out, err } = await evaluate(program);
  assert.match(out, new RegExp(`^CONFIG .*seeds .*no addon for ${platform}`));
  assert.equal(err, "");
});

test("production is refused, unless the node is alone", async () => {
  const program = `process.env.NODE_ENV = "production"; new ClusterPresence({ alone: true });
    try { new ClusterPresence({ cluster: "a" }); } catch ({ code, message }) { console.log(code, message); }`;
  assert.match((await evaluate(program)).out, /^CONFIG .*no addon .* alone: true$/);
});

test("where an addon could run, its absence is an error that says what to install", async (t) => {
  t.after(() => runOn(platform));
  runOn(here);
  const { out, err } = await evaluate(`try { new ClusterPresence(); } catch ({ code, message }) { console.log(code, message); }`);
  assert.match(out, new RegExp(`^CONFIG the addon of quorate for ${here} is missing. Install .*npm run pack.* quorate-${here}$`));
  assert.equal(err, "");
  runOn("win32-x64-msvc");
  assert.equal((await evaluate(`console.log(await new ClusterPresence().incr("n"));`)).out, "1");
});

test("an addon that cannot be loaded is an error", async (t) => {
  const addon = join(folder, "node_modules", `quorate-${platform}`);
  t.after(() => rmSync(addon, { recursive: true }));
  mkdirSync(addon);
  writeFileSync(join(addon, "package.json"), JSON.stringify({ name: `quorate-${platform}`, main: "a.node" }));
  writeFileSync(join(addon, "a.node"), "this is no library");
  const { code, err } = await evaluate("");
  assert.equal(code, 1);
  assert.match(err, new RegExp(`addon of quorate for ${platform}, .*a.node, cannot be loaded`));
});

test("a fleet in the environment is refused", async () => {
  const program = `process.env.QUORATE_URL = "quorate://5e@a"; try { new ClusterPresence(); } catch ({ code, message }) { console.log(code, message); }`;
  assert.match((await evaluate(program)).out, /^CONFIG .*QUORATE_URL .*no addon/);
});

test("claims work within the process", async () => {
  const program = `
    const node = new (await import("quorate")).Node();
    const first = await node.claim("room:a");
    const seen = [await node.claim("room:a"), (await node.owner("room:a")).epoch === first.epoch];
    for (const call of [() => first.save("early", { durable: true }), () => node.durable()])
      if ((await call().catch(({ code }) => code)) !== "NOTSTORED") throw new Error("one machine is not durable");
    await first.release("kept");
    const second = await node.claim(await new Promise((resolve) => node.vacant("room:", resolve)));
    seen.push(String(second.saved), second.epoch > first.epoch, first.lost.aborted, await first.save("late").catch(({ code }) => code));
    await second.finish();
    console.log(JSON.stringify([...seen, await node.saved("room:a")]));`;
  assert.deepEqual(JSON.parse((await evaluate(program)).out), [null, true, "kept", true, false, "LOST", null]);
});
