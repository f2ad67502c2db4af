// Brings each player's connection to its room, in whichever process that is.
// It takes over the HTTP server's `upgrade` event. Only the room's process speaks WebSocket.
// Invariant: a request for a room that is between owners waits, because Colyseus' refusal would be final.
"use strict";

const { forwardUpgrade, receiveUpgrade } = require("../forwarded.cjs");
const { Detours } = require("./detours.cjs");
const { PREFIX } = require("./saves.cjs");
const { YOUNG_MS } = require("./seats.cjs");
const { sleep, until } = require("./wait.cjs");

const SERVICE = "colyseus";
/** How long a request waits for its room. A client that reconnects then tries again. */
const HOLD_MAX_MS = 15_000;
const LOOK_MS = 20;
const LOOK_MAX_MS = 250;
/** How long the last bytes of closed connections may take before the process ends. */
const FLUSH_MS = 100;
/** How long the owners may take to reroute the players that this process forwards. */
const REROUTE_MS = 2_500;

/** @typedef {import("node:stream").Duplex} Duplex */
/**
 * @typedef {object} Wish
 * @property {string} roomId
 * @property {string} sessionId
 * @property {string | null} token
 * @property {boolean} isYoung whether the client may have begun to count its uptime with this request
 * @property {boolean} isUnsure whether only the room's process can tell that
 */
/** @typedef {import("node:http").IncomingMessage} IncomingMessage */
/** @typedef {{ node: string, isMovable: boolean }} Place */
/** @typedef {{ node: string, from: number, isUnsure: boolean }} Forwarded */

/** Parses the URL of a request for a room. Returns nothing for any other. @param {string} url @returns {Wish | undefined} */
function wishOf(url) {
  const at = url.indexOf("?");
  const roomId = at < 0 ? undefined : /\/[\w-]+\/([\w-]{1,256})$/.exec(url.slice(0, at))?.[1];
  const query = new URLSearchParams(url.slice(at + 1));
  const sessionId = query.get("sessionId");
  const token = query.get("reconnectionToken");
  if (!roomId || !sessionId) return undefined;
  // A client keeps its uptime over its own retries. They say "true" in the JavaScript SDK, and "1" in the others.
  // The JavaScript SDK also says "1" after `client.reconnect()` with a schema class, and then counts its uptime anew.
  const skipHandshake = token && query.get("skipHandshake");
  return { roomId, sessionId, token, isYoung: skipHandshake !== "true", isUnsure: skipHandshake === "1" };
}

/** @param {string | undefined} url one with a query @param {string} name @param {string} value */
function withParameter(url = "", name, value) {
  const at = url.indexOf("?") + 1;
  const query = new URLSearchParams(url.slice(at));
  query.set(name, value);
  return url.slice(0, at) + query;
}

/** Returns from when a player that connects now would reconnect by itself. @param {Wish} wish */
const matureAt = ({ isYoung }) => (isYoung ? performance.now() + YOUNG_MS : 0);

class Router {
  /** Questions for a room's place that are under way. @type {Map<string, Promise<Place | null | undefined>>} */
  #places = new Map();
  /** The connections to movable rooms, here or elsewhere, and from when each player would reconnect. @type {Map<Duplex, number>} */
  #movable = new Map();
  /** The requests that have not reached their room yet. @type {Map<Duplex, Wish>} */
  #waiting = new Map();
  /** The connections that this process forwards, each with the node of its room. @type {Map<Duplex, Forwarded>} */
  #forwarded = new Map();
  /** @type {Function[]} */
  listeners = [];
  /** @type {import("node:http").Server | undefined} */
  http;

  /** @param {import("./fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    this.detours = new Detours(fleet);
  }

  /** @param {import("node:http").Server} http */
  takeOver(http) {
    this.listeners = http.listeners("upgrade");
    this.http = http;
    http.removeAllListeners("upgrade").on("upgrade", (request, socket, head) => {
      const wish = wishOf(request.url ?? "");
      if (!wish) return this.#upgrade(request, socket, head);
      socket.on("error", () => socket.destroy());
      this.#waiting.set(socket, wish);
      this.#route(wish, request, socket, head)
        .catch(() => socket.destroy())
        .finally(() => this.#waiting.delete(socket));
    });
  }

  /** Returns the functions that end the listening. */
  listen() {
    const receive = (/** @type {Duplex} */ stream) => {
      stream.on("error", () => {});
      this.#receive(stream).then(
        (isTaken) => isTaken || stream.destroy(),
        () => stream.destroy(),
      );
    };
    return Promise.all([this.fleet.node.listen(SERVICE, receive), this.detours.listen()]);
  }

  get movableCount() {
    return this.#movable.size;
  }

