// A process of a fleet hands over however it ends, and keeps its exit code.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Program, runToEnd } from "../../../cluster-tests/rig/launch.mjs";
import { IS_LIGHT, Member, place } from "./cluster.mjs";

const PACKAGE = fileURLToPath(new URL("..", import.meta.url));
const SECRET = "3c".repeat(32);
const AS_FIRST = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"];
const hasNamespaces = spawnSync(AS_FIRST[0], [...AS_FIRST.slice(1), "true"]).status === 0;
/** Sends a signal as another process would, past the wrapper of `process.kill`. */
const signal = (name) => `kill(process.pid, "${name}");`;

/** Runs a second voter beside `peer`, which ends with `ending`. Resolves to its exit code or signal, and its output. */
async function runBeside(peer, ending, wrapper = []) {
  const seeds = [(await peer.call("node.status")).node.address];
  const program = `import { Node } from "quorate"; import { onExit } from "signal-exit";
    const { kill } = process;
    const node = await Node.start(${JSON.stringify({ secret: SECRET, seeds })});
    await node.bound.set("here", 1);
    while ((await node.status()).voters.length < 2) await new Promise((resolve) => setTimeout(resolve, 20));
    const alive = setInterval(() => {}, 1e6);
    ${ending}`;
  const command = [...wrapper, process.execPath, "--input-type=module", "-e", program];
  // With a lock folder of its own, as on another machine, nothing proves its death.
  const options = { cwd: PACKAGE, env: { TMPDIR: place() }, limitMs: 40_000 };
  return runToEnd(command, options).then(({ code, stdout }) => [code, stdout.trim()]);
}

for (const [what, ending, expected, wrapper] of [
  ["process.exit", "process.exit(7);", [7, ""]],
  ["an empty event loop", "clearInterval(alive);", [0, ""]],
  ["an exception", `setImmediate(() => { throw new Error("a bug"); });`, [1, ""]],
  ["SIGTERM", signal("SIGTERM"), ["SIGTERM", ""]],
  ["a SIGINT that it sends itself", `process.kill(process.pid, "SIGINT"); console.log("alive");`, ["SIGINT", ""]],
  ["SIGTERM as the first process of a container", signal("SIGTERM"), [143, ""], AS_FIRST],
  [
    "a SIGTERM that signal-exit raises again",
    `onExit((_, name) => console.log(name)); await node.get("a"); ${signal("SIGTERM")}`,
    ["SIGTERM", "SIGTERM"],
  ],
  [
    "a handler of SIGTERM that exits if it was the last",
    `process.once("SIGTERM", () => process.listenerCount("SIGTERM") || process.exit(5));
    await node.get("a"); ${signal("SIGTERM")}`,
    [5, ""],
  ],
  [
    "a SIGTERM whose listener was removed",
    `process.on("SIGTERM", console.log); await node.get("a");
    process.removeAllListeners("SIGTERM"); await node.get("a"); ${signal("SIGTERM")}`,
    ["SIGTERM", ""],
  ],
]) {
  const skip = IS_LIGHT || (wrapper && !hasNamespaces && "needs unshare and user namespaces");
  test(`the other of two voters serves after ${what}`, { skip }, async (t) => {
    const peer = new Member({ secret: SECRET }, { TMPDIR: place() });
    t.after(() => peer.kill());
    await peer.call("node.ready");
    assert.deepEqual(await runBeside(peer, ending, wrapper), expected);
    assert.equal(await peer.call("node.get", "here"), null);
    assert.equal(await peer.call("node.incr", "n"), 1);
  });
}

test("an exit closes the game's port and its connections before it waits for the node", async (t) => {
  // The leave lasts until the test ends its input.
  const program = `import { readSync } from "node:fs"; import { createServer } from "node:net"; import { Node } from "quorate";
    const node = await Node.start({ secret: "${SECRET}" });
    node.handle.shared.native.leaveNow = () => readSync(0, Buffer.alloc(1));
    const server = createServer(() => process.exit(3)).listen(0, "127.0.0.1", () => console.log(server.address().port));`;
  const { child } = new Program([process.execPath, "--input-type=module", "-e", program], {
    cwd: PACKAGE,
    hasInput: true,
  });
  t.after(() => child.kill("SIGKILL"));
  const deadline = { signal: AbortSignal.timeout(30_000) };
  const port = Number(await once(child.stdout, "data", deadline));
  await once(connect(port, "127.0.0.1").resume(), "close", deadline);
  const [error] = await once(connect(port, "127.0.0.1"), "error", deadline);
  assert.deepEqual([error.code, child.exitCode], ["ECONNREFUSED", null]);
  child.stdin.end();
  assert.deepEqual(await once(child, "exit", deadline), [3, null]);
});

test("a node that has left handles no signal", async () => {
  const count = `console.log(process.listenerCount("SIGTERM"));`;
  const program = `import { Node } from "quorate";
    const node = await Node.start({ secret: "${SECRET}" }); ${count} await node.leave(); ${count}`;
  const { stdout } = spawnSync(process.execPath, ["--input-type=module", "-e", program], { cwd: PACKAGE });
  assert.equal(String(stdout), "1\n0\n");
});
