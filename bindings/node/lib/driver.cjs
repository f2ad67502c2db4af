// The matchmaking driver of Colyseus over the cluster: room listings that are answered from this process' own memory.
// Owns: the calls that Colyseus 0.15 to 0.18 make on a driver, and the shape of a row as they expect it. Does not
// own: filtering, sorting, the binding of rows to this process (in the addon, and `search.cjs`), and the life of the node (`handle`).
// Invariant: needs no package; calls take effect in the order in which they were made, awaited or not. Only a search for a seat
// can be held back (`admission.cjs`).
"use strict";

const { isOutage, warnOfWrite } = require("./client/bookkeeping.cjs");
const { QuorateError } = require("./error.cjs");
const { noteDriver, noteRemoval } = require("./lobby.cjs");
const { bootingMatchMaker, failBoot, interceptBoot, isCalledByServer, lineInUse, meetColyseus, promiseForColyseus, searchOfJoin, throwWithStatus } = require("./internals/colyseus/matchmaker.cjs");
const { Phases } = require("./matchmaking/outage-retries.cjs");
const { checkRoomId, fieldOf } = require("./matchmaking/room-id.cjs");
const { Search, isPlainText } = require("./matchmaking/search.cjs");
const { Unresponsive } = require("./matchmaking/unresponsive.cjs");

/**
 * What the driver asks of the handle around the native node. Every call waits by itself until the node is ready.
 *
 * @typedef {object} Handle
 * @property {() => Promise<void>} ready resolves when the node is in sync and serves
 * @property {import("./client/bookkeeping.cjs").Bookkeeping} books
 * @property {(roomId: string) => Promise<boolean>} driverHas
 * @property {(conditions: string, sort: string) => Promise<string>} driverQuery rows as one JSON array, in order; `conditions` is a
 *   JSON object, `sort` a JSON array of `[field, 1 | -1]`
 * @property {(conditions: string, sort: string) => Promise<string | null>} driverFindOne the first row of that
 * @property {(roomIds: string[]) => Promise<string>} driverFindByIds a JSON array of rows and `null`, in the order asked
 * @property {Handle["driverFindOne"]} driverLocate like `driverFindOne`, but the `clients` of the result may be outdated
 * @property {Handle["driverFindByIds"]} driverLocateByIds the same for `driverFindByIds`
 * @property {(roomId: string, row: string, listing: object) => Promise<boolean>} driverInsert true when the room was not listed before
 * @property {(roomId: string, row: string, listing?: object, isNew?: boolean) => Promise<void>} driverPersist `listing` is the object behind `row`
 * @property {(roomId: string) => Promise<boolean>} driverRemove true when the room was listed
 * @property {(processId: string) => Promise<number>} driverCleanup how many rooms were removed
 * @property {() => Promise<void>} driverClear
 */

/** The release lines whose RedisDriver does not look into the metadata. */
const LINES_WITHOUT_METADATA = ["0.15", "0.16"];

/** A game may call the rooms of a small result next, so their processes are noted. */
const NOTED_ROWS_MAX = 256;

/** Whether a room has an id. RedisDriver skips some writes for 0 and "", which leaves such a room listed wrongly. */
const hasId = ({ roomId }) => Boolean(roomId) || roomId === 0 || roomId === "";

/** Returns a text that is equal for searches of the same rooms. Values that are objects all count as one. @param {object} conditions */
const filterOf = (conditions) => Object.values(conditions).map((value) => (Object(value) === value ? "" : String(value))).join();

/** Returns a row as it is stored. Refuses one whose id would no longer name its field after JSON. */
function serialize(row) {
  checkRoomId(row.roomId);
  return JSON.stringify(row);
}

/** What Colyseus 0.17 and 0.18 fill in where a stored row does not say. */
const DEFAULTS = Object.entries({
  clients: 0,
  maxClients: Infinity,
  locked: false,
  private: false,
  metadata: undefined,
  unlisted: false,
});

/** A row as they give it. */
function listing(row) {
  for (const [name, value] of DEFAULTS) if (!(name in row)) row[name] = value;
  if (!("createdAt" in row)) row.createdAt = new Date();
  return row;
}

