// Wraps the undocumented internals of `@colyseus/core` 0.17 and 0.18 that `quorate/colyseus` uses, and checks at
// startup that they exist. `schema.cjs` does the same for the schema library.
// Invariant: no file outside this folder names a private field of the core.
"use strict";

const { checkFeatures, missingOfColyseus } = require("./check.cjs");
const { QuorateError } = require("../../error.cjs");
const { interceptBoot } = require("./matchmaker.cjs");
const { postpone, restart } = require("../node/timers.cjs");
const { Trees } = require("./schema.cjs");

/** The major version of `@colyseus/schema` that each supported line needs. @type {Record<string, number>} */
const SCHEMAS = { 0.17: 4, 0.18: 5 };
const LINES = Object.keys(SCHEMAS);
/** How long an empty room is kept while it is created. The limit stops the timers of a room whose `onCreate` hangs. */
const CREATION_MAX_MS = 10 * 60_000;
/** The filter of each room handler's events. @type {WeakMap<object, Function>} */
const filters = new WeakMap();
/** The fields that `@colyseus/testing` adds to a room. */
const TESTING_FIELDS = ["_waitingForMessage", "_waitingForPatch", "_waitingForTimestep"];
// The methods through which the matchmaker asks a room about held seats. Other releases call them by these names.
const MAKE_WAY = "_quorateMakeWay";
const OFFER_WAY = "_quorateOfferWay";
const LATE_ROOM_FIELDS = [
  MAKE_WAY,
  OFFER_WAY,
  "state",
  "presence",
  "messages",
  "_listing",
  "_simulationInterval",
  "_autoDisposeTimeout",
  "_inputController",
  ...TESTING_FIELDS,
];
const HOOKS = ["onCreate", "onJoin", "onDrop", "onReconnect", "onLeave", "onDispose"];
const CLIENT_FIELDS = new Set([
  "id",
  "sessionId",
  "reconnectionToken",
  "state",
  "ref",
  "raw",
  "_enqueuedMessages",
  "_afterNextPatchQueue",
  "_numMessagesLastSecond",
  "_messageCountResetsAt",
  "_lastMessageTime",
  "_joinedAt",
  "_pendingFrames",
  "_pendingFrameClients",
  "_input",
  "_inputDecoder",
  "_inputBuffer",
  "_inputAccessor",
  "_reckonBaseline",
  "_lastInputReceivedAt",
  "_receivedInputCount",
  "_hasMalformedInput",
  "_writeWindow",
  "_inWindow",
]);
/** The built-in room methods with side effects, which must be intercepted while a room moves. */
const REMOTE_METHODS = /** @type {const} */ ([
  "_reserveSeat",
  "_reserveMultipleSeats",
  "checkReconnectionToken",
  "broadcast",
  "broadcastBytes",
  "disconnect",
  "kickClient",
  "lock",
  "unlock",
  "setMetadata",
  "setPrivate",
  "setMatchmaking",
]);

/**
 * @typedef {import("@colyseus/core").Room<{ state: any, client: Client }>} Room Private members are accessed as
 *   `room["_name"]`, which lets tsc check that they exist.
 */
/** @typedef {import("@colyseus/core").Client & import("@colyseus/core").ClientPrivate & { ref: Socket }} Client */
/**
 * The members of a client's WebSocket that this package uses. Colyseus types the socket only as an `EventEmitter`.
 *
 * @typedef {object} Socket
 * @property {number} readyState
 * @property {(bytes: Uint8Array, options?: object, done?: () => void) => void} send
 * @property {(code?: number, reason?: string) => void} close
 * @property {() => void} terminate
 * @property {() => void} [ping]
 * @property {(code: number) => void} onleave the room's `close` listener
 * @property {unknown} [_socket]
 * @property {boolean} [_closeFrameReceived]
 * @property {boolean} [isKicked] whether the server has begun the close that `closing` describes
 * @property {[code?: number, reason?: string]} [closing] the arguments of a deliberate close, which
 *   `player-socket.cjs` records
 */

class Internals {
  /** @type {Set<string | symbol> | undefined} */
  #roomKeys;
  /** @type {WeakMap<Room, Array<() => void>>} */
  #lateFrames = new WeakMap();

