// Runs commands as in a terminal of a developer.
// Their environment shows no test runner.
// Invariant: nothing outlives its test.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { NO_TEST, place } from "../../../bindings/node/test/cluster.mjs";

/** The terminals of one test, whose processes meet in a folder of their own. */
export function terminals(t) {
  const groups = new Set();
  t.after(() => groups.forEach((pid) => process.kill(-pid, "SIGKILL")));
  const folder = place(t);
  const tools = ["node_modules/.bin", "node_modules/@oven/bun-linux-x64/bin"].map((path) => join(process.cwd(), path));
  const env = {
    ...process.env,
    ...NO_TEST,
    QUORATE_RENDEZVOUS: join(folder, "meeting"),
    PATH: [...tools, process.env.PATH].join(":"),
  };

  /** Starts a command. `output` grows, and `ended` gives the exit code. */
  function start(command, cwd) {
    const child = spawn(command, { shell: true, detached: true, cwd, env, stdio: ["ignore", "pipe", "pipe"] });
    groups.add(child.pid);
    const started = { output: "", ended: once(child, "close").then(([code]) => (groups.delete(child.pid), code)) };
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (started.output += text));
    return started;
  }

  /** Returns the output of a command, which must end with this exit code. */
  async function run(command, cwd, expected = 0) {
    const started = start(command, cwd);
    const code = await started.ended;
    if (code !== expected) throw new Error(`'${command}' ended with ${code}:\n${started.output}`);
    return started.output;
  }

  return { folder, meeting: env.QUORATE_RENDEZVOUS, start, run };
}
