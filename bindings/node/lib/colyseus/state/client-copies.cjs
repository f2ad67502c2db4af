// Tracks what each client of a room has of the state, so that a returning one is sent only what differs.
//
// Clients do not acknowledge patches, but a WebSocket pong proves that everything before its ping has arrived. So each
// patch stamps the objects that it changes, and the transport's own pings confirm those stamps.
// Invariant: an object counts as known only if the client has confirmed its last change.
"use strict";

const { deserialize, serialize } = require("node:v8");
const { deflateRawSync, inflateRawSync } = require("node:zlib");
const { CatchUp } = require("./catch-up.cjs");
const { OlderClient } = require("./older-client.cjs");
const { sectionsOf } = require("../../internals/colyseus/patches.cjs");
const { pictureOf } = require("./client-view.cjs");
const { OPEN } = require("../../internals/colyseus/player-socket.cjs");
const { Removals } = require("./removals.cjs");
const { warnOnce } = require("../../warnings.cjs");

/** How many bytes of encoded states a move looks at. Further clients return as they would after a crash. */
const SAVED_BYTES_MAX = 512 * 1024;

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */
/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */
/** @typedef {import("./client-view.cjs").Picture} Picture */
/** @typedef {import("./catch-up.cjs").Known} Known */
/** @typedef {{ patch: number }} Receipt The number of the last patch that a connection has confirmed, or -1. */
/**
 * The copy of a client whose connection has ended. `stamps` has the patch that last changed each unconfirmed object,
 * `placements` the one that last placed it, and `hidden` the objects in the picture whose contents its view hid.
 *
 * @typedef {Omit<Known, "unsure" | "unsettled" | "revealed">
 *   & { stamps: number[][], placements: number[][], hidden: number[], receipt: Receipt }} Copy
 */

/** The sockets of automatic retries by the JavaScript SDK. @type {WeakSet<object>} */
const retries = new WeakSet();

/** @param {Map<string, Copy>} copies */
const receiptsOf = (copies) => Object.fromEntries(Array.from(copies, ([id, { receipt }]) => [id, receipt]));

class Copies {
  /** The number of the latest patch. */
  #patch = 0;
  /** The patch that last changed each change tree. @type {WeakMap<object, number>} */
  #stamps = new WeakMap();
  /** The patch that last gave each change tree a place, or changed it in a view. @type {WeakMap<object, number>} */
  #placements = new WeakMap();
  #removals = new Removals();
  /** The connections that have been sent a state. @type {WeakMap<object, Receipt>} */
  #receipts = new WeakMap();
  /** By session id. @type {Map<string, Copy>} */
  #absent = new Map();
  /** @type {WeakSet<Client>} */
  #presumed = new WeakSet();
  /** The receipts that came with a save. @type {Record<string, Receipt>} */
  #inherited = {};
  /** The connections that began with a handshake, and so with an empty state. @type {WeakSet<object>} */
  #handshakes = new WeakSet();
  /** The last picture taken, which clients with the same view share. @type {WeakRef<Picture> | undefined} */
  #last;
  /** The encoded state and the schema from which each picture was taken. @type {WeakMap<Picture, [Buffer, unknown]>} */
  #sources = new WeakMap();
  /** The state to which the receipts and copies refer. @type {unknown} */
  #state;
  /** @type {WeakSet<object>} */
  #watched = new WeakSet();
  /**
   * The players whose schema classes come from a handshake. The classes of any other may give a hidden field a default
   * value, which must not be unset.
   *
   * @type {Set<string>}
   */
  reflected = new Set();
  /** Returns whether a player outside `room.clients` may come back. @type {(sessionId: string) => boolean} */
  mayReturn = (sessionId) => this.internals.isReserved(this.room, sessionId);

  /** Notes that the client behind a socket has the JavaScript decoder, and has kept its state. @param {object} socket */
  static noteRetry(socket) {
    retries.add(socket);
  }

  /** @param {import("../../internals/colyseus/core.cjs").Internals} internals @param {Room} room */
  constructor(internals, room) {
    this.internals = internals;
    this.trees = internals.trees;
    this.room = room;
    internals.divertJoins(room, (client, { skipHandshake }, join) => {
      if (!skipHandshake) this.#handshakes.add(client.ref);
      return join(client);
    });
  }

