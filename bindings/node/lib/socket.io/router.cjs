// Forwards each client request to the process that owns its Engine.IO session, so that the load balancer need not be
// sticky.
//
// Each WebSocket gets its own byte stream between the nodes; on one machine, its socket is passed instead. Long polling
// uses HTTP over pooled streams, which saves the round trip of opening one. If the owner is unreachable, the local engine
// rejects the unknown session, and the client reconnects.
//
// Invariants: a session id contains the ids of its node and server, so routing needs no lookup. A request is forwarded
// at most once.
"use strict";

const http = require("node:http");
const { checkEngine } = require("../internals/socket.io/check.cjs");
const { beforeBind } = require("../internals/socket.io/server.cjs");
const { QuorateError } = require("../error.cjs");
const {
  HEAD_MAX,
  describeRequest,
  disguise,
  forwardUpgrade,
  markAsTaken,
  receiveUpgrade,
  replaceSocket,
  restoreRequest,
  unmark,
} = require("../forwarding/requests.cjs");
const { machineIdOf, takeSocket } = require("../forwarding/socket-passing.cjs");
const { connect, keep, listen } = require("../client/stream.cjs");

/**
 * The header that carries the client's original request line, headers and address. It is read only from requests that
 * another node has forwarded, so clients cannot spoof it.
 */
const DESCRIPTION = "quorate-request";
/** The maximum number of idle pooled streams to one server. */
const IDLE_MAX = 128;
/** How often idle streams are closed. */
const SWEEP_INTERVAL_MS = 30_000;
const HOP_HEADERS = new Set(["connection", "keep-alive", "transfer-encoding"]);
const OWNER = /[?&]sid=([0-9a-f]{13}[\w-]{12})_/;
const NODE_ID_LENGTH = 13;

/** @typedef {import("node:stream").Duplex} Duplex */

class Router {
  /**
   * The prefix of this server's session ids: the node id followed by the server id. Empty until `#listen` completes.
   */
  #name = "";
  /** @type {Set<Duplex>} */
  #streams = new Set();
  /** @type {Array<() => void>} */
  #stops = [];
  #isClosed = false;
  #agent = new http.Agent({ keepAlive: true, maxFreeSockets: IDLE_MAX });
  /** @type {NodeJS.Timeout | undefined} */
  #sweeper;
  /** A server that is attached to several HTTP servers has an engine for each. @type {Array<{ engine: any, serve: Function, upgrade: Function }>} */
  #engines = [];
  /** @type {Promise<void> | undefined} */
  #listening;
  /** Resolves to undefined unless this process passes and takes sockets. @type {Promise<string | undefined>} */
  #machineId = Promise.resolve(undefined);
  #passesSockets;

  /** @param {import("./fleet.cjs").Fleet} fleet @param {any} server @param {boolean} passesSockets */
  constructor(fleet, server, passesSockets) {
    this.fleet = fleet;
    this.#passesSockets = passesSockets;
    this.open(fleet);
    Object.assign(this.#agent, {
      createConnection: (
        /** @type {{ host: string }} */ { host },
        /** @type {(error: Error | null, stream?: Duplex) => void} */ done,
      ) => {
        this.#connect(host, "poll").then((stream) => done(null, disguise(this.#keep(stream))), done);
      },
    });
    if (server.engine) this.#takeOver(server.engine);
    beforeBind(server, (engine) => this.#takeOver(engine));
  }

