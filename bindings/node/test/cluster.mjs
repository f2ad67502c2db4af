// Clusters of several processes for the tests.
// Owns: starting and ending the processes, each of which runs `member.mjs` and does what it is told. Does not own: any check.
// Invariant: no process outlives the test that started it.
import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join as path } from "node:path";
import { fileURLToPath } from "node:url";

const MEMBER = fileURLToPath(new URL("member.mjs", import.meta.url));

/** With `QUORATE_TEST_LIGHT=1`, the nodes under test are light nodes, beside one more process that has the only copy. */
export const IS_LIGHT = process.env.QUORATE_TEST_LIGHT === "1";
if (IS_LIGHT) process.env.QUORATE_COPY = "never";

/** A process with a presence and a node on it, or another program that answers calls. */
export class Member {
  /** `dataMax` is how many bytes the system lets the process use. `keepsErrors` puts standard error in `errors`. */
  constructor(options, env = {}, { program = MEMBER, dataMax = 0, keepsErrors = false } = {}) {
    const execArgv = ["-c", `ulimit -d ${Math.floor(dataMax / 1024)} && exec "$0" "$@"`, process.execPath];
    this.child = fork(program, [JSON.stringify(options)], {
      ...(dataMax ? { execPath: "sh", execArgv } : {}),
      env: { ...process.env, ...env },
      stdio: ["ignore", "inherit", keepsErrors ? "pipe" : "inherit", "ipc"],
    });
    this.errors = "";
    this.child.stderr?.on("data", (text) => (this.errors += text));
    this.calls = new Map();
    this.count = 0;
    this.ended = new Promise((resolve) => this.child.once("exit", (code, signal) => resolve(signal ?? code)));
    // A process that ends by itself fails the test at once. Linux ends a stopped one by SIGHUP when the shell that started the test
    // ends before it.
    this.ended.then((how) => this.calls.forEach(({ reject }) => reject(new Error(`the process ended with ${how}`))));
    this.child.on("message", ({ call, value, error }) => {
      const { resolve, reject } = this.calls.get(call);
      this.calls.delete(call);
      if (error) reject(Object.assign(new Error(error.message), { code: error.code }));
      else resolve(value);
    });
  }

  /** Calls `name` of the presence ("presence.get"), of the node ("node.get") or of `member.mjs` itself. */
  call(name, ...args) {
    return new Promise((resolve, reject) => {
      const call = this.count++;
      this.calls.set(call, { resolve, reject });
      this.child.send({ call, name, args });
    });
  }

  /** Lets the process leave its cluster and end. */
  async stop() {
    await this.call("shutdown");
    return this.ended;
  }

  kill(signal = "SIGKILL") {
    if (this.child.exitCode === null) this.child.kill(signal);
    return this.ended;
  }
}

/** Starts the replica for light nodes. Its `options` let a node join it. It ends with this process at the latest. */
export async function startReplica(options = {}) {
  const { secret = randomBytes(32).toString("hex") } = options;
  const replica = new Member({ ...options, secret }, { QUORATE_COPY: "always" });
  await replica.call("node.ready");
  const seeds = [(await replica.call("node.status")).node.address];
  replica.child.unref();
  replica.child.channel.unref();
  return Object.assign(replica, { options: { secret, seeds } });
}

/** Returns the options for a node that has a cluster to itself. */
export const ownCluster = async () => (IS_LIGHT ? (await startReplica()).options : { alone: true });

/** Asks the leader, because `voters` in a status also lists the nodes of a change that is half done. */
export async function haveThreeVoters(statuses) {
  const isDone = (status) => status.manager?.decision === "nothing: 3 of 3 voters answer";
  await until("three voters", async () => (await Promise.all(statuses())).some(isDone), 30_000);
}

/** Starts processes that form one cluster, one after the other; they end with the test `t`. */
export async function cluster(t, count) {
  const secret = randomBytes(32).toString("hex");
  const members = [];
  t.after(() => Promise.all(members.map((member) => member.kill())));
  const replica = IS_LIGHT ? await startReplica({ secret }) : undefined;
  for (let at = 0; at < count; at += 1) members.push(await join(members, secret, replica?.options.seeds));
  // A node is ready before it votes, so until then the cluster may not survive the loss of another.
  if (count === 3 && !IS_LIGHT) await haveThreeVoters(() => members.map((member) => member.call("node.status")));
  return Object.assign(members, { secret });
}

const places = [];
// Not in a hook of a test: processes write there until a later hook ends them, and a hook that fails skips the later ones.
process.once("exit", () => places.forEach((folder) => rmSync(folder, { recursive: true, force: true, maxRetries: 5 })));

/** A folder that is gone when the tests of this file have ended. */
export function place() {
  places.push(mkdtempSync(path(tmpdir(), "quorate-test-")));
  return places.at(-1);
}

/** Added to the environment of a process, this hides from it that a test has started it. */
export const NO_TEST = { NODE_TEST_CONTEXT: undefined, NODE_TEST_WORKER_ID: undefined, QUORATE_TEST_RUN: undefined, npm_lifecycle_event: undefined };

/** Starts processes at once, which meet in a folder; they end with the test `t`. */
export async function meeting(t, folder, options, dataMax = 0, env = {}) {
  const members = options.map((own) => new Member(own, { QUORATE_RENDEZVOUS: folder, ...env }, { dataMax }));
  t.after(() => Promise.all(members.map((member) => member.kill())));
  await Promise.all(members.map((member) => member.call("node.ready")));
  return members;
}

async function join([first], secret, seeds) {
  seeds ??= first ? [(await first.call("node.status")).node.address] : [];
  const member = new Member({ secret, seeds });
  await member.call("node.ready");
  if (IS_LIGHT) assert.equal((await member.call("node.status")).node.copy, false);
  return member;
}

/** Waits until `holds` gives something true. */
export async function until(what, holds, timeoutMs = 10_000) {
  const deadline = Date.now() + timeoutMs;
  for (;;) {
    const value = await holds();
    if (value) return value;
    if (Date.now() > deadline) throw new Error(`not within ${timeoutMs / 1_000} s: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}
