// Finds the room for `join` and `joinOrCreate` in fewer steps than Colyseus would take.
//
// Colyseus awaits each of its steps before the next, and with Redis each is a round trip. It searches with a
// linearizable read, and calls the room to reserve the seat. If it finds no room, it takes a lock, searches again,
// reads the processes' counts, creates a room and releases the lock. If a room refuses the seat, it sleeps for up to
// 800 ms and starts over.
//
// Here the room's own process checks each seat against the search's conditions, so the search may use a copy that is
// out of date. At worst the room refuses, and the reply to Colyseus is a promise of a seat in the next room. The first
// search of `joinOrCreate` also takes the lock and creates the room, so Colyseus always finds one and never reaches its
// own lock.
//
// Keeping the listings in one process would be cheaper still, but they would no longer be in the log or at the Redis
// port. The price of this design is that the driver must recognize a join by the source text of Colyseus
// (`internals/colyseus/joins.cjs`).
//
// # The steps
//
// The package's ARCHITECTURE.md follows a join through the files. `driver.cjs` calls `joinOf` and `find` for the
// search. `calls.cjs` calls `stepOf` in the player's process and `serve` in the room's. A game with a movable room
// takes none of these steps; `joinOf` lists all such cases.
//
// Suppose that a player asks process A, and the room is in process B.
//
// - For a join, A searches its own copy and calls the room. That is one round trip. The join and its leave need no log
//   entry, or two while something reads `clients` (see `src/node/game_rooms/deferred` of the workspace).
// - For a creation, A takes the lock and searches. It calls B, which lists the room and releases the lock. A then calls
//   the room. That is four round trips, or two if B is A, and three log entries including the leave.
//
// A light node has no copy, so its search takes a round trip to its gateway. It skips that if its last search has found
// a room with at least 16 free seats.
//
// A copy can show that a room exists, but never that there is none. So a process makes a linearizable search before it
// creates a room, or tells a player that there is no room. Searches with `sortBy` are linearizable too, and so are the
// game's own calls of `matchMaker.query` and `findOneRoomAvailable`.
//
// The lock is Colyseus' own counter in the hash `ch:<room name>`, and `src/node/game_rooms/matchmaking.rs` of the workspace takes
// it. It only avoids needless rooms. As in Colyseus it expires after a second, so a holder that dies delays the players
// of its filter by that much. `room-queue.cjs` lets joins share a search, and `new-rooms.cjs` releases the lock.
//
// Invariants: a room from a copy is tried only if its process checks the seat. Only a current read shows that there is
// no room.
"use strict";

const { performance } = require("node:perf_hooks");
const { nextTick } = require("node:process");
const { isCreation, isRefusal, optionsOf, reservationIdOf, successWith } = require("../internals/colyseus/ipc.cjs");
const { Crowds } = require("./crowds.cjs");
const { NewRooms } = require("./new-rooms.cjs");
const { Phases } = require("./outage-retries.cjs");
const { ROOM_COUNTS } = require("./room-counts.cjs");
const { RoomQueue } = require("./room-queue.cjs");
const { matchesPlainly } = require("./search.cjs");

/** After this many refusals, a join goes on in Colyseus' way. */
const REFUSALS_MAX = 256;
/** A room with fewer free seats is searched for each time, so that the players of all processes fill the same one. */
const LARGE_SEATS_MIN = 16;
/** How many such rooms are remembered, and the longest conditions for one, in characters. */
const [LARGE_ROOMS_MAX, CONDITIONS_MAX] = [256, 1_024];
/** How long a room that a search has returned waits for Colyseus to reserve the seat. */
const OFFER_MS = 10_000;
/** The conditions that Colyseus adds to the filter of each join. */
const TAKES_PLAYERS = { locked: false, private: false };

/** @typedef {import("./room-queue.cjs").Offer} Offer */
/** @typedef {import("./room-queue.cjs").Found} Found */
/** @typedef {import("./new-rooms.cjs").Order} Order */
/**
 * One call of `join` or `joinOrCreate`.
 *
 * @typedef {object} Join
 * @property {boolean} mayCreate
 * @property {any} options the client's
 * @property {Record<string, unknown>} filters
 * @property {Record<string, any>} conditions
 * @property {import("./search.cjs").Search} search
 * @property {string[]} refused the ids of the rooms that have no seat for it
 * @property {number} [seatsOfRefusal] how many players the last of those had. A game may lock a room before it is full.
 * @property {number | null} [listedSeats] the `maxClients` of the last room tried. A refusal without a link has no count.
 * @property {{ since: number, turns: number }} [wait] how long it has waited for a new room
 * @property {boolean} [needsCurrent] whether it has met a room whose process could not check the seat
 */
