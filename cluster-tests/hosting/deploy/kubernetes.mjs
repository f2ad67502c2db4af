// Imitates the Deployment controller, the kubelet and a Service, with the settings of deploy/kubernetes/game.yaml.
// HAProxy stands in for kube-proxy: it passes TCP to the ready pods, learns of them late, and neither checks nor retries.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { loadAll } from "js-yaml";
import { until } from "../harness.mjs";
import { ADDRESS, BALANCER_PORT, SECRET, fail, isHealthy, launch, startBalancer, terminate } from "./processes.mjs";

/** How late DNS and the Service learn of a change. */
const LAG_MS = 2000;
const CONTROL_PORT = 9999;
const MACHINES = 3;
const GAME = "game.mjs";

const manifest = loadAll(readFileSync("game.yaml", "utf8"));
const deployment = manifest.find(({ kind }) => kind === "Deployment").spec;
const headless = manifest.find(({ spec }) => spec.clusterIP === "None");
const service = manifest.find(({ spec }) => spec.type === "LoadBalancer").spec;
const { minReplicas } = manifest.find(({ kind }) => kind === "HorizontalPodAutoscaler").spec;
const { containers, terminationGracePeriodSeconds = 30 } = deployment.template.spec;
const [container] = containers;
const portOf = (port) => container.ports.find(({ name }) => name === port)?.containerPort ?? port;

function environmentOf(machine) {
  const env = {};
  for (const { name, value, valueFrom } of container.env) {
    if (valueFrom) env[name] = valueFrom.secretKeyRef ? SECRET : `worker-${machine.number % MACHINES}.example.internal`;
    else env[name] = value.replace(/\$\((\w+)\)/g, (_, other) => env[other]);
  }
  return env;
}

function startService(network) {
  const file = join(network.folder, "haproxy.cfg");
  const port = portOf(service.ports[0].targetPort);
  const lines = [
    ...["global", "maxconn 4000", `stats socket 127.0.0.1:${CONTROL_PORT} level admin`],
    ...["listen game", `bind :${BALANCER_PORT}`, "mode tcp", "balance roundrobin", "retries 0"],
    ...["timeout connect 5s", "timeout client 1h", "timeout server 1h"],
    ...Array.from({ length: 253 }, (_, at) => `server machine-${at + 1} 10.77.0.${at + 1}:${port} disabled`),
  ];
  writeFileSync(file, `${lines.join("\n")}\n`);
  startBalancer(network, file);
}

class Pod {
  readySince = Infinity;
  isDeleted = false;
  isGone = false;

  /** @param {{ file: string, crashes: number }} release */
  constructor(network, release) {
    Object.assign(this, { network, release, machine: network.add() });
    this.ended = this.#run();
  }

  get isAvailable() {
    return performance.now() - this.readySince >= 1000 * (deployment.minReadySeconds ?? 0);
  }

  /** Records the readiness, and passes it on to DNS and to the Service. */
  async #setReady(isReady) {
    isReady &&= !this.isDeleted;
    this.readySince = isReady ? Math.min(this.readySince, performance.now()) : Infinity;
    const isListed = !this.isGone && (isReady || headless.spec.publishNotReadyAddresses);
    await sleep(LAG_MS);
    this.network.list(this.machine, isListed);
    connect(CONTROL_PORT, "127.0.0.1")
      .on("error", (error) => fail(`HAProxy: ${error.message}`))
      .end(`set server game/${this.machine.name} state ${isReady ? "ready" : "maint"}\n`)
      .resume();
  }

  /** Yields true after each success of a probe, and false after enough failures, for as long as the container runs. */
  async *#probe(
    child,
    { httpGet, initialDelaySeconds = 0, periodSeconds = 10, timeoutSeconds = 1, failureThreshold = 3 },
  ) {
    await sleep(1000 * initialDelaySeconds);
    for (let failures = 0; ; await sleep(1000 * periodSeconds)) {
      const isUp = await isHealthy(`http://${this.machine.ip}:${portOf(httpGet.port)}${httpGet.path}`, timeoutSeconds);
      if (this.child !== child || this.isDeleted) return;
      failures = isUp ? 0 : failures + 1;
      if (isUp || failures >= failureThreshold) yield isUp;
    }
  }

  async #watch(child) {
    const { value: hasStarted } = await this.#probe(child, container.startupProbe).next();
    if (hasStarted === false) return fail(`${this.machine.name} failed its startup probe`);
    (async () => {
      for await (const isReady of this.#probe(child, container.readinessProbe)) this.#setReady(isReady);
    })();
    for await (const isLive of this.#probe(child, container.livenessProbe)) {
      if (!isLive) return fail(`${this.machine.name} failed its liveness probe`);
    }
  }

  async #run() {
    await this.machine.boot();
    this.#setReady(false);
    for (let backOff = 0; !this.isDeleted; backOff = Math.max(10_000, 2 * backOff)) {
      this.child = launch(this.machine, ["node", this.release.file], environmentOf(this.machine));
      this.#watch(this.child);
      const end = await this.child.ended;
      this.child = undefined;
      this.#setReady(false);
      if (end === 0 && this.isDeleted) return;
      this.release.crashes++;
      if (this.release.file === GAME) fail(`${this.machine.name} ended with ${end}`);
      const restartAt = performance.now() + backOff;
      await until(() => this.isDeleted || performance.now() >= restartAt);
    }
  }

  async delete() {
    this.isDeleted = true;
    this.#setReady(false);
    const delay = container.lifecycle?.preStop.sleep.seconds ?? 0;
    await sleep(1000 * delay);
    if (this.child) terminate(this.child, terminationGracePeriodSeconds - delay);
    await this.ended;
    await this.machine.unplug();
    this.isGone = true;
    this.#setReady(false);
  }
}