  /** Starts over with the room's current state. */
  #begin() {
    const removals = (this.#removals = new Removals());
    this.#state = this.room.state;
    this.#receipts = new WeakMap();
    this.#absent = new Map();
    this.trees.onPlacement(this.#state, (tree) => this.#placements.set(tree, this.#patch + 1));
    this.trees.onRemoval(this.#state, (id, array) => removals.note(id, array, this.#patch + 1));
  }

  /** Starts to stamp the changes of the room's state, and forgets what refers to another state or to former players. */
  #refresh() {
    const { internals, room, trees } = this;
    if (this.#state !== room.state) this.#begin();
    const present = new Set(Array.from(room.clients, ({ sessionId }) => sessionId));
    for (const players of [this.#absent, this.reflected])
      for (const id of players.keys()) if (!present.has(id) && !this.mayReturn(id)) players.delete(id);
    const serializer = internals.serializerOf(room);
    if (this.#watched.has(serializer)) return;
    this.#watched.add(serializer);
    const { applyPatches } = serializer;
    serializer.applyPatches = (/** @type {unknown[]} */ ...words) => {
      trees.stampChanges(room.state, room.clients, this.#stamps, this.#placements, ++this.#patch);
      return applyPatches.apply(serializer, words);
    };
  }

  /** Makes the pongs of a connection confirm the patches that were sent before their pings. @param {any} socket */
  #track(socket) {
    const receipt = { patch: -1 };
    this.#receipts.set(socket, receipt);
    const { ping } = socket;
    if (!ping) return;
    // A ping is cheaper without data, which it needs only if there is something to confirm.
    socket.ping = (/** @type {unknown[]} */ ...words) =>
      receipt.patch < this.#patch && words.every((word) => typeof word === "function")
        ? ping.call(socket, `patch ${this.#patch}`, ...words)
        : ping.apply(socket, words);
    socket.on("pong", (/** @type {unknown} */ data) => {
      if (receipt.patch === this.#patch) return;
      const patch = Number(/^patch (\d+)$/.exec(String(data))?.[1]);
      if (patch <= this.#patch) receipt.patch = patch;
    });
    if (socket.readyState === OPEN) socket.ping();
  }

  /** Returns undefined if the state cannot be encoded or read, which must not fail a leave or a move. @param {Client} client */
  #pictureFor(client) {
    try {
      return this.#takePicture(client);
    } catch (error) {
      const { roomName } = this.room;
      warnOnce(
        "QUORATE_STALE_CLIENT_STATE",
        `clients that reconnect to a room '${roomName}' may keep stale data, because its full state cannot be read: ${error}`,
        `unreadable ${roomName}`,
      );
      return undefined;
    }
  }

  /** @param {Client} client */
  #takePicture(client) {
    const whole = this.internals.wholeState(this.room, client);
    const older = OlderClient.of(client);
    const last = this.#last?.deref();
    const source = last && this.#sources.get(last);
    if (last && source?.[0].equals(whole) && source[1] === older) return last;
    const sections = sectionsOf(this.trees, this.room.state, whole);
    const picture = pictureOf(this.trees, older?.translate(client, sections, true) ?? sections);
    this.#sources.set(picture, [whole, older]);
    this.#last = new WeakRef(picture);
    return picture;
  }

  /** Describes a connected client's copy, and asks the client to confirm it. @param {Client} client */
  #describe(client) {
    const { room, trees } = this;
    const receipt = this.#receipts.get(client.ref);
    if (!receipt) return undefined;
    if (client.ref.readyState === OPEN) /** @type {any} */ (client.ref).ping?.();
    trees.stampChanges(room.state, [client], this.#stamps, this.#placements, this.#patch + 1);
    const stamps = [];
    const placements = [];
    const counters = new Map();
    const objects = trees.all(room.state);
    for (const tree of Object.values(objects)) {
      const stamp = this.#stamps.get(tree) ?? -1;
      if (stamp > receipt.patch) stamps.push([trees.idOf(tree.ref), stamp]);
      const placement = this.#placements.get(tree) ?? -1;
      if (placement > receipt.patch) placements.push([trees.idOf(tree.ref), placement]);
      if (trees.isSet(tree.ref)) counters.set(trees.idOf(tree.ref), trees.nextIndex(tree.ref));
    }
    const picture = this.#pictureFor(client);
    if (!picture) return undefined;
    const hidden = [...picture.keys()].filter((id) => trees.isHidden(objects[id], client.view));
    const arrays = stamps.map(([id]) => id).filter((id) => objects[id].ref instanceof trees.schema.ArraySchema);
    const confined = this.#removals.confinedSince(receipt.patch, picture, arrays);
    return { picture, nextId: trees.nextId(room.state), counters, confined, stamps, placements, hidden, receipt };
  }

  /** Records what a client has. Must be called when it stops getting patches, if it may return. @param {Client} client */
  part(client) {
    if (!this.#receipts.has(client.ref)) return;
    this.#refresh();
    const copy = this.#describe(client);
    this.#receipts.delete(client.ref);
    if (copy) this.#absent.set(client.sessionId, copy);
  }

  /**
   * Sends the state to a client that has acknowledged its join.
   *
   * @param {Client} client
   * @param {boolean} isBack whether it has reconnected
   * @param {() => void} sendFullState does what Colyseus does
   */
  send(client, isBack, sendFullState) {
    const { internals, room } = this;
    const { ref, sessionId, state } = client;
    if (!(room.state instanceof this.trees.schema.Schema)) return sendFullState();
    if (isBack) {
      // Flush pending changes to the other clients only. This one gets them below, and must not apply them twice.
      client.state = internals.core.ClientState.JOINING;
      room.broadcastPatch();
      if (client.state === internals.core.ClientState.JOINING) client.state = state;
      this.trees.discardViewChanges(client.view);
    }
    this.#refresh();
    if (this.#handshakes.has(ref)) this.reflected.add(sessionId);
    const picture = isBack && !this.#handshakes.has(ref) && this.#pictureFor(client);
    if (picture) this.#catchUp(client, picture);
    else sendFullState();
    this.#absent.delete(sessionId);
    this.#track(ref);
  }

  /** @param {Client} client @param {Picture} picture */
  #catchUp(client, picture) {
    const { ROOM_STATE, ROOM_STATE_PATCH } = this.internals.core.Protocol;
    const { trees } = this;
    const older = OlderClient.of(client);
    const send = (/** @type {number} */ code, /** @type {Buffer} */ bytes) =>
      (older ? Object.getPrototypeOf(client) : client).raw.call(client, Buffer.concat([Buffer.of(code), bytes]));
    const isReflected = this.reflected.has(client.sessionId);
    const optionalFields = (/** @type {any} */ ref) =>
      trees
        .fieldsOf(ref.constructor)
        .filter(({ deprecated }) => !deprecated)
        .filter(({ name, tag }) => (ref[name] ?? null) === null || (isReflected && tag !== undefined))
        .flatMap(({ index }) => (older ? (older.indexOf(ref, index) ?? []) : index));
    const known = this.#knownOf(client);
    const catchUp = new CatchUp(trees, this.room.state, picture, known, optionalFields);
    const canPatch = retries.has(this.internals.socketOf(client)) && (known || !this.#mayHaveLostKeys(client));
    if (!canPatch) return send(ROOM_STATE, catchUp.fullState());
    const { patches, pruning, sorting } = catchUp.messages();
    for (const patch of patches) send(ROOM_STATE_PATCH, patch);
    if (pruning.length > 0) send(ROOM_STATE, pruning);
    if (sorting.length > 0) send(ROOM_STATE_PATCH, sorting);
  }

  /** Notes that a restored client was connected until a planned move. @param {Client} client */
  presumeInSync(client) {
    this.#presumed.add(client);
  }

  /**
   * Whether a client may have stale map keys under unknown indexes, because the save is from quorate 0.6 or older.
   *
   * @param {Client} client
   */
  #mayHaveLostKeys(client) {
    const { trees } = this;
    return trees
      .renumberedMaps(this.room.state)
      .some((map) => !this.#presumed.has(client) || map.size < trees.nextIndex(map) - trees.firstIndex(map));
  }

  /** @param {Client} client */
  #knownOf({ sessionId, view }) {
    const copy = this.#absent.get(sessionId);
    if (!copy || copy.receipt.patch < 0) return undefined;
    const [unsure, unsettled] = [copy.stamps, copy.placements].map(
      (stamps) => new Set(stamps.filter(([, patch]) => patch > copy.receipt.patch).map(([id]) => id)),
    );
    const objects = this.trees.all(this.room.state);
    const revealed = new Set(copy.hidden.filter((id) => unsure.has(id) || !this.trees.isHidden(objects[id], view)));
    return { ...copy, revealed, unsure, unsettled };
  }

  /**
   * Describes all copies, for a room that sends no more patches. `receipts` is updated as the clients confirm the last
   * patches. Pass it to the next owner's `confirm` once their connections have closed.
   */
  save() {
    if (this.#state) this.#refresh();
    /** @type {Map<string, Copy>} */
    const copies = new Map();
    const pictures = new Set();
    let size = 0;
    const add = (/** @type {string} */ sessionId, /** @type {Copy | undefined} */ copy) => {
      if (!copy) return;
      if (!pictures.has(copy.picture)) size += this.#sources.get(copy.picture)?.[0].length ?? 0;
      pictures.add(copy.picture);
      if (size <= SAVED_BYTES_MAX) copies.set(sessionId, copy);
    };
    for (const [sessionId, copy] of this.#absent) add(sessionId, copy);
    for (const client of this.room.clients) if (size <= SAVED_BYTES_MAX) add(client.sessionId, this.#describe(client));
    return { bytes: deflateRawSync(serialize(copies), { level: 1 }), receipts: receiptsOf(copies) };
  }

  /** Takes over the result of `save`, after the state is restored. Only for a planned move. @param {Uint8Array} bytes */
  restore(bytes) {
    this.#begin();
    this.#absent = deserialize(inflateRawSync(bytes));
    this.#inherited = receiptsOf(this.#absent);
  }

  /** @param {Record<string, Receipt>} receipts */
  confirm(receipts = {}) {
    for (const [sessionId, receipt] of Object.entries(receipts))
      Object.assign(this.#inherited[sessionId] ?? {}, receipt);
  }
}

exports.Copies = Copies;