/** The row that Colyseus holds for a join. @typedef {Offer & { join: Join, at: number, words?: unknown[] }} Seat */

/** Makes the row that Colyseus holds describe another room. @param {any} row @param {any} other */
function overwrite(row, other) {
  for (const name of Object.keys(row)) delete row[name];
  Object.assign(row, other);
}

/**
 * Returns room counts with those of one process at the end. Among the processes with the fewest rooms, Colyseus chooses
 * the last, and a room in the player's own process needs no calls.
 *
 * @param {string[]} counts fields and values
 * @param {string} processId
 */
function withLast(counts, processId) {
  const at = counts.findIndex((word, index) => index % 2 === 0 && word === processId);
  return at < 0 ? counts : [...counts.slice(0, at), ...counts.slice(at + 2), ...counts.slice(at, at + 2)];
}

class Seating {
  newRooms = new NewRooms();
  #crowds = new Crowds();
  /** @type {Map<string, RoomQueue>} */
  #queues = new Map();
  /** The last result of each search, by its conditions. @type {Map<string, any>} */
  #largeRooms = new Map();
  /** The rows for which Colyseus is about to call another process. @type {Seat[]} */
  #seats = [];
  /** The rooms that are being created for joins, until Colyseus has chosen their process. @type {Map<Order, Join>} */
  #unplaced = new Map();
  /** Whether the last room that was found is in a process that checks no seats. The next one then likely is too. */
  #prefersCurrent = false;
  /** @type {Promise<unknown>} */
  #lastCheck = Promise.resolve();
  /** The JSON with which each listing of this process was last written, unless it was removed since. @type {WeakMap<object, string>} */
  #written = new WeakMap();

  /** @param {import("../internals/colyseus/joins.cjs").JoinInternals} internals @param {any} presence @param {any} driver */
  constructor(internals, presence, driver) {
    this.internals = internals;
    this.matchMaker = internals.matchMaker;
    this.presence = presence;
    this.driver = driver;
    /** @type {import("./calls.cjs").Calls} */
    this.calls = presence.calls;
  }

  /**
   * Returns the join that has made a search, unless it must take Colyseus' own steps. Some or all of those remain in
   * these cases:
   *
   * - The game has a movable room. A room's next process must get the calls that the last one has missed, so all calls
   *   are published.
   * - Colyseus is 0.15 or inside a bundle, or its joins have code that this release does not know, as after a patch.
   * - The game has replaced `getFilterOptions`, or changes the conditions on their way to the driver.
   * - The fleet has more than 32 nodes, and therefore no links. Calls are published, and searches are linearizable. A new
   *   room still takes the shorter steps.
   * - The room is in a process without a link, such as one that uses the Redis port. That process checks no seat, so
   *   the search is linearizable.
   * - A filter value or a sort order can be compared only in JavaScript, so the replica cannot choose the room.
   * - A function around `findOne` awaits the listing. It may read the count of clients, or reject the room.
   * - The cluster is halted, or a process does not answer (`unresponsive.cjs`).
   *
   * With Colyseus' own steps, a join takes two round trips and a creation eight, and each takes one more while something
   * reads `clients`. Messages wait for the earlier writes of their presence, including the unlock that ends a creation.
   *
   * @param {NodeJS.CallSite} site
   * @param {Record<string, any>} conditions
   * @param {object | undefined} sort
   * @returns {Join | undefined}
   */
  joinOf(site, conditions, sort) {
    const join = this.internals.joinAt(site, conditions);
    const { driver } = this;
    if (!join || !this.calls.isActive || !driver.unresponsive.isEmpty || this.calls.isSuspended()) return undefined;
    if (Phases.of(driver.handle.shared).isHalted) return undefined;
    /** @type {import("./search.cjs").Search} */
    const search = driver.plan(conditions, sort);
    // The addon would sort by metadata, which Colyseus 0.16 does not.
    const isJudged = search.isPlain && (search.usesMetadata || search.order.every(([name]) => name === "clients"));
    const isForSeat = matchesPlainly(conditions, TAKES_PLAYERS, false);
    return isJudged && isForSeat ? { ...join, conditions, search, refused: [] } : undefined;
  }

