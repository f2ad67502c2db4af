// Brings each player's connection to its room, in whichever process that is.
// Owns: the HTTP server's `upgrade` event, and the bytes of forwarded connections. Does not own: the WebSocket, which the room's
// process speaks. Invariant: a request for a room that is between owners waits, because Colyseus' refusal would be final.
//
//   forwarder to owner   length of the head (4 bytes), the head as JSON, then the player's bytes
//   owner to forwarder   the bytes for the player; an end before the first one means "not here"
"use strict";

const { IncomingMessage } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { PREFIX, YOUNG_MS } = require("./match.cjs");

const SERVICE = "colyseus";
/** How long a request waits for its room. A client that reconnects then tries again. */
const HOLD_MAX_MS = 15_000;
const LOOK_MS = 20;
const LOOK_MAX_MS = 250;
/** Node.js takes 16 KiB of headers by default. */
const HEAD_MAX = 1024 * 1024;
/** How long the last bytes of closed connections may take before the process ends. */
const FLUSH_MS = 100;

/** @typedef {import("node:stream").Duplex} Duplex */
/** @typedef {{ roomId: string, sessionId: string, token: string | null }} Wish */
/** @typedef {{ node: string, isMovable: boolean }} Place */

/** What a request asks for, if it is one for a room. @param {string} url @returns {Wish | undefined} */
function wishOf(url) {
  const at = url.indexOf("?");
  const roomId = at < 0 ? undefined : /\/[\w-]+\/([\w-]{1,256})$/.exec(url.slice(0, at))?.[1];
  const query = new URLSearchParams(url.slice(at + 1));
  const sessionId = query.get("sessionId");
  return roomId && sessionId ? { roomId, sessionId, token: query.get("reconnectionToken") } : undefined;
}

/** @param {string | undefined} url one with a query @param {string} name @param {string} value */
function withParameter(url = "", name, value) {
  const at = url.indexOf("?") + 1;
  const query = new URLSearchParams(url.slice(at));
  query.set(name, value);
  return url.slice(0, at) + query;
}

/**
 * Waits for so many bytes of a stream, or for any. Gives null if it ends before.
 *
 * @param {Duplex} stream
 * @param {number} [count]
 * @returns {Promise<Buffer | null>}
 */
function read(stream, count) {
  return new Promise((resolve) => {
    const done = (/** @type {Buffer | null} */ bytes = null) => {
      stream.off("readable", look).off("end", done).off("close", done);
      resolve(bytes && bytes.length >= (count ?? 1) ? bytes : null);
    };
    const look = () => {
      const bytes = stream.read(count);
      if (bytes || stream.destroyed || stream.readableEnded) done(bytes);
    };
    stream.on("readable", look).on("end", done).on("close", done);
    look();
  });
}

class Router {
  /** Questions for a room's place that are under way. @type {Map<string, Promise<Place | null | undefined>>} */
  #places = new Map();
  /** The connections to movable rooms, here or elsewhere, and from when each player would reconnect. @type {Map<Duplex, number>} */
  #movable = new Map();
  /** The requests that have not reached their room yet. @type {Map<Duplex, Wish>} */
  #waiting = new Map();
  /** When the last player joined through this process. */
  #joinedAt = -Infinity;

  /**
   * @param {import("./fleet.cjs").Fleet} fleet
   * @param {import("node:http").Server} http
   */
  constructor(fleet, http) {
    this.fleet = fleet;
    this.listeners = http.listeners("upgrade");
    this.http = http;
    http.removeAllListeners("upgrade").on("upgrade", (request, socket, head) => {
      const wish = wishOf(request.url ?? "");
      if (!wish) return this.#upgrade(request, socket, head);
      socket.on("error", () => socket.destroy());
      this.#waiting.set(socket, wish);
      this.#route(wish, request, socket, head).catch(() => socket.destroy()).finally(() => this.#waiting.delete(socket));
    });
  }

  listen() {
    return this.fleet.node.listen(SERVICE, (stream) => {
      stream.on("error", () => {});
      this.#receive(stream).then((isTaken) => isTaken || stream.destroy(), () => stream.destroy());
    });
  }

  get movableCount() {
    return this.#movable.size;
  }

