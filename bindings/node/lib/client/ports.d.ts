// The types of `node.ports` and `presence.ports`.

import type { IncomingMessage, ServerResponse } from "node:http";

/** `true` for the address in `config` or the default, a port on 127.0.0.1, or `"IP:PORT"`. `false` keeps the port closed. */
export type PortOption = boolean | number | string;

/** A request listener for `node:http`, and a middleware for Express and Connect. */
export type RequestHandler = (request: IncomingMessage, response: ServerResponse, next?: (error?: unknown) => void) => void;

/** The ways in which browsers and Redis clients reach a node. */
export interface Ports {
  /**
   * Gives `ip:port` of the ports that the options `http` and `redis` have opened, or null. Another process of this machine may be the one
   * that serves them.
   */
  addresses(): Promise<{ http: string | null; redis: string | null }>;
  /**
   * Returns a handler for the status page, `/healthz`, `/readyz`, `/status` and `/metrics`. It asks for no password:
   * mount it behind your login. Set `path` to the mount path if your server leaves it in `request.url`. Express strips
   * it, and so needs no `path`. Other requests go to `next`, or get 404.
   */
  handler(options?: { path?: string }): RequestHandler;
  /**
   * Returns the connection options for ioredis and BullMQ to reach this process' node. This works without the node's
   * `redis` option. The options of a presence include its `db` and `keyPrefix`, if it has any.
   */
  ioredis(): { host: string; port: number; password: string; db?: number; keyPrefix?: string };
  /** Like `ioredis`, but returns the options for `createClient` of node-redis. They include no key prefix. */
  nodeRedis(): { socket: { host: string; port: number }; password: string; database?: number };
}
