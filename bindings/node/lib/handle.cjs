// What one presence, driver or program holds of a node: its own order of calls, and its share in when the node leaves.
// Owns: the calls as promises, and what Redis clients make of their arguments. Does not own: the node. Invariant: calls of one
// handle take effect in the order in which they were made, awaited or not.
"use strict";

const { checkCommand, checkMessage } = require("./client/arguments.cjs");
const { Bookkeeping } = require("./client/bookkeeping.cjs");
const { DirectAnswer, mayReadDirectly } = require("./client/direct-reads.cjs");
const { ListingOrder } = require("./client/listing-order.cjs");
const { Namespace } = require("./namespace.cjs");

/** How a command is to be done: the bits of `Manner` in `src/call.rs`. */
const BUFFERS = 1;
const BOUND = 2;
const PATIENT = 4;
const BACKGROUND = 8;
const INTERNAL = 16;

/** An argument as Redis clients send it. */
const word = (value) => {
  if (typeof value === "string" || value instanceof Uint8Array) return value;
  return value === null || value === undefined ? "" : String(value);
};

/** The words of a command. `flat` is slow, and only arrays and holes need it. */
const spread = (words, namespace) =>
  namespace.prefixKeys((words.some(Array.isArray) || words.includes(undefined) ? words.flat() : words).map(word));

class Handle {
  #isMarked = false;
  /** The number of the last command that later messages wait for, if it is a write. */
  #lastCommand = -1;
  /** The numbers of the commands and messages that a direct read must not overtake. @type {Set<number>} */
  #unanswered = new Set();
  /** How many writes of the driver are under way. */
  #driverWrites = 0;
  /** How many changes of subscriptions are under way. */
  #subscriptionCalls = 0;
  /** Whether this handle writes only the records of rooms or of Socket.IO, which never wait for the store. */
  isInternal = false;
  /** Set if a Colyseus server finds its rooms through this handle's driver. @type {import("./matchmaking/seating.cjs").Seating | undefined} */
  seating;

  constructor(shared, hasBuffers = false, namespace = Namespace.DEFAULT) {
    this.shared = shared;
    this.namespace = namespace;
    /** Whether commands and messages are checked. A presence takes whatever Redis clients take. */
    this.isStrict = false;
    this.listingOrder = ListingOrder.of(shared);
    this.number = shared.next();
    this.hasBuffers = hasBuffers;
    this.connect();
    this.books = new Bookkeeping(() => Boolean(shared.left));
    this.onMessage = () => {};
    this.onLost = () => {};
    /** @type {(name: string, ...details: any[]) => void} */
    this.onEvent = () => {};
    this.topics = () => [];
    shared.handles.add(this);
  }

  /** Whether this handle lets the node leave. From then on, it lives only as long as its owner keeps it. */
  get isMarked() {
    return this.#isMarked;
  }

  set isMarked(isMarked) {
    this.#isMarked = isMarked;
    this.shared.handles.keep(this, !isMarked);
  }

  connect() {
    this.lane = this.openLane(this.number, this.hasBuffers);
    this.driverLane = undefined;
  }

  openLane(number, hasBuffers) {
    return this.shared.native.lane(number, hasBuffers, this.namespace.db, this.namespace.keyPrefix);
  }

  /**
   * Uses the node again, for a server that starts after its shutdown, as it does for each suite of `@colyseus/testing`.
   * Returns a promise if the node had left, and so must join the cluster again.
   */
  rejoin() {
    this.isMarked = false;
    if (!this.shared.isGone) return undefined;
    this.shared.restart();
    return Promise.all([...this.shared.handles].flatMap((handle) => handle.topics().map((topic) => handle.subscribe(topic))));
  }

  /** Resolves when the node is in sync with its cluster and serves. */
  async ready() {
    await this.shared.ask((call) => this.shared.native.ready(call));
  }

  /** Resolves when all calls of this handle before it have ended. */
  async flush() {
    if (this.listingOrder.isHolding) await this.listingOrder.run(false, () => {});
    const lanes = [this.lane, this.driverLane].filter(Boolean);
    await Promise.all(lanes.map((lane) => this.shared.ask((call) => lane.flush(call))));
  }

  /** Uses the node no more; when nobody does, it leaves, after whoever waits for that has had the chance to ask. */
  mark() {
    if (this.isMarked) return;
    this.isMarked = true;
    setImmediate(() => {
      // A later leave waits for the calls of this handle only if it has not been collected.
      if (!this.shared.leaveUnused() && this.shared.calls.size > 0) this.shared.settle([this]).then(() => this);
    });
  }

