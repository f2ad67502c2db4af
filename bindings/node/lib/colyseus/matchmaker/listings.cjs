// Hides room moves from the matchmaker. A room's listing is its record in the matchmaker's driver, and the new owner
// replaces it in one write. After a crash the listing is gone, so searches and calls for the room wait until it is
// back.
// Invariant: a former owner neither removes nor replaces the listing of a later one.
"use strict";

const { BOUND, Handle } = require("../../handle.cjs");
const { isInJoinById } = require("../../internals/colyseus/matchmaker.cjs");
const { scopes } = require("../tasks/scopes.cjs");
const { awaitOnlyRoom } = require("./only-room.cjs");
const { hideOwnListings, isHidden, isInRestore, withoutListing } = require("./own-listing.cjs");
const { until } = require("../wait.cjs");

const ROOMS = "roomcaches";
/** The channel on which processes announce the ids of paused rooms that are receiving calls. */
const PAUSES = "colyseus:pauses";
/** How long the timeouts of calls to a moving room are extended. */
const PAUSE_MAX_MS = 8_000;
const TWIN_WAIT_MS = 5_000;
const POLL_MS = 25;
const POLL_MAX_MS = 500;

/** A game may ask for a room by a number, but gaps are known by the text of the id. @param {any} conditions */
const withTextId = (conditions) =>
  typeof conditions.roomId === "number" ? { ...conditions, roomId: String(conditions.roomId) } : conditions;

/** @typedef {import("../room/room-types.cjs").RoomTypes} RoomTypes */
/** @typedef {import("./reservations.cjs").Reservations} Reservations */
/** @typedef {import("./singletons.cjs").Singletons} Singletons */
/**
 * @typedef {object} ListingsOptions
 * @property {import("../../internals/colyseus/core.cjs").Internals} internals
 * @property {import("../../../index.js").Node} node
 * @property {any} driver
 * @property {any} presence
 * @property {ReadonlyMap<string, import("../room/match.cjs").Match>} matches
 * @property {ReadonlyMap<string, unknown>} arrivals the rooms that are being restored
 * @property {import("./waiting-searches.cjs").Gaps} gaps
 * @property {Reservations} reservations
 * @property {() => import("../machinery.cjs").Machinery | undefined} machinery returns undefined until the game has a movable room
 */

class Listings {
  /** Whether this Colyseus lists a room by `insert`, which it calls right after `onCreate`. Earlier versions do not. */
  areInserted = false;
  withoutListing = withoutListing;
  #gaps;
  /** The rooms that have begun to move lately. @type {Map<string, NodeJS.Timeout>} */
  #moving = new Map();
  /** @type {WeakMap<object, { now: Promise<boolean>, next?: Promise<boolean> }>} */
  #writes = new WeakMap();
  /**
   * The listings of rooms whose id another process has claimed first. They must not be written.
   *
   * @type {WeakSet<object>}
   */
  #duplicates = new WeakSet();
  /** @type {Map<string, Promise<boolean>>} */
  #justRemoved = new Map();
  /** @type {Handle | undefined} */
  #rows;