  /**
   * @param {any} core the module `@colyseus/core`
   * @param {any} schema the module `@colyseus/schema`
   * @param {string} version the version of `core`
   * @param {string} [schemaVersion]
   */
  constructor(core, schema, version, schemaVersion = "") {
    this.core = core;
    this.schema = schema;
    this.version = version;
    this.schemaVersion = schemaVersion;
    this.line = version.split(".").slice(0, 2).join(".");
    this.trees = new Trees(schema, this.line);
    this.isChecked = false;
  }

  /** The state of a client during its `onReconnect`. Early versions of 0.17 have none for that. */
  get returningState() {
    return this.core.ClientState.RECONNECTING ?? this.core.ClientState.JOINING;
  }

  /**
   * Why the schema library is too old for rooms to move, if it is. pnpm and Yarn only warn of such a pair, and plain
   * Colyseus may run with it.
   */
  get schemaMismatch() {
    const major = SCHEMAS[this.line];
    if (!(parseInt(this.schemaVersion) < major)) return undefined;
    return `Colyseus ${this.line} needs @colyseus/schema ${major}, but ${this.schemaVersion} is installed. Install @colyseus/schema@${major} in the server, and in each package that defines its state`;
  }

  /**
   * Throws if the installed Colyseus has an unsupported version, or lacks an internal member that this package uses.
   */
  check() {
    if (this.isChecked) return;
    const refuse = (/** @type {string} */ why) =>
      new QuorateError("CONFIG", `quorate/colyseus cannot work with @colyseus/core ${this.version}: ${why}`);
    if (!LINES.includes(this.line)) throw refuse(`it knows ${LINES.join(" and ")}`);
    if (parseInt(this.schemaVersion) > SCHEMAS[this.line])
      throw refuse(`it knows @colyseus/schema ${SCHEMAS[this.line]} there, but ${this.schemaVersion} is installed`);
    const missing = missingOfColyseus(this.core, this.schemaMismatch ? [] : this.trees.needs());
    if (missing.length > 0) throw refuse(`it lacks ${missing.join(", ")}`);
    if (!this.schemaMismatch) {
      checkFeatures(this.core, this.trees.missingFields());
      this.trees.keepMapIndexes();
      this.trees.allowAllMapKeys();
    }
    this.isChecked = true;
  }

  /** Returns the HTTP server of a `WebSocketTransport`. @param {any} transport @returns {import("node:http").Server | undefined} */
  httpOf(transport) {
    return transport?.wss && transport.server?.listenerCount("upgrade") ? transport.server : undefined;
  }

  /**
   * Calls `notify` whenever code begins to wait for the matchmaker's boot, and thus for the cluster. That code also
   * waits for the result.
   *
   * @param {any} server
   * @param {(isListen: boolean) => Promise<unknown> | void} notify `isListen` says that `listen` has come so far. Before
   *   that, it runs the game's `beforeListen` and connects to its database, either of which may hang.
   */
  onWaitForBoot(server, notify) {
    let isServerless = false;
    // `listen` stores the port just before it waits.
    const isListen = () => isServerless || server.port !== undefined;
    if (isListen() || !interceptBoot(this.core.matchMaker, () => notify(isListen()))) return void notify(true);
    const { serverless } = server;
    if (!serverless) return;
    server.serverless = () => {
      isServerless = true;
      return serverless.call(server);
    };
  }

  /** Calls `take` with the WebSocket of each player who connects. @param {any} transport @param {(socket: any) => void} take */
  onPlayerSocket(transport, take) {
    transport.wss.on("connection", (/** @type {unknown} */ socket, /** @type {any} */ request) => {
      if (request?.url?.includes("sessionId=")) take(socket);
    });
  }

  /** Accepts a WebSocket without telling Colyseus. @param {any} transport @param {unknown[]} event the arguments of `upgrade` @param {Function} accepted */
  upgrade(transport, event, accepted) {
    transport.wss.handleUpgrade(...event, accepted);
  }

  /**
   * Defines the global `WebSocket` if Colyseus needs it and the runtime lacks it. Colyseus reads it in each
   * reconnection, and would end the connection.
   *
   * @param {any} transport a `WebSocketTransport`
   */
  provideWebSocket(transport) {
    if ("WebSocket" in globalThis || !/\bWebSocket\.OPEN/.test(String(this.core.Room))) return;
    const value = transport.wss.options.WebSocket;
    Object.defineProperty(globalThis, "WebSocket", { value, configurable: true, writable: true });
  }

