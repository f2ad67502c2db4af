// The processes of the concurrent comparison, on quorate or on Redis, and the faults that hit them.
import { setTimeout as sleep } from "node:timers/promises";
import { range } from "../../../../rig/figures.mjs";
import { newFolder, startRedis } from "../../../../rig/launch.mjs";
import { expect } from "../../../../rig/steps.mjs";
import { FAR, NEAR } from "../../../../rig/wire.mjs";
import { startGame } from "../../processes.mjs";

const VOTERS = 3;
/** The ports are below those that the kernel gives to outgoing connections. */
const REDIS_PORT = 25_000;
const portOf = (index) => REDIS_PORT + 10 + index;

export class Fleet {
  processes = [];
  #folder = newFolder();
  #probes = 0;

  /** @param {object} settings from `drawFleet` */
  constructor(settings, isRedis, wire) {
    Object.assign(this, { settings, isRedis, wire });
  }

  async start() {
    this.wire.set(0);
    if (this.isRedis) this.redis = await startRedis(["--bind", NEAR, "--protected-mode", "no"], REDIS_PORT);
    await this.#launch(0);
    await Promise.all(range(VOTERS + this.settings.lightNodes - 1, 1).map((index) => this.#launch(index)));
  }

  async #launch(index) {
    const { lockSeconds, timeoutMs, choosesProcess } = this.settings;
    const port = portOf(index);
    const store = this.isRedis
      ? { redis: `${FAR}:${REDIS_PORT}` }
      : { cluster: { cluster: "concurrent", listen: `${NEAR}:${port}`, advertise: `${FAR}:${port}` } };
    const env = {
      TMPDIR: this.#folder,
      QUORATE_ONE_MACHINE: "true",
      QUORATE_COPY: index < VOTERS ? undefined : "never",
      COLYSEUS_MAX_CONCURRENT_CREATE_ROOM_WAIT_TIME: lockSeconds,
      COLYSEUS_PRESENCE_SHORT_TIMEOUT: timeoutMs,
    };
    const place = { ...store, file: "compare/concurrent/game.mjs", port, choosesProcess };
    this.processes[index] = Object.assign(await startGame(place, { env, isBare: true }), { index });
  }

  askAll(...call) {
    return Promise.all(this.processes.map((one) => one.ask(...call)));
  }

  /** Removes all games, and waits until each process seats players in a room of each other one. */
  async settle() {
    const meet = async () => {
      const name = `probe${this.#probes++}`;
      await this.askAll("define", { name, seats: 100, filter: "filterBy", metadataKeys: 0 });
      const visit = async (host) => {
        const [roomId] = await host.ask("open", name, [{ code: host.index }]);
        const seats = await this.askAll("enter", name, "join", [{ code: host.index }]);
        return seats.flat().every((seat) => seat.roomId === roomId);
      };
      return (await Promise.all(this.processes.map((host) => visit(host).catch(() => false)))).every(Boolean);
    };
    const isWhole = ({ voters, members }) =>
      voters.length === VOTERS && members.filter(({ alive }) => alive).length >= this.processes.length;
    if (!this.isRedis) await expect("a whole fleet", async () => (await this.askAll("status")).every(isWhole));
    await expect("the processes meet", meet);
    await this.askAll("clear");
  }

  /** Notes which process leads, and the gateway of each light node. */
  async noteRoles() {
    const all = this.isRedis ? [] : await this.askAll("status");
    for (const [index, { node, raft }] of all.entries()) {
      const gateway = node.copy ? undefined : this.processes[all.findIndex((it) => it.node.id === node.gateway)];
      Object.assign(this.processes[index], { isLeader: raft.role === "leader", gateway });
    }
  }

  /** Returns the processes that a round's fault hits. A cut spares the leader, as it spares Redis. */
  chooseVictims({ fault, pick }) {
    if (fault !== "cut") return fault ? [pick(this.processes)] : [];
    const followers = this.processes.filter(({ isLeader }) => !isLeader);
    const first = pick(followers);
    return [first, pick(followers.filter((one) => one !== first))];
  }

  /** Causes a round's fault, and resolves when it is over. A cut lasts until `played` has settled. */
  async disturb({ fault, afterMs, lastsMs, roundTripMs }, victims, played) {
    const [victim] = victims;
    await sleep(afterMs);
    if (fault === "block") await victim.ask("block", lastsMs);
    if (fault === "stall") {
      victim.kill("SIGSTOP");
      await sleep(lastsMs);
      victim.kill("SIGCONT");
    }
    if (fault === "kill") await victim.kill();
    if (fault === "cut") {
      const ports = victims.map(({ index }) => portOf(index));
      this.wire.set(roundTripMs, ports);
      await played;
      this.wire.set(roundTripMs);
    }
  }

  /** Replaces the processes that were killed. Any other that has ended is a fault. */
  async restart() {
    for (const one of this.processes.filter(({ isRunning }) => !isRunning)) {
      const how = await one.ended;
      if (how !== "SIGKILL") throw one.failure(how);
      await this.#launch(one.index);
    }
  }

  stop() {
    return Promise.all([...this.processes, this.redis].map((one) => one?.kill()));
  }
}
