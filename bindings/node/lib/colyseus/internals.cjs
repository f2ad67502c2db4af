// All that `quorate/colyseus` uses of Colyseus beyond its documented API, and the check that it is there.
// Owns: private fields and undocumented exports of core 0.17 and 0.18, and of their schema libraries. Does not own: when they are
// used. Invariant: no other file names one of them.
"use strict";

const { EventEmitter } = require("node:events");
const { QuorateError } = require("../error.cjs");

const LINES = ["0.17", "0.18"];
const ROOM_METHODS = ["_onJoin", "_onLeave", "_reserveSeat", "sendFullState", "setMatchmaking"];
const ROOM_FIELDS = ["_events", "_reservedSeats", "_reservedSeatTimeouts", "_reconnections", "_serializer", "_internalState", "_lockedExplicitly"];
/** Bytes of the schema protocol. */
const [SWITCH_TO_STRUCTURE, CLEAR, DELETE] = [255, 10, 64];

/** @typedef {any} Room A room of Colyseus. */
/** @typedef {any} Client A client of Colyseus. */
/** @typedef {any} Ref A schema object or collection. */
/** @typedef {{ iterable: boolean, items: number[], visible: number[], tags: Array<[number, number]>, subscribed: number[] }} SavedView */

class Internals {
  /**
   * @param {any} core the module `@colyseus/core`
   * @param {any} schema the module `@colyseus/schema`
   * @param {string} version that of `core`
   */
  constructor(core, schema, version) {
    this.core = core;
    this.schema = schema;
    this.version = version;
    this.line = version.split(".").slice(0, 2).join(".");
    this.isChecked = false;
  }

  /** Refuses a Colyseus that this file does not know. */
  check() {
    if (this.isChecked) return;
    const refuse = (/** @type {string} */ why) => new QuorateError("CONFIG", `quorate/colyseus cannot work with @colyseus/core ${this.version}: ${why}`);
    if (!LINES.includes(this.line)) throw refuse(`it knows ${LINES.join(" and ")}`);
    const { core, schema } = this;
    const room = new core.Room();
    const root = new schema.Encoder(new schema.Reflection()).root;
    const view = new schema.StateView();
    /** @type {Array<[any, string[]]>} */
    const needed = [
      [room, [...ROOM_METHODS, ...ROOM_FIELDS]],
      [core.matchMaker, ["handleCreateRoom", "getAllHandlers", "getLocalRoomById", "stats"]],
      [core, ["ClientState", "RoomInternalState"]],
      [schema, ["$refId", "$changes", "TypeContext", "Decoder"]],
      [root, ["nextUniqueId", "changeTrees"]],
      [new schema.SetSchema(), ["$items", "$refId"]],
      [view, this.line === "0.17" ? ["visible"] : ["_bindRoot", "isVisible", "markVisible", "addTag", "hasTagOnTree", "isSubscribed", "_setSubscribed"]],
    ];
    const missing = needed.flatMap(([object, names]) => names.filter((name) => !(name in object)));
    if (missing.length > 0) throw refuse(`it lacks ${missing.join(", ")}`);
    this.isChecked = true;
  }

  /** What a server was made of. `http` is missing unless its transport is a `WebSocketTransport`. @param {any} server */
  partsOf({ options: { presence, driver, devMode } = /** @type {any} */ ({}), transport }) {
    return { presence, driver, devMode, http: transport?.wss && transport.server };
  }

  /** The room classes by their names, with the options that their definition adds. @returns {Array<[string, any, object]>} */
  definitions() {
    return Object.entries(this.core.matchMaker.getAllHandlers()).map(([name, handler]) => [name, handler.klass, handler.options ?? {}]);
  }

  /** Creates a room in this process. @param {string} name @param {object} options */
  createHere(name, options) {
    return this.core.matchMaker.handleCreateRoom(name, options);
  }

  /** @param {Room} room */
  listing(room) {
    return room._listing;
  }

  /** @param {Room} room */
  isLockedByGame(room) {
    return room.locked && room._lockedExplicitly;
  }

  /** Calls `saved` when a seat was reserved, before the player hears of it. @param {Room} room @param {() => Promise<unknown>} saved */
  afterReservation(room, saved) {
    const reserve = room._reserveSeat;
    room._reserveSeat = async (/** @type {any[]} */ ...words) => {
      const isReserved = await reserve.apply(room, words);
      const isForReconnection = words[4];
      if (isReserved && !isForReconnection) await saved();
      return isReserved;
    };
  }

