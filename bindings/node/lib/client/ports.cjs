// `node.ports`: a handler that serves the status page from the game's own HTTP server, and connection options for Redis
// clients in this process.
//
// Invariant: the handler is read-only, and pages from other origins cannot read its responses.
"use strict";

const { checkCount } = require("./arguments.cjs");
const { QuorateError } = require("../error.cjs");

/**
 * @typedef {{ host: string, port: number, password: string }} Login
 *
 * @typedef {object} Addon
 * @property {(call: number) => void} addresses
 * @property {(call: number, path: string) => void} httpGet
 * @property {(call: number) => string} openPrivateRedis
 *
 * @typedef {object} Shared The part of a node in `shared.cjs` that is used here.
 * @property {Addon} native
 * @property {boolean} isGone
 * @property {Login} [privateRedis]
 * @property {() => number} next
 * @property {() => void} use
 * @property {(begin: (call: number) => void) => Promise<any>} askWithinLimit
 *
 * @typedef {import("node:http").IncomingMessage & { originalUrl?: string }} Request
 * @typedef {import("node:http").ServerResponse} Response
 */

/**
 * @param {Response} response
 * @param {number} status
 * @param {string} text
 * @param {Record<string, string>} [headers]
 */
function answer(response, status, text, headers) {
  response.writeHead(status, { "content-type": "text/plain; charset=utf-8", ...headers }).end(`${text}\n`);
}

/**
 * Returns what follows the mount path in a URL, or undefined if the URL is elsewhere.
 *
 * @param {string} mount without a slash at its end
 * @param {string} url
 */
function below(mount, url) {
  const rest = url.slice(mount.length);
  if (!url.startsWith(mount) || !/^($|[/?])/.test(rest)) return undefined;
  return rest.startsWith("/") ? rest : `/${rest}`;
}

/**
 * Returns a redirect location if the status page was requested without a trailing slash. The page's relative URLs
 * resolve correctly only with that slash.
 *
 * @param {Request} request
 * @param {string} path
 */
function withSlash(request, path) {
  const [asked] = (request.originalUrl ?? request.url ?? "/").split("?");
  if (path.split("?")[0] !== "/" || asked.endsWith("/")) return undefined;
  // Relative, because a proxy may have taken a part of the path off.
  return `./${asked.slice(asked.lastIndexOf("/") + 1)}${path}`;
}

class Ports {
  /** @type {Shared} */
  #shared;
  #namespace;

  /** @param {Shared} shared @param {{ db: number, keyPrefix: string }} namespace that of the owner of these ports */
  constructor(shared, namespace) {
    this.#shared = shared;
    this.#namespace = namespace;
  }

  /** @type {import("./ports").Ports["addresses"]} */
  async addresses() {
    checkCount("addresses", arguments, 0);
    const shared = this.#shared;
    return JSON.parse(await shared.askWithinLimit((call) => shared.native.addresses(call)));
  }

  /** @type {import("./ports").Ports["metrics"]} */
  async metrics() {
    checkCount("metrics", arguments, 0);
    const shared = this.#shared;
    const [, body] = await shared.askWithinLimit((call) => shared.native.httpGet(call, "/metrics"));
    return body.toString();
  }

  /** @type {import("./ports").Ports["handler"]} */
  handler(options = {}) {
    if (typeof options !== "object" || options === null || Object.keys(options).some((name) => name !== "path")) {
      throw new TypeError('handler() takes { path: "/where" } or nothing, and returns the function to mount');
    }
    const { path: given = "/" } = options;
    if (typeof given !== "string" || !given.startsWith("/"))
      throw new TypeError('the path of a handler is a string that begins with "/"');
    const mount = given.replace(/\/+$/, "");
    return (request, response, next) => {
      const pass = () => (next ? next() : answer(response, 404, "not found"));
      const path = below(mount, request.url ?? "/");
      if (path === undefined || (request.method !== "GET" && request.method !== "HEAD")) return pass();
      const location = withSlash(request, path);
      if (location) return answer(response, 302, "the page is one level below", { location });
      this.#get(path, response, pass).catch((error) => {
        if (!response.headersSent) answer(response, 503, error.message);
      });
    };
  }

  /**
   * @param {string} path
   * @param {Response} response
   * @param {() => void} pass
   */
  async #get(path, response, pass) {
    const shared = this.#shared;
    const [head, body] = await shared.askWithinLimit((call) => shared.native.httpGet(call, path));
    const { status, headers } = JSON.parse(head);
    if (status === 404) return pass();
    // Game servers often allow CORS requests with cookies from every origin. Remove that header, or any site that a
    // logged-in user visits could read the status page.
    response.removeHeader("access-control-allow-origin");
    response.writeHead(status, Object.fromEntries(headers)).end(body);
  }

  /** @type {import("./ports").Ports["ioredis"]} */
  ioredis() {
    checkCount("ioredis", arguments, 0);
    const shared = this.#shared;
    if (shared.isGone) throw new QuorateError("STOPPED", "this node has left its cluster");
    shared.use();
    // The addon answers this call only when the port closes. Bypass `shared.ask`, which would keep the event loop alive
    // until then.
    const login =
      shared.privateRedis ?? /** @type {Login} */ (JSON.parse(shared.native.openPrivateRedis(shared.next())));
    shared.privateRedis = login;
    const { db, keyPrefix } = this.#namespace;
    return { ...login, ...(db > 0 && { db }), ...(keyPrefix !== "" && { keyPrefix }) };
  }

  /** @type {import("./ports").Ports["nodeRedis"]} */
  nodeRedis() {
    checkCount("nodeRedis", arguments, 0);
    const { host, port, password, db } = this.ioredis();
    return { socket: { host, port }, password, ...(db !== undefined && { database: db }) };
  }
}

exports.Ports = Ports;
