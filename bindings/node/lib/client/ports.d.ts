// The types of `node.ports` and `presence.ports`.

import type { IncomingMessage, ServerResponse } from "node:http";

/**
 * The value of the options `http` and `redis`: a port number on 127.0.0.1, `"IP:PORT"` for another address, or `true`
 * for the address in `config` or else the default. `false` keeps the port closed.
 *
 * ## Sharing a port
 *
 * All processes on a machine can name the same port, and the first one serves it. When that process exits, another
 * takes over within 200 ms, or about a second if it is a light node, and clients must reconnect. A frozen process keeps
 * the port. If an unrelated program holds it, the node warns after 5 s.
 *
 * On a shared port, `/readyz`, `/status` and `/metrics` describe only the process that currently serves it. To monitor
 * every process, give each its own port, or mount `Ports.handler` in its server.
 *
 * ## Passwords and TLS
 *
 * For further settings, put an `[http]` table, or a `[resp]` table for the Redis port, into the option `config`. The
 * table alone opens the port. The options `http` and `redis` replace only its address, so passwords and TLS stay. A
 * bare port number means 127.0.0.1, even if the table has another address.
 */
export type PortOption = boolean | number | string;

/** A request listener for `node:http`, and a middleware for Express and Connect. */
export type RequestHandler = (request: IncomingMessage, response: ServerResponse, next?: (error?: unknown) => void) => void;

/** The ways in which browsers and Redis clients reach a node. */
export interface Ports {
  /**
   * Returns the addresses, as `ip:port`, of the ports that the options `http` and `redis` have opened, or `null` for a
   * closed one. Another process of this machine may be the one that serves them.
   */
  addresses(): Promise<{ http: string | null; redis: string | null }>;
  /**
   * Returns the text of `/metrics`, without the need for a port. Each name begins with `quorate_`, so you can append it
   * to the page of prom-client.
   */
  metrics(): Promise<string>;
  /**
   * Returns a handler for the status page, `/healthz`, `/readyz`, `/status` and `/metrics`. Other requests go to
   * `next`, or get 404. Set `path` to the mount path if your server leaves it in `request.url`. Express strips it, and
   * so needs no `path`.
   *
   * ```js
   * app.use("/admin/cluster", requireAdmin, presence.ports.handler()); // Express
   *
   * const page = node.ports.handler({ path: "/admin/cluster" }); // node:http
   * createServer((request, response) => (isAdmin(request) ? page(request, response) : response.writeHead(401).end()));
   * ```
   *
   * **The handler has no authentication**, and it shows addresses, rooms and keys, so put it behind your own login. It
   * is read-only. It removes the header `Access-Control-Allow-Origin`, so that other sites cannot read it with the
   * cookies of a user who is logged in.
   */
  handler(options?: { path?: string }): RequestHandler;
  /**
   * Returns the options with which ioredis or BullMQ connects to the node of this process. This works without the
   * node's `redis` option: the client connects to a private loopback port with a random password, to which the limits
   * of `[resp]` apply. Commands wait until the node is ready.
   *
   * The options of a presence include its `db` and `keyPrefix`, if it has any. BullMQ refuses a client with a prefix,
   * so pass it `{ ...presence.ports.ioredis(), keyPrefix: undefined }`. Jobs are part of the state, and survive the
   * same faults as other keys. As with Redis, a job can run again if its worker crashes.
   *
   * With Colyseus, close your clients in `server.onShutdown`, which runs after the last `onLeave`. The node of a
   * presence stays after its shutdown while this thread has a connection to the port. After a signal or an uncaught
   * exception, it stays until the process exits, provided that you have called this method before.
   *
   * A `Node` with options of its own closes the port when you tell it to leave, so `await worker.close()` before
   * `node.leave()`.
   */
  ioredis(): { host: string; port: number; password: string; db?: number; keyPrefix?: string };
  /** Like `ioredis`, but returns the options for `createClient` of node-redis. They include no key prefix. */
  nodeRedis(): { socket: { host: string; port: number }; password: string; database?: number };
}