  /** Reservations whose players are not in the room yet. @param {Room} room @returns {Array<[string, unknown, unknown]>} */
  reservations(room) {
    const open = Object.entries(room._reservedSeats).filter(([, seat]) => !seat[3]);
    return open.map(([sessionId, [options, auth]]) => [sessionId, options, auth]);
  }

  /** @param {Room} room @param {string} sessionId */
  isReserved(room, sessionId) {
    return Object.hasOwn(room._reservedSeats, sessionId);
  }

  /** Whether a player is between its reservation and the end of `onJoin`. @param {Room} room */
  isJoining(room) {
    const seats = room._reservedSeats;
    return Object.getOwnPropertyNames(seats).some((sessionId) => seats[sessionId][2] && !seats[sessionId][3]);
  }

  /** Whether the room waits for a reconnection with this token. @param {Room} room @param {string} token */
  awaitsToken(room, token) {
    return token in room._reconnections;
  }

  /** Lets `allowReconnection` take a client that went before it had confirmed its reconnection. @param {Client} client */
  countAsJoined(client) {
    client._enqueuedMessages = undefined;
  }

  /** Has Colyseus take the end of a connection for a drop, though the player is still reconnecting. @param {Client} client */
  countAsDropped(client) {
    client.state = this.core.ClientState.LEAVING;
  }

  /**
   * Puts a player of the former owner into the room and drops it, so that Colyseus treats its seat as any other.
   *
   * @param {Room} room
   * @param {object} fields
   * @param {number} code
   * @param {(client: Client) => void} seated is called before the drop
   */
  dropAbsent(room, fields, code, seated) {
    const nothing = () => {};
    const methods = { send: nothing, sendBytes: nothing, raw: nothing, enqueueRaw: nothing, leave: nothing, error: nothing };
    const client = { ...fields, ...methods, ref: new EventEmitter(), readyState: 3 };
    seated(client);
    room.clients.push(client);
    room._listing.clients += 1;
    return room._onLeave(client, code);
  }

  /** Adds players to the statistics of this process. @param {number} count */
  countPlayers(count) {
    const { stats } = this.core.matchMaker;
    stats.local.ccu += count;
    stats.persist();
  }

  /** Whether the game has ended the room. @param {Room} room */
  isDisposing(room) {
    return room._internalState === this.core.RoomInternalState.DISPOSING;
  }

  /** Stops a room at once, without touching its listing. Resolves when Colyseus has forgotten it. @param {Room} room @param {number} code */
  stop(room, code) {
    room._listing.roomId = undefined;
    Object.values(room._reservedSeatTimeouts).forEach((timer) => clearTimeout(timer));
    const stopped = room.disconnect(code);
    room._events.emit("dispose");
    return stopped;
  }

  /** Reserves a seat again. @param {Room} room @param {[string, unknown, unknown]} reservation */
  reserve(room, [sessionId, options, auth]) {
    return this.core.Room.prototype._reserveSeat.call(room, sessionId, options, auth);
  }

  /** The schema classes of a state in the order of their ids, each with its fields. @param {any} State @returns {Array<[any, any[]]>} */
  classes(State) {
    const fields = (/** @type {any} */ Class) => {
      const [metadata, all] = [Class[/** @type {any} */ (Symbol).metadata], /** @type {any[]} */ ([])];
      for (const index in metadata) all[Number(index)] = metadata[index];
      return all;
    };
    return Object.values(this.schema.TypeContext.cache(State).types).map((Class) => [Class, fields(Class)]);
  }

  /** The number by which clients know an object. @param {Ref} ref @returns {number} */
  idOf(ref) {
    return ref[this.schema.$refId];
  }

  /** @param {Ref} ref @param {number} id */
  setId(ref, id) {
    Object.defineProperty(ref, this.schema.$refId, { value: id, enumerable: false, writable: true });
  }

