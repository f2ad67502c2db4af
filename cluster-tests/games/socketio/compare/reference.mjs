// The reference of the comparison: `@socket.io/redis-adapter`, with one correction for each allowed difference.
//
// Invariant: whatever departs from the Redis adapter here names its entry in `DIFFERENCES`, which must be the list in the
// manual. The outcomes are then compared exactly, so no other difference passes.
import { createRequire } from "node:module";
import { RedisAdapter } from "@socket.io/redis-adapter";
import { bytesOf, isBinary } from "./values.mjs";

const require = createRequire(import.meta.url);
const notepack = createRequire(require.resolve("@socket.io/redis-adapter"))("notepack.io");

export const DIFFERENCES = {
  local: "Local sockets",
  allSockets: "`allSockets`",
  closed: "Requests after a close",
  binary: "Binary data between servers",
  damaged: "Values that MessagePack damages",
  unencodable: "Values that cannot be encoded",
  rooms: "Odd rooms",
};

/** How often each correction has been needed. @type {Map<string, number>} */
export const uses = new Map(Object.values(DIFFERENCES).map((name) => [name, 0]));

/** Counts a correction, and returns its result. */
function corrected(difference, result) {
  uses.set(difference, uses.get(difference) + 1);
  return result;
}

/** Returns the names in the manual's list of differences. @param {string} page */
export function differencesIn(page) {
  const section = page.split(/^## /m).find((text) => text.startsWith("Differences from the Redis adapter")) ?? "";
  return [...section.matchAll(/^- (?:\*\*(.+?)\.\*\*)?/gm)].map(([, name]) => name);
}

const SERVER_SIDE_EMIT = 6;
const ESCAPE = "\0escaped ";
const hasLoneSurrogate = (text) => /\p{Surrogate}/u.test(text);
const escaped = (value) => corrected(DIFFERENCES.damaged, ESCAPE + JSON.stringify(value));
const unescaped = (text) => (text.startsWith(ESCAPE) ? JSON.parse(text.slice(ESCAPE.length)) : text);
const mapEntries = (object, change) => Object.fromEntries(Object.entries(object).map(change));

/** Replaces the parts of a value that the Redis adapter's MessagePack would damage or refuse. */
function protect(value) {
  if (typeof value === "string") return hasLoneSurrogate(value) ? escaped(value) : value;
  if (typeof value === "number") return Number.isFinite(value) && Math.abs(value) >= 2 ** 63 ? escaped(value) : value;
  if (typeof value === "symbol" || typeof value === "function") return corrected(DIFFERENCES.damaged, undefined);
  if (typeof value !== "object" || value === null) return value;
  if (value instanceof Date) return Number.isNaN(value.getTime()) ? escaped(value) : value;
  if (value instanceof Uint8Array || value instanceof ArrayBuffer) return value;
  if (isBinary(value)) return corrected(DIFFERENCES.damaged, bytesOf(value));
  if (value instanceof Number || value instanceof String) return escaped(value);
  if (typeof value.toJSON === "function") return protect(value.toJSON());
  if (Array.isArray(value)) return Array.from(value, protect);
  return mapEntries(value, ([key, part]) => [key === "__proto__" ? escaped(key) : protect(key), protect(part)]);
}

function restore(value) {
  if (typeof value === "string") return unescaped(value);
  if (Array.isArray(value)) return value.map(restore);
  if (value?.constructor === Date || isBinary(value) || typeof value !== "object" || value === null) return value;
  return mapEntries(value, ([key, part]) => [unescaped(key), restore(part)]);
}

const parser = {
  encode: (value) => notepack.encode(protect(value)),
  decode: (bytes) => restore(notepack.decode(bytes)),
};

/** Makes a `Buffer` of all binary data in a value that will travel as JSON, so that `reviveBuffer` finds it. */
export function withBuffers(value, parents = []) {
  if (isBinary(value)) return bytesOf(value);
  if (typeof value !== "object" || value === null || value instanceof Date || parents.includes(value)) return value;
  const inner = (part) => withBuffers(part, [...parents, value]);
  if (typeof value.toJSON === "function") {
    const toJSON = () => {
      const json = inner(value.toJSON());
      return isBinary(json) ? json.toJSON() : json;
    };
    return { toJSON };
  }
  if (Array.isArray(value)) return value.map(inner);
  return Object.getPrototypeOf(value) === Object.prototype
    ? mapEntries(value, ([key, part]) => [key, inner(part)])
    : value;
}

export const reviveBuffer = (value) =>
  value?.type === "Buffer" ? corrected(DIFFERENCES.binary, Buffer.from(value.data)) : value;

/** Empties the rooms that a socket has joined before a middleware changed its id. */
export function forgetFirstId({ id, adapter }, firstId) {
  if (id !== firstId && adapter.sids.has(firstId)) corrected(DIFFERENCES.rooms, adapter.delAll(firstId));
}

export class Reference extends RedisAdapter {
  isClosed = false;

  /** @param {Reference[]} all the adapters of all servers, to which this one adds itself */
  constructor(namespace, { pub, sub }, { key, timeoutMs }, all) {
    super(namespace, pub, sub, { key, parser, requestsTimeout: timeoutMs });
    this.all = all;
    all.push(this);
  }

  /** Returns the adapter of the namespace that has replaced this closed one on the same server, for a call with `opts`. */
  #successor(opts) {
    const isSuccessor = ({ isClosed, nsp }) =>
      !isClosed && nsp.server === this.nsp.server && nsp.name === this.nsp.name;
    const successor = this.isClosed && !opts?.flags?.local && this.all.find(isSuccessor);
    return successor ? corrected(DIFFERENCES.local, successor) : undefined;
  }

  broadcast(packet, opts) {
    const successor = this.#successor(opts);
    if (successor) return successor.broadcast(packet, opts);
    const [room] = opts.rooms;
    const isPlain = typeof room === "string" ? !hasLoneSurrogate(room) : Number.isFinite(room);
    // An id of a database, whose text is its JSON, needs no correction.
    const isId = typeof room?.toJSON === "function" && room.toJSON() === String(room);
    if (opts.rooms.size !== 1 || isPlain || isId) return super.broadcast(packet, opts);
    return corrected(DIFFERENCES.rooms, super.broadcast(packet, { ...opts, rooms: new Set([room, "an empty room"]) }));
  }

  broadcastWithAck(packet, opts, countClients, ack) {
    const successor = this.#successor(opts);
    if (successor) return successor.broadcastWithAck(packet, opts, countClients, ack);
    super.broadcastWithAck(packet, opts, countClients, ack);
    if (!opts.flags.local) return;
    // Socket.IO waits for a count from every server.
    this.serverCount().then((servers) => {
      for (let others = 1; others < servers; others += 1) corrected(DIFFERENCES.local, countClients(0));
    });
  }

  /** Handles the request that `send` publishes at once, instead of when it comes back from Redis. */
  #applyAtOnce(opts, send) {
    if (opts.flags.local) return send();
    const { pubClient } = this;
    const publish = (channel, request) => {
      this.pubClient = pubClient;
      pubClient.publish(channel, request);
      corrected(DIFFERENCES.local, super.onrequest(channel, Buffer.from(request)));
    };
    this.pubClient = { publish };
    try {
      send();
    } finally {
      this.pubClient = pubClient;
    }
  }

  addSockets(opts, rooms) {
    const successor = this.#successor(opts);
    if (successor) successor.addSockets(opts, rooms);
    else this.#applyAtOnce(opts, () => super.addSockets(opts, rooms));
  }

  delSockets(opts, rooms) {
    const successor = this.#successor(opts);
    if (successor) successor.delSockets(opts, rooms);
    else this.#applyAtOnce(opts, () => super.delSockets(opts, rooms));
  }

  disconnectSockets(opts, close) {
    const successor = this.#successor(opts);
    if (successor) successor.disconnectSockets(opts, close);
    else this.#applyAtOnce(opts, () => super.disconnectSockets(opts, close));
  }

  async onrequest(channel, bytes) {
    const isRequest = String(channel) === this.requestChannel && bytes[0] === "{".charCodeAt(0);
    const request = isRequest ? JSON.parse(bytes) : {};
    // `#applyAtOnce` has handled it.
    if (request.uid === this.uid && request.requestId === undefined) return;
    try {
      await super.onrequest(channel, bytes);
    } catch (error) {
      const pending = this.all.map(({ requests }) => requests.get(request.requestId)).find(Boolean);
      if (request.requestId === undefined) throw error;
      if (!pending) return;
      clearTimeout(pending.timeout);
      for (const { requests } of this.all) requests.delete(request.requestId);
      corrected(
        DIFFERENCES.unencodable,
        pending.resolve(request.type === SERVER_SIDE_EMIT ? error : Promise.reject(error)),
      );
    }
  }

  /** Throws if a request cannot be encoded. The Redis adapter does not try that while it is alone, or hides the error. */
  #checkEncodable(value) {
    try {
      JSON.stringify(value);
    } catch (error) {
      throw corrected(DIFFERENCES.unencodable, error);
    }
  }

  async fetchSockets(opts) {
    if (!opts.flags?.local) this.#checkEncodable([[...opts.rooms], [...opts.except]]);
    return this.#successor(opts)?.fetchSockets(opts) ?? super.fetchSockets(opts);
  }

  serverSideEmit(packet) {
    const successor = this.#successor();
    if (successor) return successor.serverSideEmit(packet);
    if (typeof packet.at(-1) === "function") this.#checkEncodable(packet);
    return super.serverSideEmit(packet);
  }

  async sockets(rooms) {
    const sockets = await this.fetchSockets({ rooms, except: new Set() });
    return corrected(DIFFERENCES.allSockets, new Set(sockets.map(({ id }) => id)));
  }

  allRooms() {
    return this.#successor()?.allRooms() ?? super.allRooms();
  }

  /** Counts a closed server itself, as the requests expect. */
  async serverCount() {
    if (!this.isClosed || this.#successor()) return super.serverCount();
    await this.subClient.ping();
    return corrected(DIFFERENCES.closed, (await super.serverCount()) + 1);
  }

  /** Keeps listening for the answers to this server's own requests. */
  close() {
    if (this.isClosed) return;
    this.isClosed = true;
    super.close();
    this.subClient.subscribe(this.responseChannel);
    this.subClient.on("messageBuffer", (channel, bytes) => {
      if (String(channel) === this.responseChannel) this.onresponse(channel, bytes);
    });
  }
}
