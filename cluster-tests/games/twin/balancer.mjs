// A round-robin TCP balancer in front of one game. It skips a process that refuses the connection or is unhealthy.
//
// Each client gets its own port and its own turn. So a client meets the same processes on both sides, however the
// connections of other clients fall between its own.
import { once } from "node:events";
import { connect } from "node:net";

/** The health check of deploy/haproxy.cfg gives up after three tries, 2 s apart. */
const UNHEALTHY_AFTER_MS = 6000;

const isHealthy = (machine) => !machine.silentSince || performance.now() - machine.silentSince < UNHEALTHY_AFTER_MS;

export class Balancer {
  #site;
  #game;

  constructor(site, game) {
    this.#site = site;
    this.#game = game;
  }

  /** Resolves to the URL for one client, whose first connection goes to `first`. A sticky client keeps its process. */
  async urlFor(first, { isSticky = false } = {}) {
    let turn = this.#site.machines.indexOf(first);
    const port = await this.#site.listeners.open(async (client) => {
      for (const machine of this.#candidates(turn)) {
        turn = this.#site.machines.indexOf(machine) + (isSticky ? 0 : 1);
        if (await this.#pass(client, machine)) return;
      }
      client.destroy();
    });
    return `http://127.0.0.1:${port}`;
  }

  /** If no process is healthy, all are tried, as the balancers of the large clouds do. */
  #candidates(turn) {
    const { machines } = this.#site;
    const inTurn = [...machines.slice(turn), ...machines.slice(0, turn)];
    const listening = inTurn.filter((machine) => machine.ports[this.#game]);
    return listening.some(isHealthy) ? listening.filter(isHealthy) : listening;
  }

  /** Resolves to whether the machine has taken the connection. */
  async #pass(client, machine) {
    const port = machine.ports[this.#game];
    if (!port) return false;
    const server = connect({ port, host: "127.0.0.1", noDelay: true });
    try {
      await once(server, "connect");
    } catch {
      return false;
    }
    server.on("error", () => client.destroy());
    client.on("close", () => server.destroy());
    if (client.destroyed) server.destroy();
    else client.pipe(server).pipe(client);
    return true;
  }
}