  /**
   * Resolves to a server's transport. This is async because Colyseus loads the default transport after the constructor
   * returns.
   *
   * @param {any} server
   */
  async transportOf(server) {
    return server._onTransportReady;
  }

  /**
   * Emits the events of the handler for room type `name` only if `filter` returns true.
   *
   * @param {string} name
   * @param {(event: string, room: Room) => boolean} filter
   */
  filterEvents(name, filter) {
    const handler = this.core.matchMaker.getAllHandlers()[name];
    if (filters.get(handler) === filter) return;
    filters.set(handler, filter);
    handler.emit = (/** @type {any[]} */ ...words) =>
      filter(words[0], words[1]) && Object.getPrototypeOf(handler).emit.apply(handler, words);
  }

  /**
   * Replaces the listing of a stopped room, so that the pending request to create it returns another room.
   *
   * @param {Room} room
   * @param {object} listing
   */
  answerWith(room, listing) {
    room["_listing"] = listing;
  }

  /**
   * Returns the name, class and default options of each room type that the server defines.
   *
   * @returns {Array<[string, any, object]>}
   */
  definitions() {
    return Object.entries(this.core.matchMaker.getAllHandlers()).map(([name, handler]) => [
      name,
      handler.klass,
      handler.options ?? {},
    ]);
  }

  /** Calls `begin` at the start of the creation of any room. @param {() => void} begin */
  beforeEachRoom(begin) {
    /** @type {Room} */
    const prototype = this.core.Room.prototype;
    const init = prototype["__init"];
    prototype["__init"] = function () {
      begin();
      return init.call(this);
    };
  }

  /**
   * Lets `run` act before and after Colyseus sets up a constructed room. In that step, Colyseus may wrap the room's own
   * hooks and its clock, for plugins and for `onUncaughtException`. It must find only the game's functions there.
   *
   * @param {Room} room
   * @param {(setUp: () => void) => void} run
   */
  aroundSetUp(room, run) {
    const init = room["__init"];
    room["__init"] = () => run(() => init.call(room));
  }

  /**
   * Counts the collections and objects whose history the room records with `Rewind`, Colyseus' lag compensation. A
   * restored room tracks only those that `onCreate` attaches, so a room cannot move if this count has grown since.
   * Returns undefined if no field of the room holds a `Rewind`.
   *
   * @param {Room} room
   */
  rewoundCount(room) {
    const { Rewind } = this.core;
    let count;
    for (const key of Rewind ? Object.keys(room) : []) {
      const field = this.#roomKeys?.has(key) ? undefined : Object.getOwnPropertyDescriptor(room, key)?.value;
      if (field instanceof Rewind) count = (count ?? 0) + field.groups.length;
    }
    return count;
  }

  /** Creates a room in this process. @param {string} name @param {object} options */
  createHere(name, options) {
    return this.core.matchMaker.handleCreateRoom(name, options);
  }

  /** @param {Room} room */
  listing(room) {
    return room["_listing"];
  }

  /** @param {Room} room */
  isLockedByGame(room) {
    return room.locked && room["_lockedExplicitly"];
  }

  /**
   * Wraps seat reservation to wait for `save` before the player gets the response, so that the reservation survives a
   * crash.
   *
   * @param {Room} room
   * @param {() => void} prepare runs before Colyseus writes the listing
   * @param {() => Promise<unknown>} save
   */
  saveReservations(room, prepare, save) {
    const reserve = room["_reserveSeat"];
    room["_reserveSeat"] = async (/** @type {any[]} */ ...words) => {
      const [sessionId, , , , isForReconnection] = words;
      if (isForReconnection) return reserve.apply(room, words);
      prepare();
      const before = room["_reservedSeats"][sessionId];
      const reserving = reserve.apply(room, words);
      // Colyseus records the seat synchronously, so the save can run alongside the listing write. If the game overrides
      // the method, wait for it to finish first.
      const isTaken =
        reserve === this.core.Room.prototype["_reserveSeat"] && room["_reservedSeats"][sessionId] !== before;
      const saving = isTaken ? save() : undefined;
      const isReserved = await reserving;
      if (isReserved) await (saving ?? save());
      return isReserved;
    };
  }

