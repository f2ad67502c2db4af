// The platforms behind deploy/haproxy.cfg: machines with a real PM2, and an imitation of the containers of compose.yaml.
// Each function starts the fleet, and returns the steps.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { load } from "js-yaml";
import { until } from "../harness.mjs";
import { NAME } from "../machines.mjs";
import { ADDRESS, SECRET, isHealthy, launch, startBalancer, terminate } from "./processes.mjs";

/** The `sleep` of deploy/compose-deploy.sh. */
const DISCOVERY_MS = 5000;

/** Boots machines, lists them in DNS, and returns what `start` makes of each. */
export function boot(network, count, start) {
  const one = async () => {
    const machine = network.add();
    await machine.boot();
    network.list(machine, true);
    return start(machine);
  };
  return Promise.all(Array.from({ length: count }, one));
}

export async function balance(network, env) {
  startBalancer(network, "haproxy.cfg", env);
  await until(() => isHealthy(`${ADDRESS}/__ready`));
}

export async function pm2(network) {
  await network.serveDns(NAME);
  const run = async (machine, ...words) => {
    const env = { QUORATE_URL: `quorate://${SECRET}@${NAME}`, PM2_HOME: `${machine.temporary}/pm2` };
    assert.equal(
      await launch(machine, ["pm2", ...words], { ...env, PM2_DISCRETE_MODE: "true", PM2_DISABLE_VERSION_CHECK: "true" })
        .ended,
      0,
    );
    return machine;
  };
  const machines = await boot(network, 3, (machine) => run(machine, "start", "ecosystem.config.cjs"));
  await balance(network, { GAME_HOST: NAME });
  return {
    async "a reload on each machine"() {
      for (const machine of machines) await run(machine, "reload", "game");
    },
  };
}

export async function compose(network) {
  const { game, balancer } = load(readFileSync("compose.yaml", "utf8")).services;
  const [alias] = game.networks.default.aliases;
  await network.serveDns("game", alias);
  const up = () =>
    boot(network, game.deploy.replicas, async (machine) => {
      const child = launch(machine, ["node", "game.mjs"], { QUORATE_URL: `quorate://${SECRET}@${alias}` });
      do await sleep(1000 * parseInt(game.healthcheck.interval));
      while ((await launch(machine, game.healthcheck.test.slice(1)).ended) !== 0);
      return { machine, child };
    });
  const old = await up();
  await balance(network, balancer.environment);
  return {
    async "the steps of compose-deploy.sh"() {
      await up();
      await sleep(DISCOVERY_MS);
      for (const { machine, child } of old) {
        assert.equal(await terminate(child, parseInt(game.stop_grace_period)), 0);
        network.list(machine, false);
        await machine.unplug();
      }
    },
  };
}
