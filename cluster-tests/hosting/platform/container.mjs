// One process of a game on an imitated platform, which starts, probes, lists and stops it as its `Platform` says.
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Program } from "../../rig/launch.mjs";
import { until } from "../../rig/steps.mjs";
import { fail, isHealthy, on } from "./processes.mjs";

/**
 * A probe requests `path` or runs `command`. Without either, it looks for an open port.
 *
 * @typedef {object} Probe
 * @property {string} [path]
 * @property {number} [port] by default the container's
 * @property {string[]} [command]
 * @property {number} [initialDelaySeconds]
 * @property {number} [periodSeconds]
 * @property {number} [timeoutSeconds]
 * @property {number} [failureThreshold] without it, the probe ends at its first success
 */

/** Returns the Unix socket of a process on Colyseus Cloud. @param {number | string} port */
export const socketOf = (port) => ({ path: `/run/colyseus/${port}.sock` });

/** @param {import("../../rig/balancer.mjs").Target} target @returns {Promise<boolean>} */
const isOpen = (target) =>
  new Promise((resolve) => {
    const socket = connect(target, () => resolve(Boolean(socket.destroy()))).on("error", () => resolve(false));
  });

/** A machine that is on while it has containers, with its entry in DNS. */
export class Host {
  /** @type {Set<Container>} */
  containers = new Set();
  #isUp;
  #drop;

  /** @param {import("./service.mjs").Platform} platform @param {import("../../rig/machines.mjs").Machine} machine */
  constructor(platform, machine) {
    Object.assign(this, { platform, machine });
  }

  async #boot() {
    await this.machine.boot();
    if (this.platform.sharesKernel) await this.machine.run("umount /proc/sys/kernel/random/boot_id");
  }

  /** @param {Container} container */
  enter(container) {
    if (this.containers.size === 0) this.#isUp = this.#boot();
    this.containers.add(container);
    return this.#isUp;
  }

  /** @param {Container} container */
  async leave(container) {
    await this.#isUp;
    if (this.containers.delete(container) && this.containers.size === 0) await this.machine.unplug();
    if (this.containers.size === 0 && this.platform.listsUntilRemoved) this.list(false);
  }

  /** Kills its containers, and lets no packet tell of it. */
  async losePower() {
    await this.machine.unplug();
    const containers = [...this.containers];
    this.containers.clear();
    await Promise.all(containers.map((container) => container.kill()));
  }

  /** @param {boolean} isListed */
  list(isListed) {
    const { name, dnsLagSeconds = 1, staleSeconds = dnsLagSeconds } = this.platform;
    if (!name) return;
    // A machine that is back before DNS has dropped it stays listed.
    clearTimeout(this.#drop);
    const change = () => this.machine.network.list(this.machine, isListed);
    const timer = setTimeout(change, 1000 * (isListed ? dnsLagSeconds : staleSeconds));
    if (!isListed) this.#drop = timer;
  }
}

export class Container {
  /** @type {Program | undefined} */
  program;
  isStopping = false;
  isRemoved = false;
  /** Whether the proxy takes it for healthy. */
  isProxied = false;
  #healthySince = Infinity;
  #backOffSeconds = 0;
  #killed;

  /**
   * @param {import("./service.mjs").Service} service
   * @param {import("./service.mjs").Release} release
   * @param {Host} host
   * @param {number} slot its number among the containers of its host
   */
  constructor({ platform, launch, deploys }, release, host, slot) {
    Object.assign(this, { platform, launch, deploy: deploys, release, host, slot, machine: host.machine });
    this.port = platform.port + slot;
    this.address = `${this.machine.ip}:${this.port}`;
    this.target = platform.isOneMachine ? socketOf(this.port) : { host: this.machine.ip, port: this.port };
  }

  get isAvailable() {
    return performance.now() - this.#healthySince >= 1000 * (this.platform.minReadySeconds ?? 0);
  }

