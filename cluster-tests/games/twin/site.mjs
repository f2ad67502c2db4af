// The servers of one run: a `Fleet` of game processes, on Redis or on quorate, and a connection to each process.
//
// `machines` is ordered by role, which is the same on both sides: the victim, the other processes, and then the spare
// machine of a row with a start. Each has a number in the fleet, which can differ between the sides.
import { createInterface } from "node:readline";
import { Fleet } from "quorate-checkout/testing";
import { Balancer } from "../../rig/balancer.mjs";
import { Listeners } from "./listeners.mjs";
import { Redis } from "./redis.mjs";
import { expect } from "../../rig/steps.mjs";

/** The health check of deploy/haproxy.cfg gives up after three tries, 2 s apart. */
const UNHEALTHY_AFTER_MS = 6000;

class Machine {
  /** The port of each game that listens. */
  ports = {};
  /** When the process was blocked or stopped, while it is. The balancer's health check follows this. */
  silentSince;
  /** Whether its process hangs for good. */
  isHung = false;
  /** The process and the connection to it, while it lives. */
  pid;
  connection;
  /** The match that the process has opened for each game. */
  roomIds = {};
  /** The counts of presence messages that the process has last reported. */
  news;
  redisUrl;
  /** How many of its processes have ended, and how many of these ends the test has caused. */
  ends = 0;
  plannedEnds = 0;

  constructor(number) {
    this.number = number;
  }

  get isHealthy() {
    return !this.silentSince || performance.now() - this.silentSince < UNHEALTHY_AFTER_MS;
  }

  order(order, details) {
    this.connection.write(`${JSON.stringify({ order, ...details })}\n`);
  }
}

export class Site {
  listeners = new Listeners();
  machines = [];
  fleet;
  redis;
  #balancers = {};
  #trial;
  #isSetUp = false;
  #passesSockets;

  constructor(trial, side, passesSockets) {
    this.#passesSockets = passesSockets && side !== "redis";
    this.#trial = trial;
    if (side === "redis") this.redis = new Redis();
    const count = trial.size + (trial.hasStart ? 1 : 0);
    this.machines = Array.from({ length: count }, (_, number) => new Machine(number));
  }

  /** The machines that serve before the event. */
  get serving() {
    return this.machines.slice(0, this.#trial.size);
  }

  get spare() {
    return this.machines[this.#trial.size];
  }

  isListening(machine) {
    return this.#trial.games.every((game) => machine.ports[game]);
  }

  /**
   * Resolves to the URL of a game for one client, whose first connection goes to the machine `first`. The client has its
   * own turn at the balancer, so it meets the same processes on both sides.
   */
  urlFor(game, first, isSticky = false) {
    this.#balancers[game] ??= new Balancer(() => {
      // If no process is healthy, all are tried, as the balancers of the large clouds do.
      const hasHealthy = this.machines.some(({ ports, isHealthy }) => ports[game] && isHealthy);
      return this.machines.map(({ ports, isHealthy }) => ({ port: ports[game], isDown: hasHealthy && !isHealthy }));
    });
    return this.#balancers[game].listen({ first: this.machines.indexOf(first), isSticky });
  }

  async start() {
    for (const machine of this.machines) machine.redisUrl = await this.redis?.urlFor(machine.number, this.listeners);
    const controlPort = await this.listeners.open((connection) => this.#greet(connection));
    const addon = `NAPI_RS_NATIVE_LIBRARY_PATH=${process.env.TWIN_GAME_ADDON}`;
    this.fleet = await Fleet.start(["env", addon, process.execPath, ...(this.#trial.flags ?? []), "server.mjs"], {
      machines: this.machines.length,
      cwd: import.meta.dirname,
      env: { TWIN_CONTROL_PORT: String(controlPort), ...(this.#passesSockets && { TWIN_PASS_SOCKETS: "1" }) },
      waitForNodes: !this.redis,
      waitForPort: false,
    });
    await expect("all games listen", () => this.serving.every((machine) => this.isListening(machine)));
    if (this.spare) {
      await expect("the spare machine has a process", () => this.spare.pid);
      this.spare.plannedEnds++;
      await this.fleet.stop(this.spare.number);
    }
    const leader = (await this.fleet.settle()) ?? 0;
    const victim = this.#trial.isVictimFollower ? (leader + 1) % this.#trial.size : leader;
    this.machines.unshift(...this.machines.splice(victim, 1));
    this.#isSetUp = true;
  }

  #greet(connection) {
    let machine;
    const lines = createInterface({ input: connection }).on("error", () => {});
    lines.on("line", (line) => {
      const message = JSON.parse(line);
      if (message.pid) {
        machine = this.machines.find(({ number }) => number === message.machine);
        Object.assign(machine, { pid: message.pid, connection });
        const order = machine === this.spare && !this.#isSetUp ? "standIn" : "serve";
        machine.order(order, { games: this.#trial.games, redisUrl: machine.redisUrl });
      }
      if (message.port) machine.ports[message.game] = message.port;
      if (message.roomId) machine.roomIds[message.game] = message.roomId;
      if (message.news) machine.news = message.news;
    });
    connection.on("close", () => {
      if (!machine) return;
      machine.ends++;
      if (machine.connection === connection) Object.assign(machine, { pid: undefined, ports: {} });
    });
  }

  async close() {
    try {
      // Some processes have ended by themselves, which `Fleet.close` would take for a failure.
      for (const { number } of this.machines) await this.fleet?.kill(number);
      await this.fleet?.close();
    } finally {
      this.listeners.close();
      for (const balancer of Object.values(this.#balancers)) balancer.close();
      await this.redis?.close();
    }
  }
}