/** Room listings for the matchmaker, kept by the node that the presence of this process runs. */
class ClusterDriver {
  /** Makes a driver with the node, the database and the key prefix of a presence, or with options on the node that this process shares. */
  constructor(presence) {
    this.handle = presence?.handle ?? openWith(presence);
    if (this.handle.shared) noteDriver(this.handle);
    this.handle.shared?.starting.noteDriver();
    this.booted = false;
    this.unresponsive = Unresponsive.of(this.handle.shared);
    /** Whether the game may look at `clients` in the results of Colyseus' own searches, as a subclass can. */
    this.showsCounts = this.findOne !== ClusterDriver.prototype.findOne;
  }

  /** Resolves when the node is in sync. Colyseus 0.15 and 0.16 know no `boot`: there the first calls wait instead. */
  async boot() {
    // A second call is the game's own, which needs the cluster.
    if (this.booted) this.handle.shared?.servers.noteCall();
    this.booted = true;
    meetColyseus();
    const { starting } = this.handle.shared ?? {};
    const matchMaker = starting?.canHold && bootingMatchMaker(this);
    if (matchMaker && interceptBoot(matchMaker, () => starting.noteListen())) starting.hold();
    const isForServer = isCalledByServer();
    if (this.handle.shared?.isGone || this.handle.isMarked) await this.handle.rejoin();
    // Colyseus calls this as soon as a server is defined, whether or not it will ever listen.
    const ready = this.handle.shared?.servers.inBackground(() => this.handle.ready()) ?? this.handle.ready();
    const booted = (this.handle.shared?.awaitBoot(ready) ?? ready).catch((error) => {
      if (!isForServer || this.handle.shared?.isAbandoned) throw error;
      // A server does not pass this error on to `listen`. That gets it from the matchmaker, or else from its first call.
      if (matchMaker) failBoot(matchMaker, error);
    });
    // The node has begun after one microtask.
    await Promise.race([booted, undefined]);
    if (starting?.endsWithCall) {
      // The first call of `listen` waits for the node instead.
      if (isForServer) return;
      starting.finish();
    }
    await booted;
  }

  async has(roomId) {
    return this.handle.driverHas(fieldOf(roomId));
  }

  async query(conditions = {}, sort) {
    const search = this.plan(conditions, sort);
    if (search.isImpossible) return [];
    const rows = await this.rows(search);
    if (rows.length <= NOTED_ROWS_MAX) for (const row of rows) this.handle.seating?.calls.noteOwner(row);
    return search.finish(rows.map((row) => this.row(row)), !this.booted);
  }

  /** What Colyseus 0.15 calls in place of `query`. */
  find(conditions) {
    return this.query(conditions);
  }

  /** The rows as they are stored. One that is asked for by its id, as lobbies do, is looked up and not looked for. */
  async rows(search) {
    const { seating } = this.handle;
    if (!seating) return this.storedRows(search);
    return seating.presence.lobby.query(search, this.handle.namespace, () => this.storedRows(search));
  }

  async storedRows({ isById, words }) {
    if (!isById) return JSON.parse(await this.handle.driverQuery(...words));
    const read = () => this.handle.driverFindOne(...words);
    const row = await (this.handle.shared ? Phases.of(this.handle.shared).lookUp(read) : read());
    return row === null ? [] : [JSON.parse(row)];
  }

  /** Every join begins here. Colyseus 0.15 gives the order afterwards, by a call of `sort` on the result. */
  findOne(conditions = {}, sort) {
    const { seating } = this.handle;
    const noted = (row) => (row && seating?.calls.noteOwner(row), row);
    const search = (needsCount = true) => this.search(conditions, sort, needsCount).then(noted, throwWithStatus);
    const caller = (this.booted || seating) && !this.showsCounts && searchOfJoin();
    const join = caller && seating?.joinOf(caller.site, conditions, sort);
    const find = () => (join ? seating.find(join, () => search(!this.booted)).catch(throwWithStatus) : search(false));
    if (join || (caller && this.booted)) {
      if (!caller.isWrapped) return find();
      // A function around `findOne` that awaits the listing may read its count or reject it, so it gets the usual search.
      const listing = Promise.resolve().then(() => (this.showsCounts ? search() : find()));
      return promiseForColyseus(listing, () => (this.showsCounts = true));
    }
    if (this.booted || sort !== undefined || conditions?.roomId !== undefined) return search();
    const found = Promise.resolve().then(search);
    return Object.assign(found, { sort: (wanted) => ((sort = wanted), found) });
  }

