// A host's HTTP proxy. It passes each request and WebSocket to the next target, and leaves open ones alone.
// It neither holds nor retries a request, which is the hardest case for a client.
import { once } from "node:events";
import { createServer, request } from "node:http";
import { connect } from "node:net";
import { BALANCER_PORT } from "./processes.mjs";

/** @typedef {{ host: string, port: number } | { path: string }} Target */

/** Returns the Unix socket of a process on Colyseus Cloud. @param {number | string} port */
export const socketOf = (port) => ({ path: `/run/colyseus/${port}.sock` });

/** @param {() => Target[]} targets */
export async function startEdge(targets) {
  let turn = 0;
  /** A path that begins with a port is a process' public address, and leads only to that process. */
  const route = ({ url }) => {
    const [, port, rest] = url.match(/^\/(\d{4})(\/.*)/) ?? [];
    const all = targets();
    return port ? [socketOf(port), rest] : [all[turn++ % all.length], url];
  };
  const server = createServer((incoming, response) => {
    const [target, path] = route(incoming);
    const refuse = () => (response.headersSent ? response.destroy() : response.writeHead(502).end());
    if (!target) return refuse();
    const { method, headers } = incoming;
    const outgoing = request({ method, headers, path, createConnection: () => connect(target) }, (reply) => {
      reply.on("error", refuse).pipe(response.writeHead(reply.statusCode, reply.headers));
    });
    incoming.pipe(outgoing.on("error", refuse));
  });
  server.on("upgrade", (incoming, client) => {
    const [target, path] = route(incoming);
    client.on("error", () => {});
    if (!target) return client.end("HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n");
    const game = connect({ ...target, noDelay: true }).on("error", () => client.destroy());
    const headers = Object.entries(incoming.headers).map(([name, value]) => `${name}: ${value}\r\n`);
    game.write(`GET ${path} HTTP/1.1\r\n${headers.join("")}\r\n`);
    client.on("close", () => game.destroy());
    client.pipe(game).pipe(client);
  });
  await once(server.listen(BALANCER_PORT), "listening");
}
