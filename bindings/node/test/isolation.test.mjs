// Processes that must not share a cluster by accident: tests beside a running game, and different projects.
// `cluster-tests/walkthroughs/package` covers runners other than `node:test`.
// Invariant: no program here knows that this test has started it.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { ClusterDriver, ClusterPresence } from "quorate";
import { meeting, NO_TEST, place, until } from "./cluster.mjs";

const IMPORT = `import { ClusterDriver, ClusterPresence, Node } from "${new URL("../index.mjs", import.meta.url)}";`;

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
    assert.deepEqual(readdirSync(join(folder, "meeting")).sort(), [".tests", options?.cluster ?? "quorate"]);
    assert.deepEqual(readdirSync(join(folder, "meeting/.tests")), [], "the tests have left nothing");
  });
}

test("the trial of a release joins no cluster, whatever its options say, and gets no claim", async (t) => {
  const folder = place();
  await game(t, folder, { cluster: "mine" });
  const file = project(
    folder,
    "release",
    `${IMPORT}
    const presence = new ClusterPresence({ cluster: "mine" });
    console.log(JSON.stringify([await presence.incr("n"), await new Node(presence).claim("job")]));
    await new ClusterDriver(presence).shutdown();`,
  );
  const env = environment(folder, { QUORATE_TRIAL: "1" });
  const { stdout } = await promisify(execFile)(process.execPath, [file], { env });
  assert.deepEqual(JSON.parse(stdout), [1, null]);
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
  const options = { cluster: "mine", project: "mine" };
  await game(t, folder, options);
  assert.equal(await runTest(folder, options), 102);
});

/** Returns a function that runs a program of a project on one machine. It gives the count of starts, or the error. */
function programs() {
  const folder = place();
  return async (name, { options = "", before = "", env = {} } = {}) => {
    const file = project(
      folder,
      name,
      `${IMPORT} ${before}
      const presence = new ClusterPresence(${options});
      console.log(await presence.incr("n"));
      await new ClusterDriver(presence).shutdown();`,
    );
    const run = promisify(execFile)(process.execPath, [file], { env: environment(folder, env) });
    return run.then(({ stdout }) => Number(stdout)).catch(({ stderr }) => stderr);
  };
}

test("a cluster's name belongs to one project, its releases and its parts", async () => {
  const run = programs();
  for (const options of ["", `{ cluster: "my-game" }`]) {
    assert.deepEqual([await run("arena-1", { options }), await run("arena-2", { options })], [1, 2]);
    assert.match(await run("chess", { options }), /belongs to the project .*arena-2.*its own cluster name/);
  }
  assert.equal(await run("tool", { options: `{ cluster: "quorate" }` }), 3);
  const options = `{ cluster: "parts", project: "mine" }`;
  assert.deepEqual([await run("game", { options }), await run("tool", { options })], [1, 2]);
});

test("a process in production needs a URL or oneMachine", async () => {
  const run = programs();
  const env = { NODE_ENV: "production" };
  assert.match(await run("game", { env }), /QUORATE_URL.*oneMachine/);
  assert.equal(await run("game", { env, options: "{ oneMachine: true }" }), 1);
  assert.equal(await run("game", { env }), 2);
});

test("only running tests isolate a process, and a guess in production is refused", async () => {
  const run = programs();
  const options = "{ isolateTests: true }";
  assert.equal(await run("game", { options }), 1);
  assert.equal(await run("game", { options, before: `import "node:test";` }), 2);
  assert.equal(await run("game", { options, env: { JEST_WORKER_ID: "1" } }), 3);
  const QUORATE_URL = `quorate://${"5e".repeat(32)}@127.0.0.1:1`;
  const env = { npm_lifecycle_event: "test:staging", NODE_ENV: "production", QUORATE_URL };
  assert.match(await run("game", { options, env }), /looks like a test/);
});
