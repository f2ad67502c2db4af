// Processes that must not share a cluster by accident: tests beside a running game, and different projects.
// `cluster-tests/walkthroughs/package` covers runners other than `node:test`.
// Invariant: no program here knows that this test has started it.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { ClusterDriver, ClusterPresence } from "quorate";
import { meeting, NO_TEST, place, until } from "./cluster.mjs";

const IMPORT = `import { ClusterDriver, ClusterPresence } from "${new URL("../index.mjs", import.meta.url)}";`;

/** Writes a project with one file; returns its path. */
function project(folder, name, text) {
  mkdirSync(join(folder, name), { recursive: true });
  writeFileSync(join(folder, name, "package.json"), "{}");
  writeFileSync(join(folder, name, "main.mjs"), text);
  return join(folder, name, "main.mjs");
}

const environment = (folder, more) => ({
  ...process.env,
  ...NO_TEST,
  QUORATE_RENDEZVOUS: join(folder, "meeting"),
  ...more,
});

/** Runs a test that counts, has a child count, and clears all rooms. Returns what the child has counted. */
async function runTest(folder, options, env) {
  const presence = `const presence = new ClusterPresence(${JSON.stringify(options)});`;
  const child = project(
    folder,
    "child",
    `${IMPORT} ${presence} console.log(await presence.incr("n")); await new ClusterDriver(presence).shutdown();`,
  );
  const file = project(
    folder,
    "tests",
    `${IMPORT}
    import { execFile } from "node:child_process";
    import { test } from "node:test";
    ${presence}
    test("counts", async () => {
      await presence.incr("n");
      const counted = await new Promise((resolve) => execFile(process.execPath, [${JSON.stringify(child)}], (_, out) => resolve(out)));
      console.log("counted", counted);
      const driver = new ClusterDriver(presence);
      await driver.clear();
      await driver.shutdown();
    });`,
  );
  const { stdout } = await promisify(execFile)(process.execPath, ["--test", file], { env: environment(folder, env) });
  return Number(/counted (\d+)/.exec(stdout)[1]);
}

async function game(t, folder, options) {
  const [member] = await meeting(t, join(folder, "meeting"), [options], 0, NO_TEST);
  await member.call("persist", { roomId: "arena", processId: "game" });
  await member.call("node.set", "n", 100);
  return member;
}

for (const [options, env] of [
  [undefined, {}],
  [{ cluster: "mine", isolateTests: true }, { QUORATE_URL: `quorate://${"5e".repeat(32)}@127.0.0.1:1` }],
]) {
  test(`a test with the options ${JSON.stringify(options)} shares its cluster only with its children`, async (t) => {
    const folder = place();
    const running = await game(t, folder, options ?? {});
    assert.deepEqual(await Promise.all([runTest(folder, options, env), runTest(folder, options, env)]), [2, 2]);
    assert.deepEqual([await running.call("rooms"), await running.call("node.get", "n")], [["arena"], "100"]);
    assert.deepEqual(
      readdirSync(join(folder, "meeting")),
      [options?.cluster ?? "quorate"],
      "the tests have left nothing",
    );
  });
}

test("the trial of a release joins no cluster, whatever its options say", async (t) => {
  const folder = place();
  await game(t, folder, { cluster: "mine" });
  const file = project(
    folder,
    "release",
    `${IMPORT}
    const presence = new ClusterPresence({ cluster: "mine" });
    console.log(await presence.incr("n"));
    await new ClusterDriver(presence).shutdown();`,
  );
  const env = environment(folder, { QUORATE_TRIAL: "1" });
  const { stdout } = await promisify(execFile)(process.execPath, [file], { env });
  assert.equal(Number(stdout), 1);
});

test("a server that boots after its shutdown joins again, and hears its topics", async () => {
  const presence = new ClusterPresence({ alone: true });
  const driver = new ClusterDriver(presence);
  const heard = [];
  await presence.subscribe("news", (text) => heard.push(text));
  for (const boot of [() => driver.boot(), () => presence.subscribe("p:process", () => {})]) {
    await driver.shutdown();
    await assert.rejects(presence.get("k"), { code: "STOPPED" });
    await boot();
    await presence.publish("news", "again");
    await until("the message is heard", () => heard.pop());
  }
  await driver.shutdown();
});

test("a test that only names a cluster joins it", async (t) => {
  const folder = place();
  await game(t, folder, { cluster: "mine" });
  assert.equal(await runTest(folder, { cluster: "mine" }), 102);
});

/** Returns a function that starts a program in a project of its own, and gives what that prints. */
function programs(t) {
  const folder = place();
  return async (name, options = "") => {
    const file = project(
      folder,
      name,
      `${IMPORT} await new ClusterPresence(${options}).incr("n"); console.log("up"); process.stdin.resume();`,
    );
    const child = spawn(process.execPath, [file], { env: environment(folder, { QUORATE_LOG: "off" }) });
    t.after(() => child.kill("SIGKILL"));
    const said = { out: "", err: "" };
    child.stdout.on("data", (text) => (said.out += text));
    child.stderr.on("data", (text) => (said.err += text));
    await until(`${name} is up`, () => said.out);
    return said;
  };
}

test("different projects under one chosen name warn, but not two releases or two parts of one", async (t) => {
  const start = programs(t);
  const parts = [];
  for (const name of ["game", "tool"]) parts.push(await start(name, `{ cluster: "parts", project: "mine" }`));
  const releases = [];
  for (const name of ["arena-1", "arena-2"]) releases.push(await start(name, `{ cluster: "my-game" }`));
  const other = await start("chess", `{ cluster: "my-game" }`);
  await until("all of both projects warn", () => [...releases, other].every(({ err }) => err));
  for (const { err } of releases) assert.match(err, /another project .*chess\. Give each game its own name/);
  assert.deepEqual([parts[0].err, parts[1].err], ["", ""]);
});

test("different projects under the default name both warn, and no others do", async (t) => {
  const start = programs(t);
  const same = [await start("arena"), await start("arena")];
  const named = await start("tool", `{ cluster: "quorate" }`);
  assert.deepEqual(
    [...same, named].map(({ err }) => err),
    ["", "", ""],
  );
  const other = await start("chess");
  await until("all of both projects warn", () => [...same, other].every(({ err }) => err));
  for (const { err } of same)
    assert.match(err, /QuorateWarning: another project .*chess\. Give each game its own name/);
  assert.match(other.err, /another project .*arena\./);
  assert.equal(other.err.split("QuorateWarning").length, 2);
  assert.equal(named.err, "");
});