  /** @param {ListingsOptions} options */
  constructor({ internals, node, driver, presence, matches, arrivals, gaps, reservations, machinery }) {
    this.internals = internals;
    this.node = node;
    this.driver = driver;
    this.matches = matches;
    this.arrivals = arrivals;
    this.machinery = machinery;
    this.matchMaker = internals.core.matchMaker;
    this.#gaps = gaps;
    // A search that finds nothing may have to wait, so it must not create a room by itself.
    presence.calls.isSuspended = () => this.#gaps.mayWait;
    /** Finds a listing without waiting. @type {(conditions: any, sort?: object) => Promise<any>} */
    this.find = driver.findOne.bind(driver);
    this.#guardCalls(presence, reservations);
    /** @type {(conditions: any, sort?: object) => Promise<any>} */
    const findOne = async (conditions = {}, sort) => {
      const { roomId, name, locked, ...filters } = conditions;
      const isJoinById = roomId && isInJoinById(findOne);
      let row = await this.find(conditions, sort);
      if (row && isHidden(row.roomId)) return (await driver.query(conditions, sort))[0];
      const mayWait = !row && !this.#isCalledInRestore();
      if (mayWait && (await awaitOnlyRoom(driver, machinery()?.types, conditions)))
        row = await this.find(conditions, sort);
      if (!row && mayWait && (await this.#gaps.awaitMissed(withTextId(conditions))))
        row = await this.find(conditions, sort);
      if (row?.locked && isJoinById) row = (await machinery()?.lockedRooms.open(row)) ?? row;
      // Colyseus always asks for `private: false`. A further filter, such as a room code, may stand for one room.
      if (!row && mayWait && locked === false && Object.keys(filters).length > 1)
        row = await machinery()?.lockedRooms.openOnly(name, filters);
      if (row) reservations.noteFound(row);
      return row;
    };
    driver.findOne = findOne;
  }

  /**
   * Wraps the calls of the driver that concern only movable rooms.
   *
   * @param {RoomTypes} types
   * @param {Singletons} singletons
   */
  guardMovableRooms(types, singletons) {
    hideOwnListings(this.driver);
    this.#guardQueries(types);
    this.#guardWrites(singletons);
  }

  /** Finds a listing without waiting. Its `clients` may be outdated. @param {string} roomId */
  async locate(roomId) {
    return (await this.driver.locateByIds([roomId])).get(roomId);
  }

  listen() {
    return this.node.subscribe(PAUSES, (roomId) => this.#noteMove(String(roomId)));
  }

  /** Notifies all processes that calls to a room will take longer. @param {string} roomId */
  announcePause(roomId) {
    this.node.send(PAUSES, roomId).catch(() => {});
  }

  /** @param {string} roomId */
  #noteMove(roomId) {
    clearTimeout(this.#moving.get(roomId));
    this.#moving.set(roomId, setTimeout(() => this.#moving.delete(roomId), PAUSE_MAX_MS).unref());
  }

  /** Returns whether a room that is being restored is searching. It must not wait for itself. */
  #isCalledInRestore() {
    return isInRestore() || this.arrivals.has(scopes.getStore()?.activity.room?.roomId ?? "");
  }

  /**
   * Repeats an empty query for a type of room once its rooms are restored. Games look up their room codes in this way.
   *
   * @param {RoomTypes} types
   */
  #guardQueries(types) {
    const { driver } = this;
    const query = driver.query.bind(driver);
    driver.query = async (/** @type {any} */ conditions, /** @type {object | undefined} */ sort) => {
      const rows = await query(conditions, sort);
      const isByType = conditions?.roomId === undefined && rows.length === 0 && types.isMovable(conditions?.name);
      return isByType && !this.#isCalledInRestore() && (await this.#gaps.awaitMissed(conditions))
        ? query(conditions, sort)
        : rows;
    };
  }

  /** @param {Singletons} singletons */
  #guardWrites(singletons) {
    const { driver, internals, matches, arrivals } = this;
    const [remove, insert, persist] = [driver.remove, driver.insert, driver.persist].map((method) =>
      method.bind(driver),
    );
    // Colyseus removes a listing by room id alone, but the listing may by now belong to the room's next owner. So
    // remove a movable room's listing only if it is still this process'.
    driver.remove = (/** @type {string} */ roomId) => {
      const match = matches.get(roomId);
      if (!match) return remove(roomId);
      const finished = match.finishWithListing();
      const removed = this.#removeOnce(internals.listing(match.room), roomId);
      return Promise.all([removed, finished]).then(([wasListed]) => wasListed);
    };
    const guarded = (/** @type {Function} */ write) => async (/** @type {any} */ row, /** @type {boolean} */ isNew) => {
      if (this.#duplicates.has(row)) return false;
      if (singletons.isSurplus(row.roomId)) return true;
      return arrivals.has(row.roomId) && (isNew || write === insert) ? this.replace(row) : write(row, isNew);
    };
    const insertGuarded = guarded(insert);
    driver.insert = (/** @type {any} */ row, /** @type {boolean} */ isNew) => {
      const match = matches.get(row.roomId);
      if (!match || internals.listing(match.room) !== row) return insertGuarded(row, isNew);
      this.areInserted = true;
      return match.withFirstSave(insertGuarded(row, isNew));
    };
    driver.persist = guarded((/** @type {any} */ row, /** @type {boolean} */ isNew) =>
      matches.has(row.roomId) ? this.#inTurn(row, persist) : persist(row, isNew),
    );
  }

  /**
   * Writes a listing, coalescing all changes made during one write into a single further write. The calls that were
   * queued during a move arrive in a burst, and one write for each would make the last ones time out.
   *
   * @param {any} row
   * @param {(row: object) => Promise<boolean>} write
   * @returns {Promise<boolean>}
   */
  #inTurn(row, write) {
    const turn = this.#writes.get(row);
    if (turn) {
      // The listing of a room that has ended must not come back.
      const isLive = () => {
        const match = this.matches.get(row.roomId);
        return match !== undefined && !this.internals.isDisposing(match.room);
      };
      return (turn.next ??= turn.now.catch(() => {}).then(() => isLive() && this.#inTurn(row, write)));
    }
    const now = write(row).finally(() => this.#writes.delete(row));
    this.#writes.set(row, { now });
    return now;
  }

  /** @param {any} presence @param {Reservations} reservations */
  #guardCalls(presence, reservations) {
    const [subscribe, publish] = [presence.subscribe, presence.publish].map((method) => method.bind(presence));
    const roomOf = (/** @type {unknown} */ topic) =>
      typeof topic === "string" && topic[0] === "$" ? topic.slice(1) : "";
    presence.subscribe = (/** @type {string} */ topic, /** @type {any} */ handle) => {
      if (String(topic).startsWith("ipc:") && !("listener" in handle))
        return subscribe(topic, reservations.patient(topic, handle));
      const calls = this.matches.get(roomOf(topic))?.remoteCalls;
      const isOfRoom = calls || (roomOf(topic) && this.matchMaker.getLocalRoomById(roomOf(topic)));
      if (!isOfRoom || "listener" in handle) return subscribe(topic, handle);
      const run = reservations.once(handle);
      return subscribe(topic, calls ? (/** @type {unknown} */ message) => calls.receive(message, run) : run);
    };
    presence.publish = (/** @type {string} */ topic, /** @type {unknown} */ message) => {
      const back = this.#gaps.awaitRoom(roomOf(topic));
      const end = roomOf(topic) && performance.now() + PAUSE_MAX_MS;
      if (end)
        this.machinery()?.prolongNextTimeout(
          () => (this.#moving.has(roomOf(topic)) || this.#gaps.isStalled(roomOf(topic))) && performance.now() < end,
        );
      const send = () => {
        if (end) reservations.noteSent(roomOf(topic), message, () => publish(topic, message));
        return publish(topic, message);
      };
      return back ? back.then(send) : send();
    };
  }

  /** Returns a handle in the driver's namespace. The driver's own would retry a write after the room is lost. */
  #handleForRows() {
    const { namespace } = this.driver.handle;
    if (namespace.tag === "") return /** @type {any} */ (this.node).handle;
    // This handle must not keep the node from leaving.
    return (this.#rows ??= Object.assign(new Handle(this.driver.handle.shared, false, namespace), { isMarked: true }));
  }

  /** Writes a listing over that of the former owner. Returns false if this process has lost the room meanwhile. @param {any} row */
  async replace(row) {
    // Cancel any pending retry of a removal, which would delete the new listing.
    this.driver.handle.books.forget(`room ${row.roomId}`);
    const match = this.matches.get(row.roomId);
    try {
      if (!(await match?.isOwner())) return false;
      await this.#handleForRows().command(["HSET", ROOMS, row.roomId, JSON.stringify(row)], BOUND);
      return true;
    } finally {
      // The room may have ended meanwhile, so that its removal has come before this write. Every join would then fail.
      const hasEnded = match && (match.status.isDisposed || this.internals.isDisposing(match.room));
      if (hasEnded && match.status.stage !== "moved") await this.remove(row.roomId);
    }
  }

  /**
   * Removes a listing. Colyseus asks for this twice in a row, so the second call shares the first one's write.
   *
   * @param {object} row
   * @param {string} roomId
   */
  #removeOnce(row, roomId) {
    const first = this.#justRemoved.get(roomId);
    if (first) return first.then(() => false);
    const removed = this.remove(roomId, JSON.stringify(row));
    this.#justRemoved.set(roomId, removed);
    Promise.resolve().then(() => this.#justRemoved.delete(roomId));
    return removed;
  }

  /**
   * Removes a room's listing, but only if it names this process as the owner.
   *
   * @param {string} roomId
   * @param {string} expected the likely text of the listing, which saves a read
   * @returns {Promise<boolean>}
   */
  remove(roomId, expected = "") {
    const { handle } = this.driver;
    return handle.books.keep(
      `room ${roomId}`,
      handle.drive("removeOf", roomId, this.matchMaker.processId, expected),
      false,
      () => this.remove(roomId),
    );
  }

  /**
   * Makes Colyseus discard a new room because another process has created one with the same id. Returns whether that
   * room is listed within `TWIN_WAIT_MS`.
   *
   * @param {any} room
   */
  yieldToTwin(room) {
    this.#duplicates.add(this.internals.listing(room));
    return until(() => this.locate(room.roomId), TWIN_WAIT_MS, POLL_MS, POLL_MAX_MS);
  }

  /**
   * Delays calls to a room until `opened` settles. Returns `opened`.
   *
   * @param {string} roomId
   * @param {Promise<unknown>} opened
   */
  holdCalls(roomId, opened) {
    this.#gaps.hold(roomId, opened);
    return opened;
  }

  /**
   * Makes searches and calls wait for a room that has just lost its owner.
   *
   * @param {string} roomId
   */
  expect(roomId) {
    this.#noteMove(roomId);
    this.#gaps.open(roomId);
  }

  /**
   * Makes searches and calls wait for a room whose owner is stalled. Returns the function to call when that has ended.
   *
   * @param {string} roomId
   * @param {import("../save/format.cjs").Saved} saved
   */
  expectOwner(roomId, saved) {
    this.#gaps.noteStall(roomId, saved);
    return () => {
      this.#gaps.endStall(roomId);
      this.expect(roomId);
    };
  }
}

exports.Listings = Listings;
exports.PAUSE_MAX_MS = PAUSE_MAX_MS;
