// A round-robin balancer in front of game processes. It knows nothing of rooms, and leaves open connections alone.
//
// By default it passes TCP connections, and tries the next target if one refuses. With `isHttp` it acts as a host's
// proxy: each request takes its own turn, and is neither held nor retried, which is the hardest case for a client.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { Duplex } from "node:stream";

/**
 * A TCP address or a Unix socket. A target that has neither, or that `isDown`, gets no new connection.
 *
 * @typedef {{ host?: string, port?: number, path?: string, isDown?: boolean }} Target
 */

/**
 * @typedef {object} Options
 * @property {boolean} [isHttp]
 * @property {(path: string) => [Target, string] | undefined} [route] takes a request out of the turns, and gives its new path
 * @property {Map<string, Target>} [flyMachines] imitates the header `fly-replay` of Fly.io, for the machines with these ids
 */

const BAD_GATEWAY = "HTTP/1.1 502 Bad Gateway\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/** Returns a stream for a socket, whose bytes and whose end take `delayMs` in each direction. */
function delayed(socket, delayMs) {
  const later = (action) => setTimeout(action, delayMs);
  const stream = new Duplex({
    read() {},
    write(bytes, _encoding, done) {
      later(() => socket.write(bytes));
      done();
    },
  });
  socket.on("data", (bytes) => later(() => stream.push(bytes))).on("close", () => later(() => stream.destroy()));
  stream.on("error", () => {}).on("close", () => later(() => socket.destroySoon()));
  return Object.assign(stream, { destroySoon: () => stream.destroy() });
}

/** Resolves to the next bytes of a socket as text, or to nothing if it closes. It leaves the socket paused. */
const nextText = (socket) =>
  new Promise((resolve) => {
    socket.once("close", () => resolve(""));
    socket.once("data", (bytes) => (socket.pause(), resolve(bytes.toString("latin1"))));
  });

/** @param {string} request @param {string[]} lines */
const withHeaders = (request, lines) => request.replace("\r\n", ["", ...lines, ""].join("\r\n"));

export class Balancer {
  /** The round trip between the clients and the balancer, for new connections. */
  roundTripMs = 0;
  #targets;
  #options;
  #turn = { next: 0 };
  #servers = [];
  /** The target of each client's connection, once it has one. @type {Map<Duplex, Target | undefined>} */
  #clients = new Map();

  /** @param {() => Target[]} targets @param {Options} [options] */
  constructor(targets, options = {}) {
    this.#targets = targets;
    this.#options = options;
  }

  /**
   * Opens one more port, and resolves to its URL. With `first`, the port has its own turn, which begins at the target
   * with that index and stays there if it `isSticky`. A client then meets the same targets, whatever the others do.
   *
   * @param {{ host?: string, port?: number, first?: number, isSticky?: boolean }} [options]
   */
  async listen({ host = "127.0.0.1", port = 0, first, isSticky } = {}) {
    const turn = first === undefined ? this.#turn : { next: first, isSticky };
    const server = createServer({ noDelay: true }, (socket) => {
      socket.on("error", () => {});
      const client = this.roundTripMs ? delayed(socket, this.roundTripMs / 2) : socket;
      this.#clients.set(client, undefined);
      client.once("close", () => this.#clients.delete(client));
      if (this.#options.isHttp) this.#passRequest(client, turn);
      else this.#passConnection(client, turn);
    });
    this.#servers.push(server);
    await once(server.listen(port, host), "listening");
    return `http://${host}:${server.address().port}`;
  }

  /** Returns whether a connection leads to the target. @param {Target} target */
  leadsTo(target) {
    return [...this.#clients.values()].includes(target);
  }

  /** Breaks the connections that lead to a target. @param {Target} target */
  disconnect(target) {
    for (const [client, own] of this.#clients) if (own === target) client.destroy();
  }

  close() {
    for (const server of this.#servers) server.close();
    for (const client of this.#clients.keys()) client.destroy();
  }

  /** Yields each target that takes connections once, and advances the turn. */
  *#inTurn(turn) {
    const targets = this.#targets();
    const first = turn.next;
    for (let count = 0; count < targets.length; count++) {
      const index = (first + count) % targets.length;
      const target = targets[index];
      if (target.isDown || !(target.port || target.path)) continue;
      turn.next = turn.isSticky ? index : index + 1;
      yield target;
    }
  }

  /** Resolves to a connection to the target that ends with the client's, or to nothing if the target refuses. */
  async #connect(client, target) {
    if (client.destroyed) return undefined;
    this.#clients.set(client, target);
    const { host = "127.0.0.1", port, path } = target;
    const onward = connect({ host, port, path, noDelay: true }).on("error", () => {});
    client.once("close", () => onward.destroy());
    return new Promise((resolve) => onward.once("connect", () => resolve(onward)).once("close", () => resolve()));
  }

  async #passConnection(client, turn) {
    for (const target of this.#inTurn(turn)) {
      const onward = await this.#connect(client, target);
      if (!onward) continue;
      onward.once("close", () => client.destroySoon());
      return void client.pipe(onward).pipe(client);
    }
    client.destroy();
  }

  /** A request's headers come in one piece here. Unless it opens a WebSocket, it becomes its connection's last. */
  async #passRequest(client, turn) {
    let request = await nextText(client);
    const path = request.split(" ")[1] ?? "";
    const [target, newPath] = this.#options.route?.(path) ?? [this.#inTurn(turn).next().value, path];
    request = request.replace(path, () => newPath);
    if (!/^upgrade:/im.test(request))
      request = withHeaders(request.replace(/^connection:.*\r\n/im, ""), ["Connection: close"]);
    const { flyMachines } = this.#options;
    if (flyMachines) request = withHeaders(request, ["Fly-Forwarded-Port: 443"]);

    let { onward, reply } = await this.#send(client, target, request);
    const replayId = () => flyMachines && /^fly-replay: prefer_instance=(\w+)/im.exec(reply)?.[1];
    const id = replayId();
    if (id) {
      client.unpipe(onward);
      const header = flyMachines.has(id)
        ? "Fly-Replay-Src: instance=entrance"
        : `Fly-Preferred-Instance-Unavailable: ${id}`;
      ({ onward, reply } = await this.#send(client, flyMachines.get(id) ?? target, withHeaders(request, [header])));
      assert.ok(!replayId(), "a request is replayed twice");
    }
    client.write(reply || BAD_GATEWAY, "latin1");
    if (!reply || onward.destroyed) return client.destroySoon();
    onward.once("close", () => client.destroySoon()).pipe(client);
  }

  /** Sends a request, and resolves to its connection with the start of the reply, which is empty after a failure. */
  async #send(client, target, request) {
    const onward = target && (await this.#connect(client, target));
    if (!onward) return { reply: "" };
    onward.write(request, "latin1");
    client.pipe(onward);
    return { onward, reply: await nextText(onward) };
  }
}