  /** Uses the node no more. Resolves when what was asked is done and, unless others use it still, the node has left. */
  async leave() {
    this.isMarked = true;
    await (this.shared.leaveUnused() ?? this.shared.settle([this]));
  }

  /** Makes the node forget this handle, which must have no subscriptions. Its calls under way still end. */
  release() {
    this.shared.handles.delete(this);
    this.shared.updateHold();
  }

  /** Does a command; arrays among its words are spread. */
  command(words, manner = PATIENT) {
    const { shared } = this;
    return shared.askWithinLimit((call) => {
      if (this.isStrict) checkCommand(words);
      const all = spread(words, this.namespace);
      const isFirst = this.#unanswered.size === 0 && this.#subscriptionCalls === 0;
      const mayRead = isFirst && !shared.left && mayReadDirectly();
      const result = this.lane.command(call, all, this.isInternal ? manner | INTERNAL : manner, mayRead);
      if (Array.isArray(result)) return new DirectAnswer(result[0]);
      // A blocking pop can end before earlier writes, or wait forever.
      if (words[0] !== "BRPOP") this.#noteCommand(call, manner);
      // Fake timers of a game's tests can hold `queueMicrotask` back, but no promise.
      if (result === true) Promise.resolve().then(() => this.lane.endTurn());
    }, this.#unanswered);
  }

  /** Does several commands in one step; gives what each came to. */
  transaction(commands, manner = PATIENT) {
    return this.shared.askWithinLimit((call) => {
      if (!Array.isArray(commands)) throw new TypeError("a transaction must be an array of commands");
      if (this.isStrict) commands.forEach(checkCommand);
      this.lane.transaction(call, commands.map((words) => spread(words, this.namespace)), this.isInternal ? manner | INTERNAL : manner);
      this.#noteCommand(call, manner);
    }, this.#unanswered);
  }

  /** Makes later reads and messages wait for a queued command. @param {number} call @param {number} manner */
  #noteCommand(call, manner) {
    this.#unanswered.add(call);
    if (!(manner & BACKGROUND)) this.#lastCommand = call;
  }

  /** Returns a promise that resolves when a message would leave, unless no command can hold one up. */
  awaitWrites() {
    // The queue treats this like a message, and it has no effect.
    return this.shared.calls.has(this.#lastCommand) ? this.unsubscribe("colyseus:nothing") : undefined;
  }

  /** With `isExact`, the count is null unless every node has answered. */
  publish(channel, payload, isCounted = false, isExact = false) {
    return this.shared.askWithinLimit((call) => {
      if (this.isStrict) checkMessage(channel, payload);
      this.lane.publish(call, word(channel), word(payload), isCounted, isExact);
      this.#unanswered.add(call);
    }, this.#unanswered);
  }

  /** Publishes a message of Colyseus or its game after the earlier ones, and if need be after the earlier changes of listings. */
  publishInOrder(channel, payload, followsListings) {
    return this.listingOrder.run(followsListings, () => this.publish(channel, payload));
  }

  subscribe(name, isPattern = false) {
    return this.#countSubscription(this.shared.ask((call) => this.lane.subscribe(call, word(name), isPattern)));
  }

  unsubscribe(name, isPattern = false) {
    return this.#countSubscription(this.shared.ask((call) => this.lane.unsubscribe(call, word(name), isPattern)));
  }

  #countSubscription(done) {
    const end = () => this.#subscriptionCalls--;
    this.#subscriptionCalls++;
    done.then(end, end);
    return done;
  }

  /** Subscribes or unsubscribes without waiting for any other thread. Returns false if that is not possible now. */
  trySetSubscribed(name, isSubscribed) {
    return this.#subscriptionCalls === 0 && !this.shared.left && this.lane.trySetSubscribed(word(name), isSubscribed);
  }

  channels(pattern) {
    return this.shared.askWithinLimit((call) => this.lane.channels(call, word(pattern)));
  }

  request(channel, payload, timeoutMs, manner) {
    return this.shared.askWithinLimit((call) => this.lane.request(call, word(channel), word(payload), timeoutMs, manner));
  }

  /** Returns the queue of the driver, whose calls keep an order of their own, as on the connection of RedisDriver. */
  driverQueue() {
    this.shared.use();
    return (this.driverLane ??= this.openLane(this.shared.next(), false));
  }

  /** Makes a call of the driver. `DriverCall::parse` in `src/driver_call.rs` has the names. */
  drive(name, ...words) {
    const queue = this.driverQueue();
    return this.shared.askWithinLimit((call) => queue.driver(call, name, words));
  }

  /** Like `drive`, for a call that changes listings. */
  driveWrite(name, ...words) {
    const written = this.drive(name, ...words);
    const end = () => this.#driverWrites--;
    this.#driverWrites++;
    this.listingOrder.noteWrite(written);
    written.then(end, end);
    return written;
  }

  /** Does a command in the driver's queue, in one log entry with the driver call that `drive` makes. Returns both results. */
  commandWithDriver(words, drive) {
    const queue = this.driverQueue();
    const done = this.shared.askWithinLimit((call) => queue.command(call, spread(words, this.namespace), PATIENT | BACKGROUND));
    try {
      return [done, drive()];
    } finally {
      queue.endTurn();
    }
  }

  /** Returns the row of a room for a join, if this node's copy shows one at once. */
  trySeek(conditions, refused, { ahead, seats }) {
    return this.shared.left ? null : this.driverQueue().trySeek(conditions, refused, ahead, seats);
  }

  /** Returns the row of one of this process' rooms as the log has it, or null. */
  ownRow(roomId) {
    return this.driverQueue().ownRow(roomId);
  }

  get #mayDefer() {
    return this.#driverWrites === 0 && this.seating?.calls.isActive && !this.shared.left;
  }

  /** Returns true if the game's reads will see a row from now on, although it is only about to be written. */
  tryKeep(row) {
    return this.#mayDefer && this.driverQueue().tryKeep(row);
  }

  /** Writes the first listing of a room, with which a join's lock may end. */
  #list(name, listing, row) {
    const track = (...words) => this.shared.admission.track(this.driveWrite(...words));
    if (!this.seating || !listing) return track(name, row);
    return this.seating.list(listing, () => track(name, row), (lock) => track(`${name}AndUnlock`, row, JSON.stringify(lock)));
  }

