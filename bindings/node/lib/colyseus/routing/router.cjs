// Routes each player's WebSocket connection to the process that has its room. It intercepts the HTTP server's `upgrade`
// event, and forwards raw bytes or passes the socket, so only the room's process speaks WebSocket.
//
// A client is called young for `YOUNG_MS` after it joins. If disconnected in that time, it does not reconnect
// automatically.
//
// Invariant: a request for a room that is between owners waits, because a client that Colyseus refuses does not retry.
"use strict";

const { forwardUpgrade, markAsTaken, receiveUpgrade, replaceSocket, unmark } = require("../../forwarding/requests.cjs");
const { isStalled, readSign } = require("../../client/life-sign.cjs");
const { machineIdOf, takeSocket } = require("../../forwarding/socket-passing.cjs");
const { replayHere } = require("./fly-replay.cjs");
const { ForwardedPlayers } = require("./forwarded-players.cjs");
const { sendLastMessages } = require("../players/last-messages.cjs");
const { parseReturn } = require("../delivery/frames.cjs");
const { PREFIX } = require("../save/format.cjs");
const { Copies } = require("../state/client-copies.cjs");
const { YOUNG_MS } = require("../players/reconnect-timeout.cjs");
const { AbsentPlayers } = require("../players/absent-players.cjs");
const { backOff, sleep, until, within } = require("../wait.cjs");

const SERVICE = "colyseus";
/** How long a request waits for its room before its socket is closed. A reconnecting client retries after that. */
const HOLD_MAX_MS = 15_000;
/** The first pause of a waiting request. It often waits only for one answer of the cluster. */
const LOOK_MIN_MS = 2;
const LOOK_MS = 20;
const LOOK_MAX_MS = 250;
/** How long to wait before the process exits, so that closed connections can flush their last bytes. */
const FLUSH_MS = 100;
/** How long the owners may take to reroute the players that this process forwards. */
const REROUTE_MS = 2_500;

/** @typedef {import("node:stream").Duplex} Duplex */
/**
 * A parsed request to connect to a room.
 *
 * @typedef {object} ConnectParams
 * @property {string} processId the process that had the room when the player joined
 * @property {string} roomId
 * @property {string} sessionId
 * @property {string | null} token
 * @property {boolean} isYoung whether this request may restart the time in which the client does not reconnect
 * @property {boolean} isUnsure whether only the room's process can determine `isYoung`
 * @property {{ page: number, seen: number }} [reliable] given by a reliable client that reconnects
 */
/** @typedef {import("node:http").IncomingMessage} IncomingMessage */
/** @typedef {{ node: string, isMovable: boolean }} Place */
/** @typedef {{ node: string, from: number, isUnsure: boolean }} Forwarded */

/** Parses the URL of a request for a room. Returns nothing for any other. @param {string} url @returns {ConnectParams | undefined} */
function parseConnectParams(url) {
  const at = url.indexOf("?");
  const [, processId, roomId] = (at < 0 ? null : /\/([\w-]+)\/([\w-]{1,256})$/.exec(url.slice(0, at))) ?? [];
  const query = new URLSearchParams(url.slice(at + 1));
  const sessionId = query.get("sessionId");
  const token = query.get("reconnectionToken");
  if (!roomId || !sessionId) return undefined;
  // Automatic retries do not reset a client's uptime. They send `skipHandshake=true` in the JavaScript SDK, and
  // `skipHandshake=1` in the others. But "1" is ambiguous: the JavaScript SDK also sends it for `client.reconnect()`
  // with a schema class, which does reset the uptime.
  const skipHandshake = token && query.get("skipHandshake");
  const reliable = parseReturn(token && query.get("reliable"));
  return {
    processId,
    roomId,
    sessionId,
    token,
    reliable,
    isYoung: skipHandshake !== "true",
    isUnsure: skipHandshake === "1",
  };
}