  /** Has the players that this process forwards reconnect through another one, each as soon as it would. */
  async drain() {
    const { fleet } = this;
    const wait = (/** @type {() => boolean} */ isReady) =>
      until(() => fleet.hasCrashed || isReady(), Math.min(HOLD_MAX_MS, fleet.deadline - performance.now()), LOOK_MS);
    const young = () => [...this.#forwarded.values()].filter(({ from }) => from > performance.now());
    await wait(() => this.#waiting.size === 0 && young().every(({ isUnsure }) => isUnsure));
    const socketsTo = (/** @type {string} */ owner) =>
      [...this.#forwarded].filter(([, { node }]) => node === owner).map(([socket]) => socket);
    const owners = new Set([...this.#forwarded.values()].map(({ node }) => node));
    await Promise.all(
      [...owners].map(async (node) => {
        const hasAsked = await this.detours.ask(node);
        // The owner reroutes those that it knows to be old, which ends this wait early.
        await wait(() => young().every((player) => player.node !== node));
        if (hasAsked) await until(() => socketsTo(node).length === 0, REROUTE_MS, LOOK_MS);
        else await Promise.all(socketsTo(node).map((socket) => fleet.inTurn(1, () => socket.destroy())));
      }),
    );
    await sleep(FLUSH_MS);
  }

  /** While this process is cut off, disconnects each player of a movable room as soon as it would reconnect. */
  async dropMovable() {
    // These may be waiting for an answer of the cluster, which would take the whole request timeout.
    for (const [socket, { token }] of this.#waiting) if (token) socket.destroy();
    while (this.fleet.isCutOff && this.#movable.size > 0) {
      for (const [socket, from] of this.#movable) if (from <= performance.now()) socket.destroy();
      await sleep(LOOK_MAX_MS, undefined, { ref: false });
    }
  }

  /** @param {Duplex} socket @param {Wish} wish */
  #noteMovable(socket, wish) {
    if (socket.destroyed) return;
    this.#movable.set(socket, matureAt(wish));
    socket.once("close", () => this.#movable.delete(socket));
  }

  /** Hands a request to Colyseus. @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  #upgrade(request, socket, head) {
    for (const listener of this.listeners) listener.call(this.http, request, socket, head);
  }

  /** @param {Wish} wish @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  async #route(wish, request, socket, head) {
    const { fleet } = this;
    const end = performance.now() + HOLD_MAX_MS;
    for (
      let pause = LOOK_MS;
      !socket.destroyed && performance.now() < end;
      pause = Math.min(pause * 1.2, LOOK_MAX_MS)
    ) {
      if (await this.#admit(wish, request, socket, head)) return;
      // A player that reconnects can try another process.
      if (wish.token && (fleet.isCutOff || fleet.isLeaving)) break;
      const place = await this.#find(wish.roomId);
      if (place === null && !fleet.matchMaker.getLocalRoomById(wish.roomId))
        return this.#upgrade(request, socket, head);
      if (place && (await this.#forward(place.node, request, socket, head))) {
        if (place.isMovable) this.#noteMovable(socket, wish);
        if (!socket.destroyed)
          this.#forwarded.set(
            socket.once("close", () => this.#forwarded.delete(socket)),
            { node: place.node, from: matureAt(wish), isUnsure: wish.isUnsure },
          );
        return;
      }
      await sleep(pause);
    }
    socket.destroy();
  }

  /** Returns the other node that has a room, null if there is no such room, and nothing if that is not clear now. @param {string} roomId */
  #find(roomId) {
    const { fleet } = this;
    const ask = async () => {
      // A movable room goes by its claim. Its listing can be missing, or that of a former owner.
      const owner = await fleet.node.owner(PREFIX + roomId);
      if (owner) return owner.node === (await fleet.id) ? undefined : { node: owner.node, isMovable: true };
      const [{ isSaved }, listing] = await Promise.all([
        fleet.survey.of(PREFIX + roomId),
        fleet.listings.find({ roomId }),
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
   * Hands the request to a room of this process, as soon as that can take it. Returns false if the room is not here.
   * It settles `isYoung` of the wish.
   *
   * @param {Wish} wish @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head
   */
  async #admit(wish, request, socket, head) {
    const { roomId, sessionId, token } = wish;
    const { fleet } = this;
    const end = performance.now() + HOLD_MAX_MS;
    for (; !socket.destroyed && performance.now() < end; await sleep(LOOK_MS)) {
      const match = fleet.matches.get(roomId);
      if (fleet.arrivals.has(roomId) || match?.frozen) continue;
      // A refusal is final, so only the owner gives one. A former owner does not know the seats and tokens of its successor.
      if (match?.isOpen && !fleet.isCutOff && !match.seats.knows(sessionId, token) && !(await match.isOwner()))
        return false;
      if (match ? !match.isOpen || fleet.isCutOff : !fleet.matchMaker.getLocalRoomById(roomId)) return false;
      if (match?.frozen) continue;
      if (match && token) {
        const expected = match.seats.expect(sessionId, token);
        if (expected === undefined) continue;
        // Colyseus 0.17 spoils a seat before it refuses a wrong token, so it must not find the seat.
        request.url =
          expected === null
            ? withParameter(request.url, "sessionId", "-")
            : withParameter(request.url, "reconnectionToken", expected);
      } else if (match?.isAboutToMove) {
        // A player that joined now would hold the move up for 5 s.
        continue;
      }
      const isReload = this.detours.takeReload(fleet.matchMaker.getLocalRoomById(roomId), sessionId);
      if (wish.isUnsure) wish.isYoung = isReload;
      if (match) this.#noteMovable(socket, wish);
      this.#upgrade(request, socket, head);
      return true;
    }
    return false;
  }

  /**
   * Passes a connection on to another node. Returns false if that does not take it.
   *
   * @param {string} node @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head
   */
  async #forward(node, request, socket, head) {
    const stream = await this.fleet.node.connect(node, SERVICE).catch(() => undefined);
    return stream !== undefined && forwardUpgrade(stream, request, socket, head);
  }

  /** Takes a connection that another process forwards. @param {Duplex} stream */
  async #receive(stream) {
    const request = await receiveUpgrade(stream);
    const wish = wishOf(request?.url ?? "");
    if (!request || !wish || !(await this.#admit(wish, request, stream, Buffer.alloc(0)))) return false;
    this.detours.add(stream, { ...wish, from: matureAt(wish) });
    return true;
  }
}

module.exports = { Router };
