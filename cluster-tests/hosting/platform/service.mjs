// The containers of one game on an imitated host, which starts, checks, lists and stops them as its `Platform` says.
import assert from "node:assert/strict";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { socketOf } from "./edge.mjs";
import { fail, isHealthy, launch, terminate } from "./processes.mjs";

/** How late DNS learns of a change, unless the platform has `staleSeconds`. */
const DNS_LAG_MS = 1000;
const RESTART_DELAY_MS = 1000;
const PORT_CHECK_SECONDS = 0.2;

/** @typedef {{ number: number, flaw?: "throws" | "killed" }} Release */

/** @param {import("./edge.mjs").Target} target @returns {Promise<boolean>} */
const isOpen = (target) =>
  new Promise((resolve) => {
    const socket = connect(target, () => resolve(Boolean(socket.destroy()))).on("error", () => resolve(false));
  });

class Container {
  isRunning = false;
  isStopping = false;

  /** @param {Service} service @param {Release} release @param {object} machine @param {number} slot */
  constructor(service, release, machine, slot) {
    Object.assign(this, { service, platform: service.platform, release, machine, slot, deploy: service.deploys });
  }

  get target() {
    const { isOneMachine, port } = this.platform;
    return isOneMachine ? socketOf(port + this.slot) : { host: this.machine.ip, port };
  }

  #list(isListed) {
    const { machine, platform } = this;
    if (!platform.name) return;
    const lagMs = !isListed && platform.staleSeconds ? 1000 * platform.staleSeconds : DNS_LAG_MS;
    // A machine that is back before DNS has dropped it stays listed.
    if (isListed) clearTimeout(this.service.drops.get(machine));
    const timer = setTimeout(() => machine.network.list(machine, isListed), lagMs);
    if (!isListed) this.service.drops.set(machine, timer);
  }

  async boot() {
    if (!this.platform.isOneMachine) await this.machine.boot();
    if (this.platform.sharesKernel) await this.machine.run("umount /proc/sys/kernel/random/boot_id");
    return this.run();
  }

  /** Starts the game, and returns whether it has become healthy before its end. */
  async run() {
    const { platform, release, machine, slot, deploy } = this;
    const { command, port, healthPath, healthSeconds = healthPath ? 1 : PORT_CHECK_SECONDS } = platform;
    const variables = platform.variables?.({ release: release.number, deploy, number: machine.number, slot });
    const { game } = this.service;
    const { words, variables: ofGame } = game.command(command, release);
    this.child = launch(machine, words, { ...platform.settings, ...variables, ...ofGame, PORT: port });
    game.watch?.(this);
    this.isRunning = true;
    this.isStopping = this.isHealthy = false;
    this.child.stderr.on("data", (text) => {
      if (!platform.isWarned && text.includes("would lose matches")) fail(`the recipe gets a warning: ${text}`);
    });
    this.child.ended.then((end) => {
      this.isRunning = this.isHealthy = false;
      this.#list(false);
      if (!this.isStopping && !release.flaw) fail(`${machine.name} ended with ${end}`);
    });
    if (!platform.listsOnlyHealthy) this.#list(true);
    const check = () => (healthPath ? isHealthy(`http://${machine.ip}:${port}${healthPath}`) : isOpen(this.target));
    while (this.isRunning && !(await check())) await sleep(1000 * healthSeconds);
    this.isHealthy = this.isRunning;
    if (this.isHealthy && platform.listsOnlyHealthy) this.#list(true);
    return this.isHealthy;
  }

  kill() {
    this.isStopping = true;
    this.child.kill("SIGKILL");
    return this.child.ended;
  }

  async remove() {
    const { graceSeconds, signal, isOneMachine } = this.platform;
    this.isStopping = true;
    this.isHealthy = false;
    if (this.isRunning) await (graceSeconds > 0 ? terminate(this.child, graceSeconds, signal) : this.kill());
    if (isOneMachine) return;
    // Lets the resets of its connections reach the proxy.
    await sleep(100);
    await this.machine.unplug();
  }
}

export class Service {
  /** The containers that get new connections while they are healthy. @type {Container[]} */
  active = [];
  deploys = 0;
  /** The timer that drops each machine from DNS. @type {Map<object, NodeJS.Timeout>} */
  drops = new Map();

  /** @param {import("./platforms.mjs").Platform} platform @param {import("../machines.mjs").Network} network */
  constructor(platform, network, game) {
    Object.assign(this, { platform, network, game });
  }

  get targets() {
    return this.active.filter((container) => container.isHealthy).map((container) => container.target);
  }

  /** @param {Release} release @param {Container} [predecessor] */
  #create(release, predecessor) {
    const { isOneMachine, updatesInPlace } = this.platform;
    const machine = ((isOneMachine || updatesInPlace) && predecessor?.machine) || this.network.add();
    return new Container(this, release, machine, predecessor?.slot === 0 ? 1 : 0);
  }

  /** @param {Release} release @param {number} instances */
  async start(release, instances) {
    this.active = Array.from({ length: instances }, () => this.#create(release));
    if (this.platform.isOneMachine) await this.active[0].machine.boot();
    assert.ok((await Promise.all(this.active.map((one) => one.boot()))).every(Boolean), "the first release has ended");
  }

  /** Replaces these containers, and returns whether their successors are healthy. @param {Container[]} old @param {Release} release */
  async #replace(old, release) {
    const { order, overlapSeconds = 0, ignoresFailure } = this.platform;
    const remove = (containers) => Promise.all(containers.map((one) => one.remove()));
    const next = old.map((one) => this.#create(release, one));
    const switchOver = () => (this.active = [...this.active.filter((one) => !old.includes(one)), ...next]);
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

  /** Replaces the containers of other releases, and stops at the first failure. @param {Release} release */
  async deploy(release) {
    this.deploys++;
    const old = this.active.filter((one) => one.release !== release);
    const batches = this.platform.isRolling ? old.map((one) => [one]) : [old];
    for (const batch of batches) if (!(await this.#replace(batch, release))) return false;
    return true;
  }

  /** Waits until an outage has ended in all containers. Rooms play on during one, but are not saved. */
  async recover() {
    const { isOneMachine, port } = this.platform;
    for (const { machine } of isOneMachine ? [] : this.active)
      while (!(await isHealthy(`http://${machine.ip}:${port}/__ready`))) await sleep(1000 * PORT_CHECK_SECONDS);
  }

  /** Kills the game on this machine, and waits until the host has brought it back. @param {string} name */
  async crash(name) {
    const { restarts } = this.platform;
    const at = this.active.findIndex(({ machine }) => machine.name === name);
    const crashed = this.active[at];
    await crashed.kill();
    if (restarts !== "container") await crashed.remove();
    await sleep(RESTART_DELAY_MS);
    if (!restarts) this.active[at] = Object.assign(this.#create(crashed.release), { deploy: crashed.deploy });
    assert.ok(await (restarts === "container" ? crashed.run() : this.active[at].boot()), "it has ended again");
  }
}