  /**
   * A search that needs the count of clients makes all processes write each change of it, for a while. Colyseus' own
   * searches for a seat usually do not need it, and are recognized by the call stack.
   */
  async search(conditions, sort, needsCount = true) {
    if (conditions.roomId !== undefined) {
      if (!needsCount) return watchCount(this, (await this.locateByIds([conditions.roomId])).get(conditions.roomId));
      return (await this.findByIds([conditions.roomId])).get(conditions.roomId);
    }
    // With these conditions Colyseus looks for a seat.
    if (conditions.locked !== false || conditions.private !== false) return this.first(conditions, sort, needsCount);
    const admission = this.handle.shared?.admission;
    const first = () => (this.unresponsive.isEmpty ? this.first(conditions, sort, needsCount) : this.firstResponsive(conditions, sort, needsCount));
    return admission ? admission.admit(first, filterOf(conditions)) : first();
  }

  /** Like `first`, but passes over the rooms of processes that do not answer. */
  async firstResponsive(conditions, sort, needsCount) {
    const isUsable = (row) => !this.unresponsive.passesOver(row, conditions);
    const row = await this.first(conditions, sort, needsCount);
    return !row || isUsable(row) ? row : (await this.query(conditions, sort)).find(isUsable);
  }

  async first(conditions, sort, needsCount = true) {
    const search = this.plan(conditions, sort);
    if (!search.isPlain) return (await this.query(conditions, sort))[0];
    const text = await (needsCount ? this.handle.driverFindOne(...search.words) : this.handle.driverLocate(...search.words));
    const row = text === null ? undefined : this.row(JSON.parse(text));
    if (row && !search.confirms(row)) return (await this.query(conditions, sort))[0];
    return needsCount ? row : watchCount(this, row);
  }

  async findByIds(roomIds) {
    return byIds(this, roomIds, (ids) => this.handle.driverFindByIds(ids));
  }

  /** Like `findByIds`, for a caller that ignores `clients`, which may be outdated. */
  async locateByIds(roomIds) {
    return byIds(this, roomIds, (ids) => this.handle.driverLocateByIds(ids));
  }

  /** Lists a room unless one of this id is listed: true for exactly one of those who ask. */
  async insert(room) {
    justRemoved.clear();
    return this.handle.driverInsert(fieldOf(room.roomId), serialize(room), room).catch(throwWithStatus);
  }

  async persist(room, isNew = false) {
    // A room that lost its id to another process' insert has no row to write or remove any more.
    if (!hasId(room)) return false;
    const written = this.handle.driverPersist(fieldOf(room.roomId), serialize(room), room, isNew);
    await this.handle.books.keep(`room ${room.roomId}`, written, undefined, () => this.persist(room)).catch(throwWithStatus);
    return true;
  }

  async update(room, operations) {
    apply(room, operations);
    // Colyseus awaits this before it confirms the seat that fills a room.
    const isLastSeat = operations?.$inc?.clients === 1 && operations.$set?.locked === true;
    if (!(isLastSeat && this.handle.seating && hasId(room) && this.handle.tryKeep(serialize(room)))) return this.persist(room);
    this.persist(room).catch(warnOfWrite);
    return true;
  }

  async remove(roomId) {
    return roomId === undefined ? false : remove(this.handle, fieldOf(roomId));
  }

  async cleanup(processId) {
    // The addon takes only ids of the kind that Colyseus makes.
    if (!isPlainText(processId)) return void (await Promise.all((await this.query({ processId })).map(({ roomId }) => this.remove(roomId))));
    const { shared } = this.handle;
    const remove = () => this.handle.driverCleanup(processId);
    if (!shared) return void (await remove());
    if (shared.isAbandoned) return;
    if (shared.endingProcessId !== processId) {
      // The addon keeps the rooms of a process that is still a member.
      if ((await Phases.of(shared).patiently(remove)) === 0) this.unresponsive.add(processId);
      return;
    }
    await Phases.of(shared).unlessHalted(remove(), 0);
    // Colyseus 0.15 and 0.16 exit without awaiting `shutdown`. This is the last call that they await, so the hand-over ends here.
    if (!this.booted) await shared.handOverBeforeExit();
  }

  async clear() {
    this.handle.books.forget();
    await this.handle.driverClear();
  }

  /** Resolves when every outstanding write is done, leadership is handed over, and the node has left. */
  async shutdown() {
    if (this.handle.shared.singletons.size > 0) await this.handle.shared.endJobsBeforeExit();
    await this.handle.leave();
  }

