// The imitation of every platform: the containers of one game, and the order in which a deploy replaces them.
// All that differs between platforms is data, a `Platform`.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Container, Host } from "./container.mjs";

/**
 * @typedef {object} Platform
 * @property {Record<string, string>} settings the variables that the user sets
 * @property {(ids: { release: number, deploy: number, number: number, slot: number }) => object} [variables] its own
 * @property {string} [command]
 * @property {number} port
 * @property {number} [processes] how many containers each machine has, by default one
 * @property {boolean} [isOneMachine] whether all containers share a machine, on which each listens at a Unix socket
 * @property {boolean} [sharesKernel]
 *
 * @property {import("./container.mjs").Probe} [readiness] by default, an open port is healthy
 * @property {import("./container.mjs").Probe} [startup] a failure is a fault
 * @property {import("./container.mjs").Probe} [liveness] a failure is a fault
 * @property {number} [minReadySeconds] for how long a container must be healthy to count in a rolling update
 * @property {number} [proxyLagSeconds] how late the proxy learns of a change
 *
 * @property {(4 | 6)[]} [families] the IP versions of the private network
 * @property {string} [name] the DNS name of the containers
 * @property {string[]} [aliases] their other names
 * @property {number} [dnsLagSeconds] how late DNS learns of a change, by default 1 s
 * @property {number} [staleSeconds] for how long DNS still lists a container that has ended, by default the same
 * @property {boolean} [listsOnlyHealthy] whether DNS waits for the health check
 * @property {boolean} [listsUntilRemoved] whether DNS keeps a container whose process has ended
 *
 * @property {"overlap" | "stop-first" | "together"} [order] when a new container starts, relative to the old one's signal
 * @property {boolean} [isRolling] whether it replaces one container at a time
 * @property {boolean} [stopsInTurn] whether it stops one old container at a time
 * @property {boolean} [ignoresFailure] whether it stops the old release although the new one has ended
 * @property {boolean} [updatesInPlace] whether a new release gets the old one's machine
 * @property {number} [overlapSeconds] the time between the proxy's switch and the signal
 * @property {{ maxSurge: number | string, maxUnavailable: number | string }} [rollingUpdate] in place of an `order`
 *
 * @property {NodeJS.Signals} [signal] SIGTERM by default
 * @property {number} graceSeconds
 * @property {number} [preStopSeconds] the part of the grace period before the signal
 * @property {boolean} [mustExitCleanly] whether any other end after the signal is a fault
 * @property {"container" | "machine"} [restarts] what it restarts after a kill. Otherwise it starts a new container.
 * @property {number} [backOffSeconds] with it, a container that ends by itself starts again, each time later
 */

/** @typedef {{ number?: number, flaw?: string, crashes?: number }} Release a release with a `flaw` may crash */

const RESTART_DELAY_MS = 1000;

export class Service {
  deploys = 0;
  /** @type {Container[]} */
  #containers = [];

  /**
   * @param {Platform} platform
   * @param {import("../../rig/machines.mjs").Network} network
   * @param {(container: Container, options: object) => import("../../rig/launch.mjs").Program} launch starts the game
   */
  constructor(platform, network, launch) {
    Object.assign(this, { platform, network, launch });
  }

  /** The containers that get new connections while they are healthy. */
  get active() {
    return this.#containers.filter((container) => !container.isRemoved);
  }

  get targets() {
    return this.active.filter((container) => container.isProxied).map((container) => container.target);
  }