  /** @param {Ref} state */
  #root(state) {
    return state[this.schema.$changes].root;
  }

  /** @param {Ref} state @returns {number} */
  nextId(state) {
    return this.#root(state).nextUniqueId;
  }

  /** @param {Ref} state @param {number} id */
  setNextId(state, id) {
    this.#root(state).nextUniqueId = id;
  }

  /** The elements of a set or collection with the indexes by which clients know them, and the next index. @param {Ref} set */
  indexed(set) {
    return { entries: [...set.$items], next: set.$refId };
  }

  /** @param {Ref} set @param {number} index */
  setNextIndex(set, index) {
    set.$refId = index;
  }

  /** @param {Ref} state @param {any} view @returns {SavedView} */
  saveView(state, view) {
    const items = view.iterable ? view.items.map((/** @type {Ref} */ ref) => this.idOf(ref)) : [];
    /** @type {SavedView} */
    const saved = { iterable: view.iterable, items, visible: [], tags: [], subscribed: [] };
    for (const tree of Object.values(this.#root(state).changeTrees)) {
      const id = this.idOf(tree.ref);
      let tags = 0;
      if (this.line === "0.17") {
        if (view.visible.has(tree)) saved.visible.push(id);
        tags = view.tags?.get(tree) ?? 0;
      } else {
        if (view.isVisible(tree)) saved.visible.push(id);
        if (view.isSubscribed(tree)) saved.subscribed.push(id);
        for (const tag of tree.tagViews?.keys() ?? []) if (view.hasTagOnTree(tree, tag)) tags |= tag;
      }
      if (tags !== 0) saved.tags.push([id, tags]);
    }
    return saved;
  }

  /** Marks exactly what was marked: `view.add` would also show the children of an object. @param {Ref} state @param {SavedView} saved */
  restoreView(state, { iterable, items, visible, tags, subscribed }) {
    const [view, root] = [new this.schema.StateView(iterable), this.#root(state)];
    const trees = root.changeTrees;
    for (const id of items) if (trees[id]) view.items.push(trees[id].ref);
    if (this.line === "0.17") {
      for (const id of visible) view.visible.add(trees[id]);
      view.tags = new WeakMap(tags.map(([id, mask]) => [trees[id], mask]));
    } else {
      view._bindRoot(root);
      for (const id of visible) view.markVisible(trees[id]);
      for (const [id, mask] of tags) view.addTag(trees[id], mask);
      for (const id of subscribed) view._setSubscribed(trees[id]);
    }
    return view;
  }

  /**
   * Calls `confirmed` when a client has confirmed its token and is to get the whole state. If that gives true, the client has an
   * older state, which the whole one does not fully replace.
   *
   * @param {Room} room
   * @param {(client: Client) => boolean} confirmed
   */
  onFullState(room, confirmed) {
    const send = room.sendFullState;
    room.sendFullState = (/** @type {Client} */ client) => {
      if (!confirmed(client)) return send.call(room, client);
      // Changes that the whole state has must not come again as a patch.
      const { state } = client;
      client.state = this.core.ClientState.JOINING;
      room.broadcastPatch();
      client.state = state;
      send.call(room, client);
      this.#repair(room, client);
    };
  }

  /**
   * Removes what a client kept from before its reconnection: fields that are unset now, and with 0.17 the elements of collections.
   *
   * @param {Room} room
   * @param {Client} client
   */
  #repair(room, client) {
    const { schema, core } = this;
    const { changeTrees } = this.#root(room.state);
    const fields = new Map(this.classes(room.state.constructor));
    /** @type {Array<[number, number[]]>} */
    let repairs = [];
    for (const { ref } of Object.values(changeTrees)) {
      const unset = fields.get(ref.constructor)?.filter((field) => !field.deprecated && (ref[field.name] ?? null) === null);
      const operations = unset?.map((field) => DELETE | field.index) ?? (this.line === "0.17" ? [CLEAR] : []);
      if (operations.length > 0) repairs.push([this.idOf(ref), operations]);
    }
    if (repairs.length === 0) return;
    const whole = Buffer.from(room._serializer.getFullState(client).subarray(1));
    if (room._serializer.hasFilters) {
      // A client complains of objects that it does not see.
      const decoder = new schema.Decoder(new room.state.constructor());
      decoder.decode(whole);
      repairs = repairs.filter(([id]) => decoder.root.refs.has(id));
    }
    const patch = [core.Protocol.ROOM_STATE_PATCH];
    for (const [id, operations] of repairs) {
      patch.push(SWITCH_TO_STRUCTURE);
      schema.encode.number(patch, id, { offset: patch.length });
      patch.push(...operations);
    }
    // In one patch with the clearing, the client finds its objects again by their ids.
    const refill = this.line === "0.17" ? [Buffer.from([SWITCH_TO_STRUCTURE, 0]), whole] : [];
    client.raw(Buffer.concat([Buffer.from(patch), ...refill]));
  }
}

module.exports = { Internals };
