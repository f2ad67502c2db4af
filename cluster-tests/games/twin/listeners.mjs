// The TCP listeners of one run, which close together with all their connections.
import { once } from "node:events";
import { createServer } from "node:net";

export class Listeners {
  #servers = [];
  #connections = new Set();

  /** Listens at a free port of the loopback address, and resolves to that port. */
  async open(onConnection) {
    const server = createServer({ noDelay: true }, (connection) => {
      this.#connections.add(connection);
      // A reset is followed by `close`, which is all that the users of a connection need to know.
      connection.on("error", () => {}).on("close", () => this.#connections.delete(connection));
      onConnection(connection);
    });
    this.#servers.push(server);
    await once(server.listen(0, "127.0.0.1"), "listening");
    return server.address().port;
  }

  close() {
    for (const server of this.#servers) server.close();
    for (const connection of this.#connections) connection.destroy();
  }
}