  /** What Colyseus 0.15 and 0.16 call for each room that they make: a row that saves itself. */
  createInstance(initial = {}) {
    return new RoomData(initial, this.handle, true);
  }

  /** A stored row, as the Colyseus that uses this driver expects it: only those that know `boot` take plain objects. */
  row(row) {
    return this.booted ? listing(row) : new RoomData(row, this.handle);
  }

  plan(conditions, sort) {
    return new Search(conditions, sort, this.booted || !LINES_WITHOUT_METADATA.includes(lineInUse()));
  }
}

/** Opens the node that this process shares, for a driver that was given options or nothing. */
function openWith(options) {
  if (typeof options !== "object" || options === null) return require("./shared.cjs").open();
  const { db, keyPrefix, ...others } = options;
  if (Object.keys(others).length > 0) {
    throw new QuorateError("CONFIG", `ClusterDriver has no option ${Object.keys(others)[0]}: give it to a ClusterPresence, and pass that to the driver`);
  }
  return require("./shared.cjs").open({ db, keyPrefix });
}

async function byIds(driver, roomIds, read) {
  const found = new Map();
  if (roomIds.length === 0) return found;
  const rows = JSON.parse(await read(roomIds.map(fieldOf)));
  for (const [index, row] of rows.entries()) if (row !== null) found.set(roomIds[index], driver.row(row));
  return found;
}

/** Returns `row`. If something reads its `clients` after all, such as a later Colyseus, later searches get exact counts. */
function watchCount(driver, row) {
  if (!row) return row;
  let { clients } = row;
  return Object.defineProperty(row, "clients", {
    get() {
      driver.showsCounts = true;
      return clients;
    },
    set(value) {
      clients = value;
    },
  });
}

/** The removals that this turn of the event loop has begun. */
const justRemoved = new Set();

/** Removes a row, if need be after an outage. Colyseus does that twice in one turn, and the second needs no entry. */
function remove(handle, roomId) {
  const subject = `room ${roomId}`;
  const latest = handle.books.open.get(subject);
  if (justRemoved.has(latest)) return latest.then(() => false, (error) => (isOutage(error) ? false : Promise.reject(error)));
  const removed = handle.driverRemove(roomId);
  if (justRemoved.size === 0) queueMicrotask(() => process.nextTick(() => justRemoved.clear()));
  justRemoved.add(removed);
  return handle.books.keep(subject, removed, false, () => remove(handle, roomId));
}

/** Applies `$set` and `$inc` to the caller's own row, which is what is then written, whole. */
function apply(room, { $set, $inc } = {}) {
  Object.assign(room, $set);
  for (const [name, by] of Object.entries($inc ?? {})) room[name] += by;
}

/** A row of Colyseus 0.15 and 0.16, with the methods that their rooms call on their own. */
class RoomData {
  // These are private, because a game may give its rows fields of any name.
  #handle;
  #isRemoved = false;
  #isNew;

  constructor(initial, handle, isNew = false) {
    this.clients = 0;
    this.locked = false;
    this.private = false;
    this.maxClients = Infinity;
    this.unlisted = false;
    this.createdAt = initial?.createdAt ? new Date(initial.createdAt) : new Date();
    Object.assign(this, initial);
    this.#handle = handle;
    this.#isNew = isNew;
  }

  /** What players are told of a room; all of it is stored. */
  toJSON() {
    const { clients, createdAt, maxClients, metadata, name, publicAddress, processId, roomId } = this;
    return { clients, createdAt, maxClients, metadata, name, publicAddress, processId, roomId };
  }

  async save() {
    if (this.#isRemoved || !hasId(this)) return;
    const written = this.#handle.driverPersist(fieldOf(this.roomId), serialize({ ...this }), this, this.#isNew);
    this.#isNew = false;
    await this.#handle.books.keep(`room ${this.roomId}`, written, undefined, () => this.save()).catch(throwWithStatus);
  }

  updateOne(operations) {
    apply(this, operations);
    return this.save();
  }

  remove() {
    if (!hasId(this)) return undefined;
    this.#isRemoved = true;
    const removal = remove(this.#handle, fieldOf(this.roomId));
    noteRemoval(fieldOf(this.roomId), removal);
    return removal.then(Number);
  }
}

exports.ClusterDriver = ClusterDriver;
