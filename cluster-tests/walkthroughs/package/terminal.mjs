// Runs commands as in a terminal of a developer.
// Their environment shows no test runner.
// Invariant: nothing outlives its test.
import { join } from "node:path";
import { NO_TEST } from "../../../bindings/node/test/cluster.mjs";
import { killAll, newFolder, Program, run } from "../../rig/launch.mjs";

/** The terminals of one test, whose processes meet in a folder of their own. */
export function terminals(t) {
  t.after(killAll);
  const folder = newFolder();
  const tools = ["node_modules/.bin", "node_modules/@oven/bun-linux-x64/bin"].map((path) => join(process.cwd(), path));
  const meeting = join(folder, "meeting");
  const env = { ...NO_TEST, QUORATE_RENDEZVOUS: meeting, PATH: [...tools, process.env.PATH].join(":") };
  return {
    folder,
    meeting,
    start: (command, cwd) => new Program(["sh", "-c", command], { cwd, env, isGroup: true }),
    /** Returns the output of a command, which must end with this exit code. */
    run: (command, cwd, code = 0) => run(["sh", "-c", command], { cwd, env, isGroup: true, code }),
  };
}