  /** Waits until the players that this process forwards would reconnect. Then it disconnects those of movable rooms in turn. */
  async drain() {
    while (!this.fleet.hasCrashed && (this.#waiting.size > 0 || performance.now() - this.#joinedAt < YOUNG_MS)) await sleep(LOOK_MS);
    await sleep(FLUSH_MS);
    await Promise.all([...this.#movable.keys()].map((socket) => this.fleet.turn(1).then(() => socket.destroy())));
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

  /** @param {Duplex} socket @param {string | null} token */
  #noteMovable(socket, token) {
    if (socket.destroyed) return;
    this.#movable.set(socket, token ? 0 : performance.now() + YOUNG_MS);
    socket.once("close", () => this.#movable.delete(socket));
  }

  /** Hands a request to Colyseus. @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  #upgrade(request, socket, head) {
    for (const listener of this.listeners) listener.call(this.http, request, socket, head);
  }

  /** @param {Wish} wish @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head */
  async #route(wish, request, socket, head) {
    const { fleet } = this;
    const until = performance.now() + HOLD_MAX_MS;
    for (let pause = LOOK_MS; !socket.destroyed && performance.now() < until; pause = Math.min(pause * 1.2, LOOK_MAX_MS)) {
      if (await this.#admit(wish, request, socket, head)) return;
      // A player that reconnects can try another process.
      if (wish.token && (fleet.isCutOff || fleet.isLeaving)) break;
      const place = await this.#find(wish.roomId);
      if (place === null && !fleet.matchMaker.getLocalRoomById(wish.roomId)) return this.#upgrade(request, socket, head);
      if (place && (await this.#forward(place.node, request, socket, head))) {
        if (place.isMovable) this.#noteMovable(socket, wish.token);
        if (!wish.token) this.#joinedAt = performance.now();
        return;
      }
      await sleep(pause);
    }
    socket.destroy();
  }

  /** Gives the other node that has a room, null if there is no such room, and nothing if that is not clear now. @param {string} roomId */
  #find(roomId) {
    const { fleet } = this;
    const ask = async () => {
      // A movable room goes by its claim. Its listing can be missing, or that of a former owner.
      const owner = await fleet.node.owner(PREFIX + roomId);
      if (owner) return owner.node === (await fleet.id) ? undefined : { node: owner.node, isMovable: true };
      const [saved, listing] = await Promise.all([fleet.node.saved(PREFIX + roomId), fleet.driver.findOne({ roomId })]);
      if (saved || listing?.processId === fleet.matchMaker.processId) return undefined;
      if (!listing) return null;
      const row = (await fleet.table()).get(listing.processId);
      return row && { node: row.node, isMovable: false };
    };
    let place = this.#places.get(roomId);
    if (!place) this.#places.set(roomId, (place = ask().catch(() => undefined).finally(() => this.#places.delete(roomId))));
    return place;
  }

  /**
   * Gives the request to a room of this process, as soon as that can take it. Gives false if the room is not here.
   *
   * @param {Wish} wish @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head
   */
  async #admit({ roomId, sessionId, token }, request, socket, head) {
    const { fleet } = this;
    const until = performance.now() + HOLD_MAX_MS;
    for (; !socket.destroyed && performance.now() < until; await sleep(LOOK_MS)) {
      const match = fleet.matches.get(roomId);
      if (fleet.isArriving(roomId)) continue;
      // A refusal is final, so only the owner gives one. A former owner does not know the seats and tokens of its successor.
      if (match?.isOpen && !fleet.isCutOff && !match.seats.knows(sessionId, token) && !(await match.isOwner())) return false;
      if (match ? !match.isOpen || fleet.isCutOff : !fleet.matchMaker.getLocalRoomById(roomId)) return false;
      if (match && token) {
        const expected = match.seats.expect(sessionId, token);
        if (expected === undefined) continue;
        // Colyseus 0.17 spoils a seat before it refuses a wrong token, so it must not find the seat.
        request.url = expected === null ? withParameter(request.url, "sessionId", "-") : withParameter(request.url, "reconnectionToken", expected);
      } else if (match?.isAboutToMove) {
        // A player that joined now would hold the move up for 5 s.
        continue;
      }
      if (match) this.#noteMovable(socket, token);
      this.#upgrade(request, socket, head);
      return true;
    }
    return false;
  }

  /**
   * Passes a connection on to another node. Gives false if that does not take it.
   *
   * @param {string} node @param {IncomingMessage} request @param {Duplex} socket @param {Buffer} head
   */
  async #forward(node, request, socket, head) {
    const stream = await this.fleet.node.connect(node, SERVICE).catch(() => undefined);
    if (!stream) return false;
    const { method, url, headers, rawHeaders } = request;
    const { remoteAddress, remotePort, remoteFamily, encrypted } = /** @type {import("node:tls").TLSSocket} */ (request.socket);
    const json = Buffer.from(JSON.stringify([{ method, url, headers, rawHeaders }, { remoteAddress, remotePort, remoteFamily, encrypted }]));
    const length = Buffer.alloc(4);
    length.writeUInt32BE(json.length);
    stream.on("error", () => {}).write(Buffer.concat([length, json, head]));
    const close = () => stream.destroy();
    socket.once("close", close);
    const first = await read(stream);
    if (!first || socket.destroyed || stream.destroyed) {
      socket.off("close", close);
      stream.destroy();
      return false;
    }
    /** @type {import("node:net").Socket} */ (socket).setNoDelay?.(true);
    socket.write(first);
    stream.on("close", () => (stream.readableEnded ? /** @type {import("node:net").Socket} */ (socket).destroySoon() : socket.destroy()));
    // The owner closes its end for good, so a player that keeps its own open must not hold the stream.
    stream.on("end", close);
    socket.pipe(stream).pipe(socket);
    return true;
  }

  /** Takes a connection that another process forwards. @param {Duplex} stream */
  async #receive(stream) {
    const length = (await read(stream, 4))?.readUInt32BE() ?? 0;
    const json = length > 0 && length <= HEAD_MAX && (await read(stream, length));
    if (!json) return false;
    const [fields, address] = JSON.parse(json.toString());
    const socket = Object.assign(stream, address, { setTimeout: () => stream, setNoDelay: () => stream });
    const request = Object.assign(new IncomingMessage(socket), fields, { httpVersion: "1.1", complete: true });
    const wish = wishOf(request.url);
    return wish !== undefined && this.#admit(wish, request, socket, Buffer.alloc(0));
  }
}

module.exports = { Router };
