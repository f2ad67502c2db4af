// What the platforms share: processes with a log, health checks, and the list of faults.
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { appendFileSync } from "node:fs";
import { get } from "node:http";
import { join } from "node:path";
import { BRIDGE_IP } from "../machines.mjs";

export const BALANCER_PORT = 8080;
export const ADDRESS = `http://${BRIDGE_IP}:${BALANCER_PORT}`;
export const SECRET = randomBytes(32).toString("hex");

/** What has gone wrong in the current step. @type {string[]} */
export const faults = [];
const stamped = (text) => `${new Date().toISOString()} ${text}`;
export const fail = (text) => void faults.push(stamped(text));

/** Starts a command on a machine. Its `ended` resolves to the exit code or the signal. */
export function launch(machine, command, env) {
  const [program, ...words] = [...machine.enter, `--wd=${process.cwd()}`, ...command];
  const { PATH, NAPI_RS_NATIVE_LIBRARY_PATH, NODE_COMPILE_CACHE, QUORATE_LOG = "info" } = process.env;
  const child = spawn(program, words, {
    env: { PATH, NAPI_RS_NATIVE_LIBRARY_PATH, NODE_COMPILE_CACHE, QUORATE_LOG, TMPDIR: machine.temporary, ...env },
    stdio: ["ignore", "pipe", "pipe"],
  });
  const log = (text) => appendFileSync(join(machine.network.folder, `${machine.name}.log`), stamped(text));
  for (const stream of [child.stdout, child.stderr]) stream.on("data", log);
  const ended = once(child, "exit").then(([code, signal]) => code ?? signal);
  ended.then((end) => log(`${command.join(" ")} ended with ${end}\n`));
  return Object.assign(child, { ended });
}

/** Sends the signal, and SIGKILL after the grace period. Returns the exit code or the signal. */
export function terminate(child, seconds, signal = "SIGTERM") {
  child.kill(signal);
  const timer = setTimeout(() => child.kill("SIGKILL"), 1000 * seconds);
  return child.ended.finally(() => clearTimeout(timer));
}

/** Starts HAProxy on the bridge. */
export function startBalancer(network, file, env) {
  const bridge = { network, name: "haproxy", enter: ["nsenter", `--net=/proc/${process.pid}/ns/net`] };
  launch(bridge, ["haproxy", "-f", file], env).ended.then((end) => fail(`HAProxy ended with ${end}`));
}

/** Returns whether a request on a new connection gets the status 200 in time. */
export const isHealthy = (url, seconds = 2) =>
  new Promise((resolve) => {
    const options = { agent: false, signal: AbortSignal.timeout(1000 * seconds) };
    get(url, options, (reply) => resolve(reply.resume().statusCode === 200)).on("error", () => resolve(false));
  });
