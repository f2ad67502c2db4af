// A redis-server for one run. Each machine reaches it through its own relay, which a cut makes hold all bytes.
// That is what TCP does in a cut that ends before its own timeouts.
import { connect } from "node:net";
import { pipeline, Transform } from "node:stream";
import { newFolder, startRedis } from "../../rig/launch.mjs";

export class Redis {
  #path = `${newFolder()}/redis.sock`;
  #server = startRedis(["--unixsocket", this.#path], 0);
  /** For each machine that has been cut off, the end of its cut. */
  #cuts = new Map();

  /** Resolves to the URL at which the machine with this number reaches Redis. */
  async urlFor(number, listeners) {
    await this.#server;
    const link = () =>
      new Transform({
        transform: async (bytes, _encoding, pass) => {
          await this.#cuts.get(number)?.promise;
          pass(null, bytes);
        },
      });
    const relay = (client) => pipeline(client, link(), connect(this.#path), link(), client, () => {});
    return `redis://127.0.0.1:${await listeners.open(relay)}`;
  }

  isolate(number) {
    this.#cuts.set(number, Promise.withResolvers());
  }

  heal() {
    for (const cut of this.#cuts.values()) cut.resolve();
  }

  async close() {
    await (await this.#server).kill();
  }
}