  /**
   * Returns a room for a join. `usualSearch` stands in if this class cannot go on.
   *
   * @param {Join} join
   * @param {() => Promise<any>} usualSearch
   */
  async find(join, usualSearch) {
    const { admission } = this.driver.handle.shared;
    const offer = await this.#crowds.during(join, async () =>
      this.#choose(join, await admission.admit(() => this.#look(join), join.search.words[0])),
    );
    if (offer.isUnsupported) return usualSearch();
    if (!offer.row) return undefined;
    // Colyseus 0.16 gives the creator of a room its live listing.
    const row = offer.isCreator ? offer.row : this.driver.row({ ...offer.row });
    this.#expectCall({ ...offer, row }, join);
    return row;
  }

  /** Takes the first look for a join. Without a result, it must queue. @param {Join} join @returns {Promise<Offer | undefined>} */
  async #look(join) {
    const accuracy = this.#accuracyFor(join);
    const place = this.#crowds.placeOf(join);
    const text = accuracy === "local" && this.driver.handle.trySeek(join.search.words[0], join.refused, place);
    if (text) return { row: JSON.parse(text) };
    const known = accuracy === "local" && join.mayCreate && this.#largeRooms.get(join.search.words[0]);
    if (known && !join.refused.includes(String(known.roomId))) return { row: known, isRemembered: true };
    // A sorted search must not share the result of one that began earlier.
    if (join.mayCreate && join.search.order.length === 0) return undefined;
    const found = await this.#seek(join, join.refused, { place });
    return found.row || !join.mayCreate ? found : undefined;
  }

  /** Goes through rooms until one is worth the call for a seat. @param {Join} join @param {Offer | undefined} first @returns {Promise<Offer>} */
  async #choose(join, first) {
    const { admission } = this.driver.handle.shared;
    for (let next = first; join.refused.length < REFUSALS_MAX; next = await this.#look(join)) {
      const offer = next ?? (await this.#queueOf(join).add(join));
      if (!offer.row || offer.isCreator) return offer;
      // A large room is offered to all who have waited for it at once.
      if (!next) await admission.awaitTurn();
      const { roomId, processId, maxClients } = offer.row;
      join.listedSeats = maxClients;
      if (processId === this.matchMaker.processId) {
        const conditions = await new Promise((resolve) => this.#prepareCheck(String(roomId), join.conditions, resolve));
        await this.#awaitCheck();
        if (this.#hasSeat(roomId, conditions, offer.isRemembered))
          return { row: (!this.driver.booted && this.#copyOfListing(roomId)) || offer.row };
        join.seatsOfRefusal = this.#playersIn(roomId);
      } else {
        this.#prefersCurrent = !this.calls.checksSeats(processId);
        if (!this.#prefersCurrent && !join.needsCurrent) return offer;
        join.needsCurrent = true;
        if (!offer.isCurrent) continue;
        if (join.search.confirms(offer.row)) return offer;
      }
      this.#largeRooms.delete(join.search.words[0]);
      join.refused.push(String(roomId));
      await admission.awaitTurn();
    }
    return { isUnsupported: true };
  }

  /**
   * Colyseus reserves a seat in its own process without the presence, in the promise callbacks after the search. So each
   * check waits until those of the last one have run.
   */
  #awaitCheck() {
    return (this.#lastCheck = this.#lastCheck.then(() => new Promise((resolve) => nextTick(resolve))));
  }

  /**
   * Waits until a room of this process can check a seat. Then calls `check` with the conditions that are left.
   *
   * If the room differs from the game's filter, either the search's copy was out of date, or the room differs from its
   * stored listing, as with a value that has `toJSON`. A current read tells which.
   *
   * @param {string} roomId
   * @param {object} conditions
   * @param {(conditions: object) => void} check
   */
  #prepareCheck(roomId, conditions, check) {
    this.newRooms.whenOpen(roomId, () => {
      const listing = this.internals.openListingOf(roomId);
      const differsInFilter = listing && this.#fits(listing, TAKES_PLAYERS) && !this.#fits(listing, conditions);
      if (!differsInFilter || "clients" in conditions) return check(conditions);
      const fits = (/** @type {string} */ rows) => this.#fits(JSON.parse(rows)[0] ?? {}, conditions);
      const isStored = this.driver.handle.driverLocateByIds([roomId]).then(fits, () => false);
      isStored.then((/** @type {boolean} */ is) => check(is ? TAKES_PLAYERS : conditions));
    });
  }

  /**
   * Returns whether a search may have a seat in a room of this process now.
   *
   * @param {unknown} roomId
   * @param {object} conditions
   * @param {boolean} [isRemembered] whether the search has not looked at the log, where anybody can change a listing
   */
  #hasSeat(roomId, conditions, isRemembered) {
    const listing = this.internals.openListingOf(roomId);
    if (!listing || !this.#fits(listing, conditions)) return false;
    const stored = isRemembered ? JSON.parse(this.driver.handle.ownRow(String(roomId))) : listing;
    return stored === listing || (stored !== null && this.#fits(stored, conditions));
  }

  /** Returns the number of players in a room of this process, if it has any. @param {unknown} roomId */
  #playersIn(roomId) {
    return this.internals.listingOf(roomId)?.clients || undefined;
  }

  /** @param {unknown} roomId */
  #copyOfListing(roomId) {
    return JSON.parse(this.writtenListing(roomId) ?? "null");
  }

  /** @param {any} row @param {object} conditions */
  #fits(row, conditions) {
    return matchesPlainly(row, conditions, this.driver.booted);
  }

  /** @param {Join} join */
  #accuracyFor({ search, needsCurrent, mayCreate }) {
    // After a refusal, `join` of Colyseus 0.16 would report a full room, and not that there is none.
    const mayBeRefused = mayCreate || this.driver.booted;
    if (search.order.length === 0 && mayBeRefused && !needsCurrent && !this.#prefersCurrent) return "local";
    // Colyseus 0.16 shows the listing to the player.
    return this.driver.booted ? "listed" : "counted";
  }

  /** @param {Join} join @param {string[]} refused @param {{ lock?: object, place?: object }} options @returns {Promise<Found>} */
  async #seek(join, refused, options) {
    const accuracy = this.#accuracyFor(join);
    const found = await this.driver.handle.drive(
      "seek",
      ...join.search.words,
      JSON.stringify({ refused, accuracy, ...options }),
    );
    const [text, holdsLock, counts] = found;
    const row = text === null ? undefined : JSON.parse(text);
    this.#remember(join.search.words[0], row);
    return { row, isCurrent: accuracy !== "local", holdsLock, counts };
  }

  /** Spares a light node the next searches for a room with many free seats. @param {string} conditions @param {any} row */
  #remember(conditions, row) {
    const { namespace, shared } = this.driver.handle;
    this.#largeRooms.delete(conditions);
    // The room's process can compare its listing with the log only in the default namespace.
    if (!row || namespace.tag !== "" || shared.native.hasCopy) return;
    if ((row.maxClients ?? Infinity) - row.clients < LARGE_SEATS_MIN || conditions.length > CONDITIONS_MAX) return;
    this.#largeRooms.set(conditions, row);
    if (this.#largeRooms.size > LARGE_ROOMS_MAX) this.#largeRooms.delete(String(this.#largeRooms.keys().next().value));
  }

  /** @param {Join} join */
  #queueOf(join) {
    const key = join.search.words.join();
    let queue = this.#queues.get(key);
    if (queue) return queue;
    /** @type {import("./room-queue.cjs").Steps} */
    const steps = {
      seek: async (first, refused, wantsLock) => {
        const seeking = this.#seek(first, refused, wantsLock ? { lock: this.#lockOf(first) } : {});
        // Another process may hold the lock for as long as its `onCreate` takes.
        const found = await this.driver.handle.shared.admission.track(seeking, wantsLock);
        if (found.row && found.holdsLock) this.#release(first, undefined, found.row.roomId);
        return found;
      },
      create: (creator, found) => this.#create(creator, found),
      admit: () => this.driver.handle.shared.admission.admit(async () => {}, join.search.words[0]),
      onEmpty: () => this.#queues.delete(key),
    };
    this.#queues.set(key, (queue = new RoomQueue(steps, this.#lockOf(join).ttlMs)));
    return queue;
  }

  /** Returns the lock of a join as the addon takes it. @param {Join} join */
  #lockOf({ conditions, filters }) {
    const { key, field, seconds } = this.internals.lockOf(conditions.name, filters);
    const { db: database, keyPrefix } = this.presence.handle.namespace;
    const ttlMs = Math.ceil(1000 * seconds);
    return { database, key: keyPrefix + key, field, ttlMs, countsKey: keyPrefix + ROOM_COUNTS };
  }

  /** @param {object} conditions @param {object} [lock] @returns {Order} */
  #orderOf(conditions, lock) {
    return { fits: (row) => this.#fits(JSON.parse(this.#written.get(row) ?? "{}"), conditions), lock };
  }

  /** @param {Join} join @param {Found} found */
  async #create(join, { holdsLock, counts }) {
    const order = this.#orderOf(join.conditions, holdsLock ? this.#lockOf(join) : undefined);
    this.newRooms.orders.add(order);
    this.#unplaced.set(order, join);
    let row;
    try {
      const create = () => this.matchMaker.createRoom(join.conditions.name, join.options);
      row = await this.presence.roomCounts.withKnown(counts && withLast(counts, this.matchMaker.processId), create);
      // A process without a link does not say whether the room fits, and its answer may lack some fields.
      const isHere = row.processId === this.matchMaker.processId;
      return { row, fits: (order.isListed ?? !isHere) && row.private !== true && row.locked !== true };
    } finally {
      this.newRooms.orders.delete(order);
      this.#unplaced.delete(order);
      if (holdsLock) this.#release(join, order.isLockFree, row?.roomId);
    }
  }

  /**
   * Finishes the release of a join's lock, and tells the joins of Colyseus that wait for it. A lock that cannot be
   * released expires, so this never rejects.
   *
   * @param {Join} join
   * @param {Order["isLockFree"]} isFree the outcome of the release that a listing has made, if any
   * @param {unknown} roomId
   */
  async #release(join, isFree, roomId) {
    try {
      if (isFree ?? (await this.driver.handle.drive("unlock", JSON.stringify(this.#lockOf(join))))) return;
      const { key, field, topic, seconds } = this.internals.lockOf(join.conditions.name, join.filters);
      if (roomId !== undefined) await this.presence.publish(topic, roomId);
      await this.presence.hincrbyex(key, field, -1, seconds);
    } catch {
      // The join's own next step reports an outage.
    }
  }

  /** Notes a write of the driver. @param {any} row @param {string} json */
  noteWrite(row, json) {
    this.#written.set(this.internals.listingOf(row.roomId) ?? row, json).set(row, json);
    if (row.clients > 0) this.newRooms.noteFirstSeat(String(row.roomId));
  }

  /** Returns what this process has last written for one of its rooms. @param {unknown} roomId */
  writtenListing(roomId) {
    return this.#written.get(this.internals.listingOf(roomId));
  }

  /**
   * Writes the first listing of a room.
   *
   * @template T
   * @param {any} row
   * @param {() => Promise<T>} write
   * @param {(lock: object) => Promise<[T, boolean | null]>} writeAndUnlock
   */
  list(row, write, writeAndUnlock) {
    if (row.processId !== this.matchMaker.processId || !this.calls.isActive) return write();
    // Colyseus 0.18 registers and counts a room after it is listed, and earlier lines before.
    const change = this.internals.listingOf(row.roomId) ? 0 : 1;
    return this.#withRoomCount(change, () => this.newRooms.list(row, write, writeAndUnlock));
  }

  /** Removes a listing. @template T @param {string} roomId @param {() => T} remove */
  unlist(roomId, remove) {
    const listing = this.internals.listingOf(roomId);
    this.#written.delete(listing);
    return this.calls.isActive && listing ? this.#withRoomCount(-1, remove) : remove();
  }

  /**
   * Runs a write of the driver, and lets this process' new count of rooms share its log entry.
   *
   * @template T
   * @param {number} change what Colyseus has not counted yet
   * @param {() => T} write
   */
  #withRoomCount(change, write) {
    const { handle, roomCounts } = this.presence;
    if (handle.namespace.tag !== this.driver.handle.namespace.tag) return write();
    return roomCounts.writeWith(
      this.driver.handle,
      this.matchMaker.processId,
      this.internals.statistics(change),
      write,
    );
  }

  /**
   * Prepares for Colyseus' reservation of a seat.
   *
   * @param {Offer} offer
   * @param {Join} join
   * @param {unknown[]} [words] the arguments of the call, if they are known
   */
  #expectCall(offer, join, words) {
    const { row } = offer;
    if (row.processId === this.matchMaker.processId) return;
    const at = performance.now();
    this.calls.noteOwner(row);
    while (at - this.#seats[0]?.at > OFFER_MS) this.#seats.shift();
    this.#seats.push({ ...offer, join, at, words });
  }

  /** Returns what a join adds to a call that Colyseus makes. @param {string} topic @param {any[]} message */
  stepOf(topic, message) {
    const options = optionsOf(message);
    if (isCreation(message)) {
      const [order, join] = [...this.#unplaced].find(([, it]) => it.options === options) ?? [];
      return order && join && this.#creationStep(order, join);
    }
    if (reservationIdOf(message) === undefined) return undefined;
    // Joins may share their options. Colyseus then reserves their seats in the order in which they got their rooms.
    const isFirstCall = (/** @type {Seat} */ { row, join, words }) =>
      !words && join.options === options && `$${row.roomId}` === topic;
    const further = this.#seats.findIndex(({ words }) => words === message[2]);
    const at = further < 0 ? this.#seats.findIndex(isFirstCall) : further;
    return at < 0 ? undefined : this.#reservationStep(this.#seats.splice(at, 1)[0], message);
  }

  /** @param {Order} order @param {Join} join @returns {import("./calls.cjs").Step} */
  #creationStep(order, { conditions }) {
    this.#unplaced.delete(order);
    this.newRooms.orders.delete(order);
    // A room that this process has listed meanwhile has released the lock.
    const lock = order.isListed ? undefined : order.lock;
    return {
      request: { conditions, lock },
      needsLink: false,
      settle({ reply, details }) {
        if (details) order.isListed = details.isListed === true;
        if (lock) order.isLockFree = details?.isLockFree;
        return reply;
      },
    };
  }

  /** @param {Seat} seat @param {any[]} message @returns {import("./calls.cjs").Step} */
  #reservationStep({ row, join, isCreator, isCurrent, isRemembered }, message) {
    const request = isCreator ? {} : { conditions: join.conditions, isRemembered, wantsListing: !this.driver.booted };
    return {
      request,
      needsLink: !isCreator && !isCurrent,
      settle: ({ reply, details, isUnsent }) => {
        // Colyseus may give a creator an older room with the same id. Another attempt would find that one again.
        if (isCreator) return reply ?? successWith(false);
        if (reply !== undefined && !isRefusal(reply)) {
          if (details) overwrite(row, this.driver.row(details));
          return reply;
        }
        this.#largeRooms.delete(join.search.words[0]);
        if (isUnsent) join.needsCurrent = true;
        else join.refused.push(String(row.roomId));
        join.seatsOfRefusal = details?.players >= 1 ? details.players : undefined;
        return successWith(this.#crowds.during(join, () => this.#reserveElsewhere(row, join, message)));
      },
    };
  }

  /**
   * Reserves the seat in the next room, and makes `row` describe that one. Resolves to false if there is none, and
   * Colyseus then starts over.
   *
   * @param {any} row
   * @param {Join} join
   * @param {any[]} message the call that was refused
   */
  async #reserveElsewhere(row, join, [method, , words]) {
    await this.driver.handle.shared.admission.awaitTurn();
    const offer = await this.#choose(join, await this.#look(join));
    if (!offer.row) return false;
    overwrite(row, this.driver.row({ ...offer.row }));
    this.#expectCall({ ...offer, row }, join, words);
    return this.matchMaker.remoteRoomCall(row.roomId, method, words);
  }

  /**
   * Runs or refuses a call of another process.
   *
   * @param {string} topic
   * @param {any} request what a join has added to the call
   * @param {(details?: () => any) => void} run `details` is asked for what to send with the reply
   * @param {(details?: any) => void} refuse
   */
  serve(topic, request, run, refuse) {
    const { conditions, lock, isRemembered, wantsListing } = request ?? {};
    if (!topic.startsWith("$")) return run(conditions && this.#takeOrder(this.#orderOf(conditions, lock)));
    const roomId = topic.slice(1);
    if (!conditions) return this.newRooms.whenFinished(roomId, run);
    this.#prepareCheck(roomId, conditions, (left) => {
      if (!this.#hasSeat(roomId, left, isRemembered)) return refuse({ players: this.#playersIn(roomId) });
      const copy = wantsListing ? this.#copyOfListing(roomId) : undefined;
      run(() => copy);
    });
  }

  /** Expects a room for a join of another process. Returns the function that ends this. @param {Order} order */
  #takeOrder(order) {
    this.newRooms.orders.add(order);
    return () => {
      this.newRooms.orders.delete(order);
      return { isListed: order.isListed, isLockFree: order.isLockFree };
    };
  }
}

exports.Seating = Seating;