  /**
   * Makes each reservation for a new player wait for the promise that `prepare` may return. False refuses it.
   *
   * @param {Room} room
   * @param {(sessionId: string, options: unknown, auth: unknown) => Promise<boolean> | undefined} prepare
   */
  delayReservations(room, prepare) {
    const reserve = room["_reserveSeat"];
    room["_reserveSeat"] = (/** @type {any[]} */ ...words) => {
      const [sessionId, options, auth, , isForReconnection] = words;
      const prepared = isForReconnection ? undefined : prepare(sessionId, options, auth);
      return prepared
        ? prepared.then((mayEnter) => mayEnter && reserve.apply(room, words))
        : reserve.apply(room, words);
    };
  }

  /** Returns whether Colyseus sends the room's time to clients. @param {Room} room */
  sendsTime(room) {
    return room["_inputController"] !== undefined;
  }

  /** Reservations whose players are not in the room yet. @param {Room} room @returns {Array<[string, unknown, unknown]>} */
  reservations(room) {
    const open = Object.entries(room["_reservedSeats"]).filter(([, seat]) => !seat[3]);
    return open.map(([sessionId, [options, auth]]) => [sessionId, options, auth]);
  }

  /** @param {Room} room @param {Map<string, unknown>} seated the session ids that do not count */
  hasReservations(room, seated) {
    return Object.keys(room["_reservedSeats"]).some((sessionId) => !seated.has(sessionId));
  }

  /** Returns the reservation of a new player. @param {Room} room @param {string} sessionId @returns {[string, unknown, unknown] | undefined} */
  reservationOf(room, sessionId) {
    if (!this.isReserved(room, sessionId)) return undefined;
    const [options, auth, , isForReconnection] = room["_reservedSeats"][sessionId];
    return isForReconnection ? undefined : [sessionId, options, auth];
  }

  /** Returns a new client for the connection of one whose join has failed. @param {Client} client @returns {Client} */
  anew(client) {
    this.ignoreClose(client);
    return Reflect.construct(client.constructor, [client.sessionId, client.ref]);
  }

  /** @param {Room} room @param {string} sessionId */
  isReserved(room, sessionId) {
    return Object.hasOwn(room["_reservedSeats"], sessionId);
  }

  /** Whether a player is between its reservation and the end of `onJoin`. @param {Room} room */
  isJoining(room) {
    const seats = room["_reservedSeats"];
    return Object.getOwnPropertyNames(seats).some((sessionId) => seats[sessionId][2] && !seats[sessionId][3]);
  }

  /** Whether the room waits for a reconnection with this token. @param {Room} room @param {string} token */
  awaitsToken(room, token) {
    return Object.hasOwn(room["_reconnections"], token);
  }

  /**
   * Marks a client as fully joined, so that `allowReconnection` accepts it even if it disconnected before confirming
   * its reconnection.
   *
   * @param {Client} client
   */
  countAsJoined(client) {
    client._enqueuedMessages = undefined;
  }

  /**
   * Makes Colyseus treat a connection that closed in the middle of a reconnection as a drop.
   *
   * @param {Client} client
   */
  countAsDropped(client) {
    client.state = this.core.ClientState.LEAVING;
  }

  /** Returns whether Colyseus will call a hook for a client that leaves now. @param {Room} room @param {Client} client @param {number} code */
  hasHookFor(room, client, code) {
    const { CloseCode, ClientState } = this.core;
    const isDrop = code !== CloseCode.CONSENTED && client.state !== ClientState.RECONNECTING;
    return Boolean(room.onLeave || (isDrop && room.onDrop));
  }

  /** Makes Colyseus call `onLeave` for a client that is about to leave, even if it has `onDrop`. @param {Client} client */
  skipOnDrop(client) {
    client.state = this.core.ClientState.RECONNECTING;
  }

  /**
   * Adds a restored client to the room and to the listing's count, without running `onJoin`.
   *
   * @param {Room} room
   * @param {Client} client
   */
  seat(room, client) {
    room.clients.push(client);
    room["_listing"].clients += 1;
  }

