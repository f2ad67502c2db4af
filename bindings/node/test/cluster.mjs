// Clusters of several processes for the tests. Each process runs `member.mjs`, and ends with the test that has started it.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { Script } from "../../../cluster-tests/rig/launch.mjs";
import { expect } from "../../../cluster-tests/rig/steps.mjs";

export { newFolder as place } from "../../../cluster-tests/rig/launch.mjs";

const MEMBER = new URL("member.mjs", import.meta.url);

/** With `QUORATE_TEST_LIGHT=1`, the nodes under test are light nodes, beside one more process that has the only copy. */
export const IS_LIGHT = process.env.QUORATE_TEST_LIGHT === "1";
if (IS_LIGHT) process.env.QUORATE_COPY = "never";

/** The options of a test that only the long run has time for. The gate sets `QUICK_TESTS`. */
export const LONG = { skip: Boolean(process.env.QUICK_TESTS) && "takes too long" };

/** A process with a presence and a node on it, or another program that answers calls. */
export class Member extends Script {
  /** `dataMax` is how many bytes the system lets the process use. `keepsErrors` hides its standard error. */
  constructor(options, env = {}, { program = MEMBER, dataMax = 0, keepsErrors = false } = {}) {
    const limit = dataMax ? ["sh", "-c", `ulimit -d ${Math.floor(dataMax / 1024)} && exec "$0" "$@"`] : [];
    super(program, options, { node: [...limit, process.execPath], env, showsErrors: !keepsErrors });
  }

  /** Calls `name` of the presence ("presence.get"), of the node ("node.get") or of the program itself. */
  call(name, ...args) {
    return this.ask(name, ...args);
  }

  /** Runs a function in a program that has the call `run`. It can use only its arguments. */
  run(act, ...args) {
    return this.ask("run", String(act), ...args);
  }

  /** Lets the process leave its cluster and end. */
  async stop() {
    await this.call("shutdown");
    return this.ended;
  }
}

/** Starts the replica for light nodes. Its `options` let a node join it. It ends with this process at the latest. */
export async function startReplica(options = {}) {
  const { secret = randomBytes(32).toString("hex") } = options;
  const replica = new Member({ ...options, secret }, { QUORATE_COPY: "always" });
  await replica.call("node.ready");
  const seeds = [(await replica.call("node.status")).node.address];
  replica.unref();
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
export const until = (what, holds, limitMs = 10_000) => expect(what, holds, limitMs);