  #setHealthy(isHealthy) {
    const { proxyLagSeconds, listsOnlyHealthy } = this.platform;
    isHealthy &&= !this.isStopping;
    this.#healthySince = isHealthy ? Math.min(this.#healthySince, performance.now()) : Infinity;
    if (proxyLagSeconds) setTimeout(() => (this.isProxied = isHealthy), 1000 * proxyLagSeconds);
    else this.isProxied = isHealthy;
    if (isHealthy && listsOnlyHealthy) this.host.list(true);
  }

  /** @param {Probe} probe */
  async #passes({ path, port = this.port, command, timeoutSeconds }) {
    if (command) return (await new Program(command, on(this.machine)).ended) === 0;
    return path ? isHealthy(`http://${this.machine.ip}:${port}${path}`, timeoutSeconds) : isOpen(this.target);
  }

  /** Yields true after each success, and false after enough failures, while the program runs. @param {Probe} probe */
  async *#probe(program, probe) {
    const { initialDelaySeconds = 0, periodSeconds = probe.path ? 1 : 0.2, failureThreshold } = probe;
    await sleep(1000 * initialDelaySeconds);
    for (let failures = 0; ; await sleep(1000 * periodSeconds)) {
      const isUp = await this.#passes(probe);
      if (!program.isRunning || this.isStopping) return;
      failures = isUp ? 0 : failures + 1;
      if (isUp || failures >= failureThreshold) yield isUp;
      if (isUp && !failureThreshold) return;
    }
  }

  async #watch(program) {
    const { startup, readiness = {}, liveness } = this.platform;
    if (startup && (await this.#probe(program, startup).next()).value === false)
      return fail(`${this.machine.name} failed its startup probe`);
    (async () => {
      for await (const isReady of this.#probe(program, readiness)) this.#setHealthy(isReady);
    })();
    for await (const isLive of liveness ? this.#probe(program, liveness) : []) {
      if (!isLive) return fail(`${this.machine.name} failed its liveness probe`);
    }
  }

  async #onEnd(program, end) {
    const { listsUntilRemoved, mustExitCleanly, backOffSeconds } = this.platform;
    this.#setHealthy(false);
    if (!listsUntilRemoved) this.host.list(false);
    if (this.#killed === program || (this.isStopping && (end === 0 || !mustExitCleanly))) return;
    this.release.crashes = (this.release.crashes ?? 0) + 1;
    if (!this.release.flaw) fail(`${this.machine.name} ended with ${end}`);
    if (!backOffSeconds) return;
    await sleep(1000 * this.#backOffSeconds);
    this.#backOffSeconds = Math.max(backOffSeconds, 2 * this.#backOffSeconds);
    await this.run();
  }

  /** Boots its machine if need be, and then does what `run` does. */
  async boot() {
    this.isStopping = this.isRemoved = false;
    await this.host.enter(this);
    return this.run();
  }

  /** Starts the game, and returns whether it has become healthy before its end. */
  async run() {
    if (this.isStopping) return false;
    const { platform, release, machine, slot, deploy } = this;
    const variables = platform.variables?.({ release: release.number, deploy, number: machine.number, slot });
    const options = on(machine, { PORT: this.port, ...platform.settings, ...variables });
    const program = this.launch(this, options);
    this.program = program;
    program.ended.then((end) => {
      options.log(`${program.name} ended with ${end}\n`);
      return this.#onEnd(program, end);
    });
    if (!platform.listsOnlyHealthy) this.host.list(true);
    this.#watch(program);
    await until(() => !program.isRunning || this.#healthySince < Infinity);
    return program.isRunning;
  }

  kill() {
    this.#killed = this.program;
    return this.program.kill();
  }

  async remove() {
    const { preStopSeconds = 0, graceSeconds, signal } = this.platform;
    this.isStopping = true;
    this.#setHealthy(false);
    await sleep(1000 * preStopSeconds);
    if (this.program?.isRunning)
      await (graceSeconds > 0 ? this.program.terminate(1000 * (graceSeconds - preStopSeconds), signal) : this.kill());
    // Lets the resets of its connections reach the proxy.
    await sleep(100);
    await this.host.leave(this);
    this.isRemoved = true;
  }
}