  /**
   * Cancels the timer with which a new room waits for its first player, as a join would. While that timer is set,
   * Colyseus does not dispose of the room, even after `disconnect()`.
   *
   * @param {Room} room
   */
  endWaitForFirstPlayer(room) {
    clearTimeout(room["_autoDisposeTimeout"]);
    Object.assign(room, { _autoDisposeTimeout: undefined });
  }

  /**
   * Postpones that timer until `beginWaitForFirstPlayer`, because a creation may wait long for the cluster. Colyseus would
   * dispose of the room, but then still list it, and its players would get no patch.
   *
   * @param {Room} room
   */
  postponeWaitForFirstPlayer(room) {
    postpone(room["_autoDisposeTimeout"], CREATION_MAX_MS);
  }

  /** @param {Room} room */
  beginWaitForFirstPlayer(room) {
    restart(room["_autoDisposeTimeout"]);
  }

  /** Keeps a late `unlock` from putting a disposed room back into the matchmaker's table. @param {Room} room */
  keepDisposed(room) {
    room["_events"].once("dispose", () => room["_events"].removeAllListeners("unlock"));
  }

  /** Does what Colyseus does when a connection ends. @param {Room} room @param {Client} client @param {number} code @returns {Promise<void>} */
  drop(room, client, code) {
    return room["_onLeave"](client, code);
  }

  /**
   * Cancels the reservation timeouts and forgets pending reconnections. Their promises never settle.
   *
   * @param {Room} room
   */
  abandonSeats(room) {
    Object.values(room["_reservedSeatTimeouts"]).forEach((timer) => clearTimeout(timer));
    room["_reconnections"] = {};
  }

  /**
   * Replaces the timer with which Colyseus gives up a seat that `allowReconnection` keeps.
   *
   * @param {Room} room
   * @param {string} sessionId
   * @param {NodeJS.Timeout} timer
   */
  replaceSeatTimer(room, sessionId, timer) {
    clearTimeout(room["_reservedSeatTimeouts"][sessionId]);
    room["_reservedSeatTimeouts"][sessionId] = timer;
  }

  /** Returns the stream under a client's WebSocket. @param {Client} client */
  socketOf({ ref }) {
    return /** @type {import("node:stream").Duplex} */ (ref._socket);
  }

  /** @param {Socket} socket */
  hasPeerClosed(socket) {
    return Boolean(socket._closeFrameReceived);
  }

  /** Returns the node that forwards a client's connection, if any. @param {Client} client @returns {string | undefined} */
  forwarderOf({ ref }) {
    return /** @type {any} */ (ref._socket)?.peer;
  }

  /** Adds players to the statistics of this process. @param {number} count */
  countPlayers(count) {
    const { stats } = this.core.matchMaker;
    stats.local.ccu += count;
    stats.persist();
  }

  /** Whether the game has ended the room. @param {Room} room */
  isDisposing(room) {
    return room["_internalState"] === this.core.RoomInternalState.DISPOSING;
  }

  /** Calls `begin` just before Colyseus disposes of a room. @param {Room} room @param {() => void} begin */
  beforeDisposal(room, begin) {
    room["_events"].prependOnceListener("dispose", begin);
  }

  /** Disposes of a room whose creation has failed. @param {Room} room */
  discard(room) {
    room["_events"].emit("dispose");
  }

  /** Stops a room at once, without touching its listing. Resolves when Colyseus has forgotten it. @param {Room} room @param {number} code */
  stop(room, code) {
    room["_listing"].roomId = undefined;
    this.countPlayers(-Object.keys(room["_reconnections"]).length);
    this.abandonSeats(room);
    const stopped = this.core.Room.prototype.disconnect.call(room, code);
    room["_events"].emit("dispose");
    return stopped;
  }

  /** Restores a saved seat reservation. @param {Room} room @param {[string, unknown, unknown]} reservation */
  reserve(room, [sessionId, options, auth]) {
    return this.core.Room.prototype["_reserveSeat"].call(room, sessionId, options, auth);
  }

