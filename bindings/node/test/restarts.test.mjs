// A clean start or restart logs the cluster once, and no warning.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { freeUdpPort } from "../../../cluster-tests/rig/launch.mjs";
import { LONG, Member, NO_TEST, haveThreeVoters, place, until } from "./cluster.mjs";

/** These warnings are true: those of a busy machine, and that of a store's very first start. */
const IS_TRUE = /lacks processor time|was stalled|stood still|the store has no state/;

/** Returns the options and the variables of three processes with a URL, each with its own address and state folder. */
async function withUrl(store) {
  const port = await freeUdpPort();
  const hosts = [1, 2, 3].map((number) => `127.0.0.${number}:${port}`);
  const url = `quorate://${randomBytes(32).toString("hex")}@${hosts}/game?voters=3`;
  return hosts.map((listen) => [
    { url, listen, host: listen },
    { QUORATE_RENDEZVOUS: place(), QUORATE_STORE: store },
  ]);
}

const FLEETS = {
  "one machine": () => Array(3).fill([{ cluster: "game" }, { QUORATE_RENDEZVOUS: place() }]),
  "a fleet with a URL": () => withUrl(),
  "a fleet with a store": () => withUrl(`file://${place()}`),
};

for (const [name, describe] of Object.entries(FLEETS)) {
  const options = name === "a fleet with a URL" ? {} : LONG;
  test(
    `rolling and full restarts of ${name} give no warning`,
    { skip: process.platform !== "linux", ...options },
    async (t) => {
      const settings = await describe();
      const all = [];
      const members = [];
      t.after(() => Promise.all(all.map((member) => member.kill())));
      const start = async (at) => {
        const [own, env] = settings[at];
        const variables = { ...NO_TEST, QUORATE_LOG: undefined, QUORATE_COPY: undefined, ...env };
        all.push((members[at] = new Member(own, variables, { keepsErrors: true })));
        await members[at].call("node.ready");
        await members[at].call("node.incr", "starts");
        await until("the start is logged", () => members[at].stderr.includes("quorate::start"), 60_000);
      };
      const settle = () => haveThreeVoters(() => members.map((member) => member.call("node.status")));
      const startAll = () => Promise.all([0, 1, 2].map(start)).then(settle);
      const stopAll = () => Promise.all(members.map((member) => member.stop()));

      await startAll();
      for (const at of [0, 1, 2]) {
        await members[at].stop();
        await start(at);
        await settle();
      }
      await stopAll();
      await startAll();
      for (const member of members) await member.stop();
      await startAll();
      assert.equal(await members[0].call("node.get", "starts"), "12");
      await stopAll();

      await Promise.all(all.map((member) => member.finished));
      const logs = all.map(({ stderr }) =>
        stderr
          .trim()
          .split("\n")
          .filter((line) => !IS_TRUE.test(line)),
      );
      const isStart = (line) => /INFO quorate::start: the cluster 'game' has/.test(line);
      assert.deepEqual(
        logs.map((lines) => lines.filter((line) => !isStart(line))),
        all.map(() => []),
      );
      assert.deepEqual(
        logs.map((lines) => lines.length),
        all.map(() => 1),
      );
    },
  );
}
