// A round-robin load balancer with a health check, in place of HAProxy or that of a cloud.
// It knows nothing about rooms: any process accepts any player.
import { once } from "node:events";
import { request as httpRequest } from "node:http";
import { connect } from "node:net";
import { pipeline } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";

const CHECK_EVERY_MS = 250;
const CHECK_TIMEOUT_MS = 2_000;

/** @typedef {import("node:http").IncomingMessage} Request */

export class Balancer {
  /** The ports that pass the health check. @type {Set<number>} */
  healthy = new Set();
  #turn = 0;

  /** Checks a port for as long as the demo runs. @param {number} port @param {() => void} onRefused */
  async watch(port, onRefused) {
    for (; ; await sleep(CHECK_EVERY_MS)) {
      try {
        const signal = AbortSignal.timeout(CHECK_TIMEOUT_MS);
        const response = await fetch(`http://127.0.0.1:${port}/cluster/readyz`, { signal });
        await response.text();
        if (response.ok) this.healthy.add(port);
        else this.healthy.delete(port);
      } catch (/** @type {any} */ error) {
        this.healthy.delete(port);
        if (error.cause?.code === "ECONNREFUSED") onRefused();
      }
    }
  }

  /** Forwards an HTTP request. @param {Request} request @param {import("node:http").ServerResponse} response */
  async request(request, response) {
    const game = await this.#connect();
    if (!game) return void response.writeHead(503).end("no game process is ready");
    const { method, url: path, headers } = request;
    const forwarded = httpRequest({ method, path, headers, createConnection: () => game }, (answer) => {
      pipeline(answer, response.writeHead(answer.statusCode ?? 502, answer.headers), () => game.destroy());
    });
    request.pipe(forwarded).on("error", () => response.destroy());
    response.on("close", () => game.destroy());
  }

  /** Forwards a WebSocket. @param {Request} request @param {import("node:stream").Duplex} player @param {Buffer} head */
  async upgrade(request, player, head) {
    player.on("error", () => player.destroy());
    const game = await this.#connect();
    if (!game || player.destroyed) return [game, player].forEach((socket) => socket?.destroy());
    const headers = Object.entries(request.headers).map(([name, value]) => `${name}: ${value}\r\n`);
    game.write(`GET ${request.url} HTTP/1.1\r\n${headers.join("")}\r\n`);
    game.write(head);
    pipeline(player, game, player, () => player.destroy());
  }

  /** Connects to the next healthy process, and skips those that have ended since their last check. */
  async #connect() {
    while (this.healthy.size > 0) {
      const port = [...this.healthy][this.#turn++ % this.healthy.size];
      const game = connect({ host: "127.0.0.1", port, noDelay: true });
      try {
        await once(game, "connect");
        return game;
      } catch {
        this.healthy.delete(port);
      }
    }
    return undefined;
  }
}
