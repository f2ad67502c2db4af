// Runs the steps of one platform while players play deploy/game, and checks them after each:
// `node run.mjs PLATFORM FOLDER PLAYERS PODS MINUTES [STEP]`, in the folder of that game.
import assert from "node:assert/strict";
import { Balancer } from "../../rig/balancer.mjs";
import { Program } from "../../rig/launch.mjs";
import { NAME, Network } from "../../rig/machines.mjs";
import { finish, until } from "../../rig/steps.mjs";
import { ADDRESS, ENTRANCE, SECRET, fail, faultless, isHealthy, logTo, on } from "../platform/processes.mjs";
import { Service } from "../platform/service.mjs";
import { compose, kubernetes } from "./platforms.mjs";
import { Players } from "./players.mjs";
import { PERMANENT, SOAKED, soak } from "./soak.mjs";

const STEP_TIMEOUT_MS = 400_000;

const [name, folder, count, pods, minutes, only = ""] = process.argv.slice(2);
const network = new Network(folder);
const players = new Players(ADDRESS);

async function serviceOn(platform) {
  await network.serveDns(platform.name, ...(platform.aliases ?? []));
  const launch = ({ release }, options) => new Program(["node", ...(release.words ?? ["game.mjs"])], options);
  return new Service(platform, network, launch);
}

function startHaproxy(env = { GAME_HOST: NAME }) {
  const haproxy = new Program(["haproxy", "-f", "../haproxy.cfg"], { env, log: logTo(folder, "haproxy") });
  haproxy.ended.then((end) => fail(`HAProxy ended with ${end}`));
}

/** Each function starts a fleet with its balancer, and returns the steps. */
const PLATFORMS = {
  async kubernetes() {
    const service = await serviceOn(kubernetes());
    let turn = 0;
    // Like kube-proxy, it passes TCP to one pod, and does not try another.
    const next = (targets) => (targets.length > 0 ? [targets[turn++ % targets.length]] : []);
    await new Balancer(() => next(service.targets)).listen(ENTRANCE);
    const wanted = { release: {}, replicas: service.platform.replicas };
    const apply = async (change) => {
      const { release, replicas } = Object.assign(wanted, change);
      await until(() => service.reconcile(release, replicas));
    };
    /** Rolls a bad release out until it has crashed so often, and then rolls back. */
    const rollBack = async (flaw, crashes) => {
      const bad = { flaw, words: [`${import.meta.dirname}/${flaw}.mjs`] };
      await until(() => (service.reconcile(bad, wanted.replicas), bad.crashes >= crashes));
      await apply({});
      return `${bad.crashes} crashes`;
    };
    await apply({});
    return {
      async "a rolling update"() {
        await apply({ release: {} });
        assert.ok(players.figures.reconnections >= players.matches.flat().length, "every player must have moved");
      },
      "a release that crashes at its start is rolled back": () => rollBack("crash-early", 3),
      "a release that crashes with players is rolled back"() {
        // The Service sends joins to a crashed pod until it notices, and a stock client does not try a join again.
        players.hasVisitors = false;
        return rollBack("crash-late", 2);
      },
      [`scaling up to ${pods} pods`]: () => apply({ replicas: Number(pods) }),
      "scaling down to 2 pods": () => apply({ replicas: 2 }),
    };
  },

  async compose() {
    const service = await serviceOn(compose());
    await service.add({}, service.platform.replicas);
    startHaproxy(service.platform.balancer);
    return { "the steps of compose-deploy.sh": async () => assert.ok(await service.deploy({}), "a process has ended") };
  },

  /** PM2 is real, so only its machines are imitated. */
  async pm2() {
    await network.serveDns(NAME);
    const pm2 = async (machine, ...words) => {
      const quiet = { PM2_DISCRETE_MODE: "true", PM2_DISABLE_VERSION_CHECK: "true" };
      const env = { QUORATE_URL: `quorate://${SECRET}@${NAME}`, PM2_HOME: `${machine.temporary}/pm2`, ...quiet };
      assert.equal(await new Program(["pm2", ...words], on(machine, env)).ended, 0);
    };
    const machines = [network.add(), network.add(), network.add()];
    await Promise.all(machines.map((machine) => machine.boot().then(() => network.list(machine, true))));
    await Promise.all(machines.map((machine) => pm2(machine, "start", "ecosystem.config.cjs")));
    startHaproxy();
    return {
      async "a reload on each machine"() {
        for (const machine of machines) await pm2(machine, "reload", "game");
      },
    };
  },

  async soak() {
    const service = await serviceOn(SOAKED);
    await service.add(
      { words: ["--expose-gc", "--import", `${import.meta.dirname}/usage.mjs`, "game.mjs"] },
      PERMANENT,
    );
    startHaproxy();
    return { [`${minutes} minutes of play`]: () => soak(service, Number(minutes)) };
  },
};

let steps;
async function start() {
  steps = await PLATFORMS[name]();
  await until(() => isHealthy(`${ADDRESS}/__ready`));
  const play = new Program(["node", "play.mjs", ADDRESS]);
  assert.equal(await play.finished, 0, play.output);
  await players.join(Number(count));
}
if (!(await faultless(`${count} players join at one address`, start, STEP_TIMEOUT_MS))) finish();

const limitMs = STEP_TIMEOUT_MS + (name === "soak" ? 60_000 * minutes : 0);
for (const [title, act] of Object.entries(steps)) {
  if (title.includes(only)) await faultless(title, () => players.playDuring(act), limitMs);
}
finish();