  /** Returns the fields that the game has given its room. @param {Room} room */
  fieldsOfRoom(room) {
    this.#roomKeys ??= new Set([
      ...Object.keys(new this.core.Room()),
      ...Object.getOwnPropertyNames(this.core.Room.prototype),
      ...LATE_ROOM_FIELDS,
      ...HOOKS,
    ]);
    return Reflect.ownKeys(room).filter((key) => !this.#roomKeys?.has(key));
  }

  /** Returns `auth`, `userData`, `view` and the fields that the game has given a client. @param {Client} client */
  fieldsOfClient(client) {
    return Object.keys(client).filter((key) => !CLIENT_FIELDS.has(key));
  }

  /** Returns the objects that Colyseus has made for a room, by name. @param {Room} room @returns {Array<[string, unknown]>} */
  belongingsOf(room) {
    return Object.entries({
      clock: room.clock,
      clients: room.clients,
      presence: room.presence,
      listing: room["_listing"],
      inputs: room["_inputController"]?.api,
    });
  }

  /** Returns the timer of the game loop. @param {Room} room */
  loopOf(room) {
    return room["_simulationInterval"];
  }

  /**
   * Unregisters a cancelled game loop. Without a loop, Colyseus ticks the room's clock when it sends patches.
   *
   * @param {Room} room
   * @param {unknown} timer
   */
  forgetLoop(room, timer) {
    if (room["_simulationInterval"] === timer) room["_simulationInterval"] = undefined;
  }

  /** Resets the client's message counter for `maxMessagesPerSecond`. @param {Client} client */
  forgetRate(client) {
    client._numMessagesLastSecond = 0;
  }

  /**
   * Redirects the room's client messages to `take`. Returns a function that calls the previous handler.
   *
   * @param {Room} room
   * @param {(client: Client, bytes: Buffer) => void} take
   */
  divertMessages(room, take) {
    const own = Object.hasOwn(room, "_onMessage") && room["_onMessage"];
    room["_onMessage"] = take;
    // Look the method up on each call, because simulated latency and `@colyseus/testing` replace it on the prototype.
    return (/** @type {Client} */ client, /** @type {Buffer} */ bytes) =>
      (own || Object.getPrototypeOf(room)._onMessage).call(room, client, bytes);
  }

  /** @param {Room} room @param {(client: Client, options: { reconnectionToken?: string, skipHandshake?: boolean }, join: (client: Client) => Promise<void>) => Promise<void>} take */
  divertJoins(room, take) {
    const join = room["_onJoin"];
    room["_onJoin"] = (/** @type {any[]} */ ...[client, context, options]) =>
      take(client, options ?? {}, (chosen) => join.call(room, chosen, context, options));
  }

  /**
   * Redirects the room's leaves to `take`. Returns the previous handler.
   *
   * @param {Room} room
   * @param {(client: Client, code: number) => Promise<void>} take
   * @returns {(client: Client, code: number) => Promise<void>}
   */
  divertLeaves(room, take) {
    const leave = room["_onLeave"].bind(room);
    room["_onLeave"] = take;
    return leave;
  }

  /** Replaces the room's `close` listener on a joined client's socket. @param {Client} client @param {(code: number) => void} take */
  divertClose(client, take) {
    const { ref } = client;
    if (!ref.listeners("close").includes(ref.onleave)) return;
    this.ignoreClose(client);
    ref.once("close", (ref.onleave = take));
  }

  /**
   * Makes Colyseus queue outgoing messages for a client until it acknowledges its next join. Returns the queue.
   *
   * @param {Client} client
   * @returns {Uint8Array[]}
   */
  beginQueue(client) {
    client.state = this.core.ClientState.JOINING;
    return (client._enqueuedMessages ??= []);
  }

  /** Sends a frame after the room's next patch, to a client that Colyseus has not set up. @param {any} room @param {Pick<Client, "raw">} client @param {Uint8Array} bytes */
  sendAfterPatch(room, client, bytes) {
    if (room._afterNextPatchQueue) return void room._afterNextPatchQueue.push([client, [bytes]]);
    if (!room._flushPendingClientFrames || !room.state || !room.patchRate) return client.raw(bytes);
    this.lateFramesOf(room).push(() => client.raw(bytes));
  }

  /** Returns the list of the calls that follow a room's next patch. @param {any} room */
  lateFramesOf(room) {
    const known = this.#lateFrames.get(room);
    if (known) return known;
    /** @type {Array<() => void>} */
    const sends = [];
    this.#lateFrames.set(room, sends);
    const flush = room._flushPendingClientFrames;
    if (flush)
      room._flushPendingClientFrames = () => {
        if (sends.length > 0) for (const send of sends.splice(0)) send();
        flush.call(room);
      };
    return sends;
  }

  /** @param {Client} client @returns {Uint8Array[] | undefined} */
  queueOf(client) {
    return client._enqueuedMessages;
  }

  /**
   * Removes the room's `close` listener from a client's socket, so that closing it does not count as leaving.
   *
   * @param {Client} client
   */
  ignoreClose({ ref }) {
    ref.removeListener("close", ref.onleave);
  }

  /**
   * Returns the room's client with this session id, if it has finished joining and is connected through `socket`.
   *
   * @param {Room} room
   * @param {string} sessionId
   * @param {unknown} socket
   */
  clientOn(room, sessionId, socket) {
    const client = room?.clients.getById(sessionId);
    return client?.ref._socket === socket && client?.state === this.core.ClientState.JOINED ? client : undefined;
  }

  /** Resets the count of a player's unanswered pings. @param {Room} room @param {string} sessionId @param {unknown} socket */
  excusePings(room, sessionId, socket) {
    const client = this.clientOn(room, sessionId, socket);
    if (client) Reflect.set(client.ref, "pingCount", 0);
  }

  /**
   * Moves the connection of `fresh` into the existing `client`, and sets up Colyseus to treat the join as a
   * reconnection. The game's references to `client` stay valid, and it keeps its token and its index in `room.clients`.
   *
   * @param {Room} room
   * @param {Client} client
   * @param {Client} fresh
   */
  revive(room, client, fresh) {
    const { sessionId, reconnectionToken, _enqueuedMessages } = client;
    Object.assign(Object.setPrototypeOf(client, Object.getPrototypeOf(fresh)), fresh, { _enqueuedMessages });
    // Colyseus calls this synchronously after it appends the client to `room.clients`. Remove that duplicate, and
    // restore the token.
    const resolve = () => {
      room.clients.length -= 1;
      client.reconnectionToken = reconnectionToken;
      client.state = this.returningState;
      delete room["_reservedSeats"][sessionId];
      delete room["_reconnections"][reconnectionToken];
    };
    room["_reservedSeats"][sessionId] = [true, client.auth, false, true];
    room["_reconnections"][reconnectionToken] = [sessionId, { resolve }];
    return client;
  }

  /**
   * Returns the encoded full state as a client sees it, without the leading protocol byte.
   *
   * @param {Room} room
   * @param {Client} client
   */
  wholeState(room, client) {
    return Buffer.from(room["_serializer"].getFullState(client).subarray(1));
  }

  /** @param {Room} room @returns {{ applyPatches: (...words: any[]) => boolean }} */
  serializerOf(room) {
    return room["_serializer"];
  }

  /** Redirects the messages that the game sends to a client. @param {Client} client @param {Client["enqueueRaw"]} take */
  divertSends(client, take) {
    Object.defineProperty(client, "enqueueRaw", { value: take, configurable: true, writable: true });
  }

  /** Calls `sent` between a joining client's state and its queued messages. @param {Room} room @param {(client: Client) => void} sent */
  afterFullState(room, sent) {
    const send = room["sendFullState"];
    room["sendFullState"] = (/** @type {Client} */ client) => {
      send.call(room, client);
      sent(client);
    };
  }

  /**
   * Calls `confirmed` when a client acknowledges its join, and then lets `copies` send it the state.
   *
   * @param {Room} room
   * @param {import("../../colyseus/state/client-copies.cjs").Copies} copies
   * @param {(client: Client) => boolean} confirmed returns whether the client has reconnected
   */
  onConfirmed(room, copies, confirmed) {
    const { ClientState, Protocol } = this.core;
    const handle = this.divertMessages(room, (client, bytes) => {
      if (!room.state && bytes[0] === Protocol.JOIN_ROOM && client.state === ClientState.JOINING) confirmed(client);
      handle(client, bytes);
    });
    const send = room["sendFullState"];
    room["sendFullState"] = (/** @type {Client} */ client) =>
      copies.send(client, confirmed(client), () => send.call(room, client));
  }
}

exports.Internals = Internals;
exports.MAKE_WAY = MAKE_WAY;
exports.OFFER_WAY = OFFER_WAY;
exports.REMOTE_METHODS = REMOTE_METHODS;