/** @param {string | undefined} url one with a query @param {string} name @param {string} value */
function withParameter(url = "", name, value) {
  const at = url.indexOf("?") + 1;
  const query = new URLSearchParams(url.slice(at));
  query.set(name, value);
  return url.slice(0, at) + query;
}

/**
 * Returns the time after which a client that connects now reconnects automatically if disconnected.
 *
 * @param {ConnectParams} params
 */
const matureAt = ({ isYoung }) => (isYoung ? performance.now() + YOUNG_MS : 0);

class Router {
  /**
   * The pending `#find` lookups by room id, which concurrent requests share.
   *
   * @type {Map<string, Promise<Place | null | undefined>>}
   */
  #places = new Map();
  /**
   * The connections to local or remote movable rooms, each with its `matureAt` time.
   *
   * @type {Map<Duplex, ConnectParams & { from: number }>}
   */
  #movable = new Map();
  /** The requests that have not reached their room yet. @type {Map<Duplex, ConnectParams>} */
  #waiting = new Map();
  /** The connections that this process forwards, each with the node of its room. @type {Map<Duplex, Forwarded>} */
  #forwarded = new Map();
  /** This process' idle copies of the sockets that it has passed on. @type {Map<Duplex, Omit<Forwarded, "isUnsure">>} */
  #passed = new Map();
  /** Set if this process passes and takes sockets. @type {string | undefined} */
  machineId;
  /** @type {Function[]} */
  listeners = [];
  /** @type {import("node:http").Server | undefined} */
  http;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    const { internals, node, nodeId, peers, outage, matches } = fleet;
    this.forwardedPlayers = new ForwardedPlayers({ internals, node, nodeId, peers, outage, matches });
  }

  /** @param {import("node:http").Server} http */
  takeOver(http) {
    this.listeners = http.listeners("upgrade");
    this.http = http;
    http.removeAllListeners("upgrade").on("upgrade", (request, socket, head) => {
      const params = parseConnectParams(request.url ?? "");
      if (!params) return this.#upgrade(request, socket, head);
      this.fleet.serverState.noteVisitor();
      markAsTaken(socket);
      socket.on("error", () => socket.destroy());
      this.#accept(params, request, socket, head);
    });
  }

  /** @param {ConnectParams} params @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  #accept(params, request, socket, head) {
    this.#waiting.set(socket, params);
    this.#route(params, request, socket, head)
      .catch(() => socket.destroy())
      .finally(() => this.#waiting.delete(socket));
  }

  /**
   * Starts accepting forwarded connections and reroute requests from other nodes. Resolves to the functions that stop
   * this.
   */
  async listen() {
    if (this.fleet.settings.passesSockets) this.machineId = await machineIdOf(this.fleet.node);
    const receive = (/** @type {Duplex} */ stream) => {
      stream.on("error", () => {});
      this.#receive(stream).then(
        (isTaken) => isTaken || stream.destroy(),
        () => stream.destroy(),
      );
    };
    return Promise.all([this.fleet.node.listen(SERVICE, receive), this.forwardedPlayers.listen()]);
  }

  get movableCount() {
    return this.#movable.size;
  }

  /**
   * Makes the players that this process forwards reconnect through another process. Waits for young clients, which
   * would not reconnect yet.
   */
  async drain() {
    const { lifecycle } = this.fleet;
    const wait = (/** @type {() => boolean} */ isReady) =>
      until(
        () => lifecycle.hasCrashed || isReady(),
        Math.min(HOLD_MAX_MS, lifecycle.deadline - performance.now()),
        LOOK_MS,
      );
    const young = () => [...this.#forwarded.values()].filter(({ from }) => from > performance.now());
    await wait(() => this.#waiting.size === 0 && young().every(({ isUnsure }) => isUnsure));
    const socketsTo = (/** @type {string} */ owner) =>
      [...this.#forwarded].filter(([, { node }]) => node === owner).map(([socket]) => socket);
    const owners = new Set([...this.#forwarded.values()].map(({ node }) => node));
    await Promise.all(
      [...owners].map(async (node) => {
        const hasAsked = await this.forwardedPlayers.ask(node);
        // Wait for clients that may have joined too recently to reconnect. Only the room's process knows whether an
        // `isUnsure` client really has. If not, it reroutes the client now, and the closed socket leaves `young()`.
        await wait(() => young().every((player) => player.node !== node));
        if (hasAsked) await until(() => socketsTo(node).length === 0, REROUTE_MS, LOOK_MS);
        else await Promise.all(socketsTo(node).map((socket) => lifecycle.inTurn(1, () => socket.destroy())));
      }),
    );
    await this.#freeFromStalledOwners();
    await sleep(FLUSH_MS);
  }

  /** Disconnects the passed players whose owner does not run. Once this process has ended, nothing else could. */
  async #freeFromStalledOwners() {
    const { lifecycle, peers } = this.fleet;
    const free = async (/** @type {string} */ owner) => {
      const isRunning = async () => ["running", "waking"].includes(await readSign(peers.signOf(owner)));
      const players = () => [...this.#passed].filter(([, { node }]) => node === owner);
      const lastFrom = players().reduce((latest, [, { from }]) => Math.max(latest, from), 0);
      const waitMs = Math.min(
        Math.max(REROUTE_MS, lastFrom - performance.now()),
        lifecycle.deadline - performance.now(),
      );
      if (await until(async () => players().length === 0 || isRunning(), waitMs, LOOK_MAX_MS)) return;
      for (const [socket] of players()) socket.end();
    };
    await Promise.all([...new Set([...this.#passed.values()].map(({ node }) => node))].map(free));
  }

  /**
   * Disconnects the players of movable rooms, except those whose client is still young. The players of this process'
   * own rooms stay in them meanwhile.
   */
  dropMovable() {
    const { internals, node, outage, matches } = this.fleet;
    for (const [socket, { roomId, sessionId, from }] of this.#movable) {
      if (from > performance.now()) continue;
      this.#movable.delete(socket);
      const match = matches.get(roomId);
      const client = match?.status.isOpen && !match.status.frozen && internals.clientOn(match.room, sessionId, socket);
      if (client) AbsentPlayers.of(match.room, { internals, node, outage }).reroute(client, true);
      else socket.destroy();
    }
  }

  /** @param {Duplex} socket @param {ConnectParams} params */
  #noteMovable(socket, params) {
    if (socket.destroyed) return;
    this.#movable.set(socket, { ...params, from: matureAt(params) });
    socket.once("close", () => this.#movable.delete(socket));
  }

  /** Hands a request to Colyseus. @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  #upgrade(request, socket, head) {
    unmark(socket);
    for (const listener of this.listeners) listener.call(this.http, request, socket, head);
  }

  /** @param {ConnectParams} params @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  async #route(params, request, socket, head) {
    const { fleet } = this;
    let end = performance.now() + HOLD_MAX_MS;
    for (
      let pause = LOOK_MIN_MS;
      !socket.destroyed && performance.now() < end;
      pause = Math.min(Math.max(pause * 1.2, LOOK_MS), LOOK_MAX_MS)
    ) {
      if (await this.#admit(params, request, socket, head)) return;
      // A player that reconnects can try another process.
      if ((params.token && fleet.lifecycle.isLeaving) || fleet.aside.isAside) break;
      if (params.token && fleet.outage.isCutOff) {
        if (!(await fleet.outage.hold(params.sessionId, socket))) break;
        end = performance.now() + HOLD_MAX_MS;
        continue;
      }
      const place = await this.#awaitPlace(params);
      if (place === null && !fleet.matchMaker.getLocalRoomById(params.roomId)) {
        if (await this.#sendLastMessages(params, request, socket, head)) return;
        const state = await this.#stateOfUnlisted(params.processId);
        // The process is cut off from this one, but the player's next attempt may reach it.
        if (state === "running") break;
        if (!isStalled(state)) return this.#upgrade(request, socket, head);
      }
      const outcome = place && (await this.#forward(place.node, request, socket, head, matureAt(params)));
      if (place && outcome === "passed") {
        this.#passed.set(socket, { node: place.node, from: matureAt(params) });
        return void socket.once("close", () => this.#passed.delete(socket));
      }
      if (place && outcome) {
        if (place.isMovable) this.#noteMovable(socket, params);
        if (!socket.destroyed)
          this.#forwarded.set(
            socket.once("close", () => this.#forwarded.delete(socket)),
            { node: place.node, from: matureAt(params), isUnsure: params.isUnsure },
          );
        return;
      }
      await sleep(pause);
    }
    socket.destroy();
  }

  /** @param {ConnectParams} params @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  #sendLastMessages(params, request, socket, head) {
    const { fleet } = this;
    return sendLastMessages(fleet.node, params, (accepted) => {
      unmark(socket);
      fleet.internals.upgrade(fleet.server.transport, [request, socket, head], accepted);
    });
  }

  /** Like `#find`, but a reconnecting player does not wait for it once this process is cut off. @param {ConnectParams} params */
  async #awaitPlace({ roomId, token }) {
    const finding = this.#find(roomId).then((place) => ({ place }));
    for (;;) {
      const found = await within(finding, LOOK_MAX_MS);
      if (found || this.fleet.aside.isAside || (token && this.fleet.outage.isCutOff)) return found?.place;
    }
  }

  /**
   * Returns the state of a process whose rooms are unlisted because it has lost its session, or undefined if it has one.
   *
   * @param {string} processId
   */
  async #stateOfUnlisted(processId) {
    const state = await this.fleet.peers.stateOf(processId);
    return state === "running" && (await this.fleet.processes.row(processId)) ? undefined : state;
  }

  /**
   * Returns the remote node that has a room. Resolves to null if the room does not exist, and to undefined if the
   * caller should retry.
   *
   * @param {string} roomId
   */
  #find(roomId) {
    const { fleet } = this;
    const ask = async () => {
      // For a movable room, the owner of its claim is authoritative. Its listing may be missing or outdated.
      const owner = await fleet.node.owner(PREFIX + roomId);
      if (owner) return owner.node === (await fleet.nodeId()) ? undefined : { node: owner.node, isMovable: true };
      const [{ isSaved }, listing] = await Promise.all([
        fleet.survey.of(PREFIX + roomId),
        fleet.listings.locate(roomId),
      ]);
      if (isSaved || listing?.processId === fleet.matchMaker.processId) return undefined;
      if (!listing) return null;
      const row = await fleet.processes.row(listing.processId);
      return row && { node: row.node, isMovable: false };
    };
    let place = this.#places.get(roomId);
    if (!place)
      this.#places.set(
        roomId,
        (place = ask()
          .catch(() => undefined)
          .finally(() => this.#places.delete(roomId))),
      );
    return place;
  }

  /**
   * Waits while a local room is moving, and then calls `enter` until that returns true. Returns false if the room cannot
   * take the request here.
   *
   * @param {ConnectParams} params
   * @param {Duplex} socket
   * @param {(match: import("../room/match.cjs").Match | undefined) => boolean} enter
   */
  async #awaitRoom({ roomId, sessionId, token }, socket, enter) {
    const { fleet } = this;
    const end = performance.now() + HOLD_MAX_MS;
    for (
      let ms = LOOK_MIN_MS;
      !socket.destroyed && performance.now() < end;
      ms = await sleep(ms, backOff(ms, LOOK_MS))
    ) {
      const match = fleet.matches.get(roomId);
      if (fleet.arrivals.has(roomId) || match?.status.frozen) continue;
      // A refused client does not retry, so confirm ownership before refusing an unknown seat or token. A newer owner
      // may have issued it. A known token proves nothing after a stall, because the newer owner accepts it too.
      const needsProof = match?.status.isOpen && (!match.seats.knows(sessionId, token) || match.ownership.hasJustWoken);
      if (needsProof && !fleet.outage.isCutOff && !(await match.isOwner())) return false;
      if (match ? !match.status.isOpen || fleet.outage.isCutOff : !fleet.matchMaker.getLocalRoomById(roomId))
        return false;
      // A new player waits for a move. Its client would be young, which would delay the move by `YOUNG_MS`.
      if (match?.status.frozen || (match?.status.isAboutToMove && !token)) continue;
      if (enter(match)) return true;
    }
    return false;
  }

  /**
   * Passes a request to a local room. Returns false if the room cannot take it here. If `params.isUnsure`, also corrects
   * `params.isYoung`.
   *
   * @param {ConnectParams} params
   * @param {IncomingMessage} request
   * @param {Duplex} socket
   * @param {Buffer} head
   */
  #admit(params, request, socket, head) {
    const { roomId, sessionId, token } = params;
    return this.#awaitRoom(params, socket, (match) => {
      if (match && (params.reliable || token) && !match.seats.all.has(sessionId)) {
        this.#sendLastMessages(params, request, socket, head)
          .then((isSent) => isSent || this.#upgrade(request, socket, head))
          .catch(() => socket.destroy());
        return true;
      }
      if (params.reliable) this.fleet.machinery?.noteReturn(socket, params.reliable);
      if (match && token) {
        const expected = match.seats.expect(sessionId, token);
        if (expected === undefined) return false;
        // Colyseus 0.17 invalidates the seat before it rejects a wrong token. Replace the session id then, to protect
        // the real player's seat.
        request.url =
          expected === null
            ? withParameter(request.url, "sessionId", "-")
            : withParameter(request.url, "reconnectionToken", expected);
      }
      const isReload = this.forwardedPlayers.takeReload(this.fleet.matchMaker.getLocalRoomById(roomId), sessionId);
      if (params.isUnsure) params.isYoung = isReload;
      else if (!params.isYoung) Copies.noteRetry(socket);
      if (match) this.#noteMovable(socket, params);
      this.#upgrade(request, socket, head);
      return true;
    });
  }

  /**
   * Forwards a connection to another node. Returns false if that node is unreachable or declines it.
   *
   * @param {string} node @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head
   * @param {number} from until when the client would not reconnect
   */
  async #forward(node, request, socket, head, from) {
    const stream = await this.fleet.node.connect(node, SERVICE).catch(() => undefined);
    const sign = this.fleet.peers.signOf(node);
    // Without a sign, this process could not tell whether to disconnect a passed player when the stream breaks.
    const options = { sign, openUntil: from, machineId: sign && this.machineId };
    return stream !== undefined && forwardUpgrade(stream, request, socket, head, options);
  }

  /** Takes a connection that another process forwards. @param {Duplex & { peer?: string }} stream */
  async #receive(stream) {
    const { request, offer } = (await receiveUpgrade(stream)) ?? {};
    const params = parseConnectParams(request?.url ?? "");
    if (!request || !params) return false;
    if (offer && offer === this.machineId) {
      // Until the room is ready, the forwarder keeps the socket, so that it can try elsewhere if this process ends.
      if (!(await this.#awaitRoom(params, stream, () => true))) return false;
      const socket = await takeSocket(stream, this.fleet.peers.signOf(stream.peer));
      if (socket) {
        replaceSocket(request, socket);
        this.#accept(params, request, socket, Buffer.alloc(0));
        return true;
      }
    }
    const replay = this.fleet.settings.replaysOnFly && this.http?.listening && replayHere(request);
    if (replay && !(await this.#awaitRoom(params, stream, () => true))) return false;
    if (replay && !this.fleet.lifecycle.isLeaving) {
      stream.resume().end(replay);
      return true;
    }
    if (!(await this.#admit(params, request, stream, Buffer.alloc(0)))) return false;
    this.forwardedPlayers.add(stream, { ...params, from: matureAt(params) });
    return true;
  }
}

exports.Router = Router;