class Deployment {
  pods = [];
  replicas = minReplicas;
  release = { file: GAME, crashes: 0 };

  constructor(network) {
    this.network = network;
  }

  /** Takes one step towards the wanted pods, and returns whether they are there. Like Kubernetes, it does not wait for pods that stop. */
  #reconcile() {
    const { replicas, release } = this;
    const { maxSurge, maxUnavailable } = deployment.strategy.rollingUpdate;
    const share = (value) => (typeof value === "string" ? (parseInt(value) * replicas) / 100 : value);
    const living = this.pods.filter((pod) => !pod.isDeleted);
    const current = living.filter((pod) => pod.release === release);
    const room = replicas + Math.ceil(share(maxSurge)) - living.length;
    for (let count = Math.min(room, replicas - current.length); count > 0; count--) {
      this.pods.push(new Pod(this.network, release));
    }
    // The oldest pods go. That is the hardest choice, because they have the votes and the rooms.
    for (const pod of current.slice(0, -replicas)) pod.delete();
    let spare = living.filter((pod) => pod.isAvailable).length - replicas + Math.floor(share(maxUnavailable));
    for (const pod of living) if (pod.release !== release && (!pod.isAvailable || spare-- > 0)) pod.delete();
    this.pods = this.pods.filter((pod) => !pod.isGone);
    return this.pods.length === replicas && this.pods.every((pod) => pod.release === release && pod.isAvailable);
  }

  async apply(change) {
    Object.assign(this, change);
    await until(() => this.#reconcile());
  }

  /** Rolls a bad release out until it has crashed so often, and then rolls back. */
  async rollBack(file, crashes) {
    const [good, bad] = [this.release, { file, crashes: 0 }];
    this.release = bad;
    await until(() => (this.#reconcile(), bad.crashes >= crashes));
    await this.apply({ release: good });
    return `${bad.crashes} crashes`;
  }
}

/** Starts the fleet, and returns the steps. */
export async function kubernetes(network, { players, peak }) {
  await network.serveDns(headless.metadata.name);
  startService(network);
  const game = new Deployment(network);
  await game.apply({});
  await until(() => isHealthy(`${ADDRESS}/__ready`));
  return {
    async "a rolling update"() {
      await game.apply({ release: { file: GAME, crashes: 0 } });
      assert.ok(players.figures.reconnections >= players.matches.flat().length, "every player must have moved");
    },
    "a release that crashes at its start is rolled back": () => game.rollBack("crash-early.mjs", 3),
    "a release that crashes with players is rolled back"() {
      // The Service sends joins to a crashed pod until it notices, and a stock client does not try a join again.
      players.hasVisitors = false;
      return game.rollBack("crash-late.mjs", 2);
    },
    [`scaling up to ${peak} pods`]: () => game.apply({ replicas: peak }),
    "scaling down to 2 pods": () => game.apply({ replicas: 2 }),
  };
}