  /** Lets the driver's writes and the saves of claims share one log entry, until all pending promise callbacks have run. */
  batchWithSaves() {
    const [{ shared }, queue] = [this, this.driverQueue()];
    if (shared.batchQueue) return;
    (shared.batchQueue = queue).beginTurn();
    const end = () => {
      shared.batchQueue = undefined;
      queue.endTurn();
    };
    Promise.resolve().then(() => process.nextTick(end));
  }

  /** Like `node.durable()`, but goes on waiting while the store is only slow, and resolves if there is none. */
  awaitSlowUpload() {
    const { native } = this.shared;
    return this.shared.ask((call) => native.awaitSlowUpload(call));
  }

  /** Returns whether `node.durable()` would wait for the store now. */
  needsUpload() {
    return this.shared.native.needsUpload();
  }

  driverHas(roomId) {
    return this.drive("has", roomId);
  }

  driverQuery(conditions, sort) {
    return this.drive("query", conditions, sort);
  }

  driverFindOne(conditions, sort) {
    return this.drive("findOne", conditions, sort);
  }

  driverFindByIds(roomIds) {
    return this.drive("findByIds", ...roomIds);
  }

  driverLocate(conditions, sort) {
    return this.drive("locate", conditions, sort);
  }

  driverLocateByIds(roomIds) {
    return this.drive("locateByIds", ...roomIds);
  }

  driverInsert(_roomId, row, listing) {
    if (listing) this.seating?.noteWrite(listing, row);
    return this.#list("insert", listing, row);
  }

  driverPersist(_roomId, row, listing, isNew) {
    if (listing) this.seating?.noteWrite(listing, row);
    if (this.#mayDefer && !isNew && this.driverQueue().tryDefer(row)) return Promise.resolve(true);
    return this.#list("persist", isNew && listing, row);
  }

  driverRemove(roomId) {
    const remove = () => this.driveWrite("remove", roomId);
    return this.seating ? this.seating.unlist(roomId, remove) : remove();
  }

  driverCleanup(processId) {
    return this.driveWrite("cleanup", processId);
  }

  driverClear() {
    return this.driveWrite("clear");
  }

  async status({ withMembers = true } = {}) {
    return JSON.parse(await this.shared.ask((call) => this.shared.native.status(call, withMembers)));
  }
}

exports.Handle = Handle;
exports.BACKGROUND = BACKGROUND;
exports.BUFFERS = BUFFERS;
exports.BOUND = BOUND;
exports.INTERNAL = INTERNAL;
exports.PATIENT = PATIENT;
exports.word = word;