  /** Begins to forward, at first or after a close. @param {import("./fleet.cjs").Fleet} fleet */
  open(fleet) {
    this.fleet = fleet;
    this.#isClosed = false;
    this.#listening = undefined;
    this.#machineId = fleet.started
      .then(() => (this.#passesSockets ? machineIdOf(fleet.handle) : undefined))
      .catch(() => undefined);
    const sweep = () => {
      for (const idle of Object.values(this.#agent.freeSockets).flat()) idle?.destroy();
    };
    this.#sweeper = setInterval(sweep, SWEEP_INTERVAL_MS).unref();
  }

  /** @param {any} engine */
  #takeOver(engine) {
    if (!engine.onWebSocket)
      throw new TypeError("attach needs an HTTP server of Node.js, and does not work with uWebSockets.js");
    checkEngine(engine);
    const serve = engine.handleRequest.bind(engine);
    const upgrade = engine.handleUpgrade.bind(engine);
    this.#engines.push({ engine, serve, upgrade });
    const named = (/** @type {Function} */ generate) => async (/** @type {unknown} */ request) => {
      if (!(await this.fleet.whenStarted())) throw new QuorateError("TRYAGAIN", "the node has not joined its cluster");
      await (this.#listening ??= this.#listen().catch((error) => this.fleet.fail(error)));
      return `${this.#name}_${await generate.call(engine, request)}`;
    };
    // Use an accessor, so that ids get the prefix even if the application sets its own `generateId` later.
    let generateId = named(engine.generateId);
    Object.defineProperty(engine, "generateId", {
      configurable: true,
      get: () => generateId,
      set(own) {
        generateId = named(own);
      },
    });
    engine.handleRequest = (
      /** @type {http.IncomingMessage} */ request,
      /** @type {http.ServerResponse} */ response,
    ) => {
      const owner = this.#ownerOf(request);
      if (owner) this.#forward(owner, request, response, () => serve(request, response));
      else serve(request, response);
    };
    engine.handleUpgrade = (
      /** @type {http.IncomingMessage} */ request,
      /** @type {Duplex} */ socket,
      /** @type {Buffer} */ head,
    ) => {
      const owner = this.#ownerOf(request);
      if (!owner) return upgrade(request, socket, head);
      socket.on("error", () => socket.destroy());
      this.#forwardUpgrade(owner, request, socket, head).then((isTaken) => {
        if (isTaken) return;
        unmark(socket);
        upgrade(request, socket, head);
      });
    };
  }

  /** @param {string} owner @param {http.IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  async #forwardUpgrade(owner, request, socket, head) {
    markAsTaken(socket);
    const stream = await this.#connect(owner, "upgrade").catch(() => undefined);
    if (!stream) return false;
    const sign = this.#signOf(stream);
    // Without a sign, this process could not tell whether to disconnect a passed client when the stream breaks.
    return forwardUpgrade(stream, request, socket, head, { sign, machineId: sign && (await this.#machineId) });
  }

  /** @param {Duplex} stream */
  async #receiveUpgrade(stream) {
    const { request, offer } = (await receiveUpgrade(this.#keep(this.#track(stream)))) ?? {};
    const isOffered = Boolean(offer) && offer === (await this.#machineId);
    const socket = isOffered ? await takeSocket(stream, this.#signOf(stream)) : undefined;
    if (!request || (!socket && stream.destroyed)) return void stream.destroy();
    if (socket) replaceSocket(request, socket);
    this.#engineOf(request).upgrade(request, socket ?? stream, Buffer.alloc(0));
  }

  /**
   * Returns the node id and server id from the request's session id, or undefined if the request should be handled
   * here.
   *
   * @param {http.IncomingMessage} request
   */
  #ownerOf(request) {
    const owner = OWNER.exec(request.url ?? "")?.[1];
    return owner === this.#name || this.#isClosed ? undefined : owner;
  }

  /** @param {http.IncomingMessage} request */
  #engineOf({ url = "" }) {
    const sid = this.#engines.length > 1 && new URLSearchParams(url.slice(url.indexOf("?"))).get("sid");
    return this.#engines.find(({ engine }) => sid && Object.hasOwn(engine.clients, sid)) ?? this.#engines[0];
  }

  /** @param {Duplex} stream */
  #track(stream) {
    this.#streams.add(stream);
    stream.on("error", () => {}).once("close", () => this.#streams.delete(stream));
    return this.#isClosed ? stream.destroy() : stream;
  }

  /** Returns the life sign of the process at the other end. @param {Duplex & { peer?: string }} stream */
  #signOf({ peer }) {
    for (const { sign } of this.fleet.peers.values()) if (sign && sign.node === peer) return sign;
    return undefined;
  }

  /** Lets a stream outlast a stop of either process. @param {Duplex} stream */
  #keep(stream) {
    keep(stream, this.#signOf(stream));
    return stream;
  }

  /** @param {string} owner @param {"poll" | "upgrade"} service */
  async #connect(owner, service) {
    if (!(await this.fleet.whenStarted())) throw new QuorateError("TRYAGAIN", "the node has not joined its cluster");
    const node = owner.slice(0, NODE_ID_LENGTH);
    const uid = owner.slice(NODE_ID_LENGTH);
    const stream = await connect(this.fleet.handle.shared, node, `socket.io:${service}:${uid}`).catch((error) => {
      if (this.fleet.peers.has(uid) && !error.hasNoListener) this.fleet.report("a request was not forwarded", error);
      throw error;
    });
    if (this.#track(stream).destroyed) throw new QuorateError("STOPPED", "the server is closed");
    return stream;
  }

  async #listen() {
    const { handle, uid } = this.fleet;
    // This server has no port. It only parses forwarded requests.
    const parser = http.createServer({ maxHeaderSize: HEAD_MAX }, (request, response) => {
      try {
        restoreRequest(Buffer.from(String(request.headers[DESCRIPTION]), "base64"), request);
      } catch {
        return void response.destroy();
      }
      this.#engineOf(request).serve(request, response);
    });
    parser.keepAliveTimeout = 0;
    this.#stops = await Promise.all([
      listen(handle.shared, `socket.io:poll:${uid}`, (stream) =>
        parser.emit("connection", disguise(this.#keep(this.#track(stream)))),
      ),
      listen(handle.shared, `socket.io:upgrade:${uid}`, (stream) =>
        this.#receiveUpgrade(stream).catch(() => stream.destroy()),
      ),
    ]);
    this.#name = this.fleet.own.node + uid;
    if (this.#isClosed) this.close();
  }

  /** @param {string} owner @param {http.IncomingMessage} request @param {http.ServerResponse} response @param {() => void} refuse */
  #forward(owner, request, response, refuse) {
    const hasBody = request.method === "POST";
    const headers = { [DESCRIPTION]: describeRequest(request).toString("base64") };
    const onward = http.request({
      agent: this.#agent,
      host: owner,
      method: hasBody ? "POST" : "GET",
      headers,
      maxHeaderSize: HEAD_MAX,
    });
    let isOver = false;
    // Abort the forwarded request, so that the owner sees the client hang up. This has no effect once the stream is
    // back in the pool.
    response.once("close", () => {
      isOver = true;
      onward.destroy();
    });
    onward.on("error", () => isOver || response.headersSent || refuse());
    onward.once("close", () => request.unpipe(onward).resume());
    onward.once("response", (answer) => {
      if (isOver || response.headersSent) return void onward.destroy();
      response.writeHead(
        answer.statusCode ?? 502,
        Object.fromEntries(Object.entries(answer.headers).filter(([name]) => !HOP_HEADERS.has(name))),
      );
      answer.on("error", () => response.destroy()).pipe(response);
    });
    if (hasBody) request.pipe(onward);
    else onward.end();
  }

  /** Ends all forwarding from and to this server. The clients concerned reconnect, unless their socket was passed. */
  close() {
    this.#isClosed = true;
    clearInterval(this.#sweeper);
    for (const stop of this.#stops.splice(0)) stop();
    for (const stream of this.#streams) stream.destroy();
  }
}

exports.Router = Router;
