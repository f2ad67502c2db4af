// Long play on a fleet with light nodes. One process is replaced again and again. The others never restart, so a leak shows.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { until } from "../harness.mjs";
import { NAME } from "../machines.mjs";
import { balance, boot } from "./hosts.mjs";
import { SECRET, fail, isHealthy, launch, terminate } from "./processes.mjs";

const PERMANENT = 5;
const REPLICAS = 3;
const LIFETIME_MS = 60_000;
const GRACE_SECONDS = 30;
/** How much a process may grow from the second quarter of the run to the last. */
const GROWTH_MAX = { "MiB resident": 16, "MiB of heap": 3, "open files": 8 };

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/** Checks the growth of each process, and returns the range of each figure in both quarters. */
function checkGrowth(games) {
  const check = ([unit, limit]) => {
    const [early, late] = [1, 3].map((quarter) =>
      games.map(({ samples }) =>
        median(samples.filter((_, at) => Math.floor((4 * at) / samples.length) === quarter).map((one) => one[unit])),
      ),
    );
    for (const [at, { machine }] of games.entries()) {
      if (!(late[at] - early[at] <= limit)) fail(`${machine.name} grew from ${early[at]} to ${late[at]} ${unit}`);
    }
    const range = (values) => `${Math.min(...values)} to ${Math.max(...values)}`;
    return `${range(early)} and then ${range(late)} ${unit}`;
  };
  return Object.entries(GROWTH_MAX).map(check).join(", ");
}

export async function soak(network, { minutes }) {
  await network.serveDns(NAME);
  const start = async (machine) => {
    const command = ["node", "--expose-gc", "--import", "./usage.mjs", "game.mjs"];
    const child = launch(machine, command, {
      QUORATE_URL: `quorate://${SECRET}@${NAME}?voters=${REPLICAS}&copy=${REPLICAS}`,
    });
    const samples = [];
    createInterface(child.stdout).on(
      "line",
      (line) => line.startsWith("usage ") && samples.push(JSON.parse(line.slice(6))),
    );
    await until(() => {
      assert.equal(child.exitCode ?? child.signalCode, null, `${machine.name} ended before it was ready`);
      return isHealthy(`http://${machine.ip}:2567/__ready`);
    });
    return { machine, child, samples };
  };
  const games = await boot(network, PERMANENT, start);
  for (const { machine, child } of games) child.ended.then((end) => fail(`${machine.name} ended with ${end}`));
  await balance(network, { GAME_HOST: NAME });
  return {
    async [`${minutes} minutes of play`]() {
      let replaced = 0;
      for (const end = performance.now() + 60_000 * minutes; performance.now() < end; replaced++) {
        const [{ machine, child }] = await boot(network, 1, start);
        await sleep(LIFETIME_MS);
        assert.equal(await terminate(child, GRACE_SECONDS), 0);
        network.list(machine, false);
        await machine.unplug();
      }
      return `${replaced} processes replaced, ${checkGrowth(games)}`;
    },
  };
}