  /** Returns the containers of a new machine. @param {Release} release */
  #create(release) {
    const host = new Host(this.platform, this.network.add());
    return Array.from({ length: this.platform.processes ?? 1 }, (_, slot) => new Container(this, release, host, slot));
  }

  /** @param {Container} old @param {Release} release */
  #createSuccessor({ host, slot }, release) {
    const { isOneMachine, updatesInPlace } = this.platform;
    if (!isOneMachine && !updatesInPlace) return this.#create(release)[0];
    return new Container(this, release, host, isOneMachine ? 1 - slot : slot);
  }

  /** Starts more machines, and returns their containers once all are healthy. @param {Release} release */
  async add(release, count) {
    const added = Array.from({ length: count }, () => this.#create(release)).flat();
    this.#containers.push(...added);
    assert.ok((await Promise.all(added.map((one) => one.boot()))).every(Boolean), "a process has ended at its start");
    return added;
  }

  /** Replaces these containers, and returns whether their successors are healthy. @param {Container[]} old @param {Release} release */
  async #replace(old, release) {
    const { order, overlapSeconds = 0, ignoresFailure, stopsInTurn } = this.platform;
    const remove = async (containers) => {
      if (stopsInTurn) for (const one of containers) await one.remove();
      else await Promise.all(containers.map((one) => one.remove()));
    };
    const next = old.map((one) => this.#createSuccessor(one, release));
    const switchOver = () => (this.#containers = [...this.active.filter((one) => !old.includes(one)), ...next]);
    const boot = async () => (await Promise.all(next.map((one) => one.boot()))).every(Boolean);
    if (order !== "overlap") {
      switchOver();
      const removed = remove(old);
      if (order === "stop-first") await removed;
      return (await Promise.all([boot(), removed]))[0];
    }
    const isUp = await boot();
    if (isUp || ignoresFailure) {
      switchOver();
      await sleep(1000 * overlapSeconds);
    }
    await remove(isUp || ignoresFailure ? old : next);
    return isUp;
  }

  /** Replaces the containers of other releases in the platform's `order`, and stops at the first failure. @param {Release} release */
  async deploy(release) {
    this.deploys++;
    const old = this.active.filter((one) => one.release !== release);
    const batches = this.platform.isRolling ? old.map((one) => [one]) : [old];
    for (const batch of batches) if (!(await this.#replace(batch, release))) return false;
    return true;
  }

  /**
   * Takes one step of a `rollingUpdate`, and returns whether it is complete. Like Kubernetes, it does not wait for
   * containers that stop.
   *
   * @param {Release} release
   * @param {number} replicas
   */
  reconcile(release, replicas) {
    const { maxSurge, maxUnavailable } = this.platform.rollingUpdate;
    const share = (value) => (typeof value === "string" ? (parseInt(value) * replicas) / 100 : value);
    const living = this.active.filter((one) => !one.isStopping);
    const current = living.filter((one) => one.release === release);
    const room = replicas + Math.ceil(share(maxSurge)) - living.length;
    for (let count = Math.min(room, replicas - current.length); count > 0; count--) {
      this.#containers.push(...this.#create(release));
      this.#containers.at(-1).boot();
    }
    // The oldest go. That is the hardest choice, because they have the votes and the rooms.
    for (const one of current.slice(0, -replicas)) one.remove();
    let spare = living.filter((one) => one.isAvailable).length - replicas + Math.floor(share(maxUnavailable));
    for (const one of living) if (one.release !== release && (!one.isAvailable || spare-- > 0)) one.remove();
    return this.active.length === replicas && this.active.every((one) => one.release === release && one.isAvailable);
  }

  /** Kills the game on this machine, and waits until the platform has brought it back. @param {string} name */
  async crash(name) {
    const { restarts } = this.platform;
    const at = this.#containers.findIndex(({ machine, isRemoved }) => machine.name === name && !isRemoved);
    const crashed = this.#containers[at];
    await crashed.kill();
    if (restarts !== "container") await crashed.remove();
    await sleep(RESTART_DELAY_MS);
    if (!restarts) this.#containers[at] = Object.assign(this.#create(crashed.release)[0], { deploy: crashed.deploy });
    assert.ok(await (restarts === "container" ? crashed.run() : this.#containers[at].boot()), "it has ended again");
  }
}
