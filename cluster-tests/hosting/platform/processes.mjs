// What the suites of this folder share: the players' address, programs with a log, health checks, and steps that fail
// at a fault.
import { randomBytes } from "node:crypto";
import { appendFileSync } from "node:fs";
import { get } from "node:http";
import { join } from "node:path";
import { BRIDGE_IP } from "../../rig/machines.mjs";
import { step, within } from "../../rig/steps.mjs";

/** Where the balancer listens. */
export const ENTRANCE = { host: BRIDGE_IP, port: 8080 };
export const ADDRESS = `http://${ENTRANCE.host}:${ENTRANCE.port}`;
export const SECRET = randomBytes(32).toString("hex");

/** What has gone wrong in the current step. @type {string[]} */
const faults = [];
const stamped = (text) => `${new Date().toISOString()} ${text}`;
export const fail = (text) => void faults.push(stamped(text));

/** Returns a function that appends to a log. @param {string} folder @param {string} name */
export const logTo = (folder, name) => (text) => appendFileSync(join(folder, `${name}.log`), stamped(text));

/**
 * Returns the options of a `Program` on a machine, which has only these variables.
 *
 * @param {import("../../rig/machines.mjs").Machine} machine
 * @param {object} [env]
 */
export function on({ enter, temporary, name, network }, env) {
  const { QUORATE_LOG = "info" } = process.env;
  return { enter, isBare: true, env: { QUORATE_LOG, TMPDIR: temporary, ...env }, log: logTo(network.folder, name) };
}

/** Returns whether a request on a new connection gets the status 200 in time. */
export const isHealthy = (url, seconds = 2) =>
  new Promise((resolve) => {
    const options = { agent: false, signal: AbortSignal.timeout(1000 * seconds) };
    get(url, options, (reply) => resolve(reply.resume().statusCode === 200)).on("error", () => resolve(false));
  });

/** Runs a step, which also fails if there was a fault. Returns whether it has passed. */
export async function faultless(name, act, limitMs) {
  let hasPassed = false;
  const run = async () => {
    const figures = await within(limitMs, act());
    hasPassed = faults.length === 0;
    if (!hasPassed) throw new Error(`${faults.length} faults; ${figures}`);
    return figures;
  };
  await step(`${new Date().toISOString().slice(11, 19)} ${name}`, run, 2 * limitMs);
  for (const fault of faults.splice(0).slice(0, 20)) console.log(fault);
  return hasPassed;
}
