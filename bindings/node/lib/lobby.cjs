// Keeps the lobbies of Colyseus true where a process can tell nobody: when it dies, stalls or wakes.
// Owns: which rooms the lobbies of this process may show, and which rooms this process has shown to lobbies. Does not own: the
// lobbies, and the listing that they are held against. Invariant: lobbies are told only what is so in the listing, in the words that
// Colyseus uses itself: `<room>,0` for a room to show, `<room>,1` for one that is gone.
//
// A lobby answers `<room>,0` with a query for that room. To spare it that read, the room's process appends the listing after
// another comma, where Colyseus ignores it. The presence that gets the message removes it again.
"use strict";

const { nextTick } = require("node:process");
const { Handle } = require("./handle.cjs");
const { isCalledByLobby } = require("./internals/colyseus/matchmaker.cjs");

/** The topic of all lobbies. Source: `@colyseus/core` 0.15 to 0.18, `matchmaker/Lobby.ts`. */
const LOBBY = "$lobby";
const ROOMS = "roomcaches";
/** The topic on which a process whose lobbies have missed messages asks all processes to show their rooms again. */
const AGAIN = "colyseus:lobby-again";
/** Losses within this time share one catch-up. The other processes also need it to hear of this one's subscriptions. */
const CATCH_UP_MS = 1_000;

/** A longer listing is not sent along. */
const CARRIED_MAX = 16 * 1024;
const WITH_LISTING = /^([^,]*,0),(\[.*\])$/s;

/** Puts a room in a set, or takes it out, as a message of Colyseus says. */
function note(rooms, message) {
  const [room, gone] = String(message).split(",");
  if (gone === "1") rooms.delete(room);
  else rooms.add(room);
}

/** The removals of listings that Colyseus has not awaited, by room id. @type {Map<string, Promise<unknown>>} */
const removals = new Map();

/** Records a removal until it has ended. @param {string} room @param {Promise<unknown>} removal */
function noteRemoval(room, removal) {
  removals.set(room, removal);
  const end = () => removals.get(room) === removal && removals.delete(room);
  removal.then(end, end);
}

/** The handles of the drivers on each node, by the tag of their namespace. */
const drivers = new WeakMap();

/** Records where a driver lists rooms. That need not be the database and the key prefix of the presence. */
function noteDriver(handle) {
  if (!drivers.has(handle.shared)) drivers.set(handle.shared, new Map());
  drivers.get(handle.shared).set(handle.namespace.tag, handle);
}

/** Returns whether a driver uses the node of a handle. */
const hasDriver = (handle) => drivers.has(handle.shared);

class Lobby {
  constructor(presence) {
    this.presence = presence;
    this.known = new Set();
    this.shown = new Set();
    this.swept = Promise.resolve();
    this.isSweepDue = false;
    this.isCatchUpDue = false;
    this.isShowDue = false;
    /** The namespace and the listing that came with the message which lobbies are being told, as JSON. */
    this.carried = undefined;
    /** How many queries of the driver are under way. */
    this.queries = 0;
    /** Listens to `AGAIN`, once this process has shown a room. */
    this.listener = undefined;
    presence.handle.onEvent = (name) => {
      // What another process had bound is gone, and its rooms with it.
      if (name === "boundTaken" || name === "missed") this.sweepSoon();
      // This process was thought dead, and its rooms are listed again.
      if (name === "sessionRenewed") {
        this.show();
        this.catchUpSoon();
      }
    };
  }

  /** A lobby of this process listens from now on; it shows all that is listed. */
  begin() {
    this.settle(this.look());
  }

  async look() {
    for (const room of await this.listedIds()) this.known.add(room);
  }

  /** Returns the ids of all rooms. Their rows would be many times as large. */
  async listedIds() {
    return (await Promise.all(this.handles().map((handle) => handle.command(["HKEYS", ROOMS])))).flat();
  }

  /** Returns one handle for each namespace in which the rooms of a lobby may be listed. */
  handles() {
    const { handle } = this.presence;
    return [...new Map(drivers.get(handle.shared)).set(handle.namespace.tag, handle).values()];
  }

  /** Publishes a message to all lobbies. */
  async publish(message) {
    const { calls, handle } = this.presence;
    this.published(message);
    const seating = calls.isActive ? calls.joins : undefined;
    // The promise callbacks that follow may still change the listing or remove it, which a lobby's read would see.
    if (seating) await Promise.resolve().then(() => new Promise(nextTick));
    const roomId = typeof message === "string" && message.endsWith(",0") && message.slice(0, -",0".length);
    const listing = roomId && seating?.writtenListing(roomId);
    const text = listing && `[${JSON.stringify(seating.driver.handle.namespace.tag)},${listing}]`;
    const carries = text && text.length <= CARRIED_MAX && !roomId.includes(",");
    await handle.publish(LOBBY, JSON.stringify(carries ? `${message},${text}` : message === undefined ? false : message));
  }

  /** Answers a query of the driver. A lobby gets the listing that its message has carried, and others get `read()`. */
  async query(search, namespace, read) {
    // A query under way could end later, with an older listing.
    if (this.carried && this.queries === 0 && search.isById && isCalledByLobby()) {
      const [tag, row] = JSON.parse(this.carried);
      // All databases and key prefixes share the topic.
      if (tag === namespace.tag && search.conditions.length === 1 && search.conditions[0][1] === row.roomId) return [row];
    }
    this.queries++;
    try {
      return await read();
    } finally {
      this.queries--;
    }
  }

  /** A room of this process is shown to lobbies, or no more. */
  published(message) {
    note(this.shown, message);
    this.listen();
    // Colyseus 0.15 and 0.16 tell lobbies to look up a closed room while its removal is still under way. A lobby that
    // finds it would show it for ever, so repeat the message afterwards.
    const [room] = String(message).split(",");
    const removal = removals.get(room);
    if (!removal) return;
    this.shown.delete(room);
    this.settle(removal.then(() => this.presence.handle.publish(LOBBY, JSON.stringify(message))));
  }

  /** Has `tell` pass a message on to the lobbies of this process. */
  hear(data, tell) {
    const [, message = data, carried] = (typeof data === "string" && WITH_LISTING.exec(data)) || [];
    note(this.known, message);
    this.carried = carried;
    try {
      tell(message);
    } finally {
      this.carried = undefined;
    }
  }

  /** Sweeps once for all events that come during a sweep, since each reads every room. */
  sweepSoon() {
    if (this.isSweepDue) return;
    this.isSweepDue = true;
    this.swept = this.swept.then(() => {
      this.isSweepDue = false;
      return this.sweep().catch(() => {});
    });
  }

  async sweep() {
    if (this.presence.subscriptions.listenerCount(LOBBY) === 0) return this.known.clear();
    const rooms = [...this.known];
    if (rooms.length === 0) return undefined;
    // A read of the driver waits for the listings that this process is writing.
    await Promise.all(this.handles().map((handle) => handle.driverHas("")));
    const listed = new Set(await this.listedIds());
    for (const room of rooms) {
      if (listed.has(room) || !this.known.delete(room)) continue;
      // What a callback throws is uncaught, as with any message.
      setImmediate(() => this.presence.subscriptions.emit(LOBBY, `${room},1`));
    }
  }

  /** Brings the lobbies of this process up to date, after messages to it may have been lost. */
  catchUpSoon() {
    if (this.isCatchUpDue || this.presence.subscriptions.listenerCount(LOBBY) === 0) return;
    this.isCatchUpDue = true;
    const catchUp = () => {
      this.isCatchUpDue = false;
      this.sweepSoon();
      this.settle(this.presence.handle.publish(AGAIN, ""));
    };
    setTimeout(catchUp, CATCH_UP_MS).unref();
  }

  listen() {
    if (this.listener) return;
    this.listener = new Handle(this.presence.handle.shared);
    // This handle must not keep the node from leaving.
    this.listener.isMarked = true;
    this.listener.onMessage = () => this.showSoon();
    this.listener.topics = () => [AGAIN];
    this.settle(this.listener.subscribe(AGAIN));
  }

  /** Answers the requests of many processes at once. */
  showSoon() {
    if (this.isShowDue) return;
    this.isShowDue = true;
    const show = () => {
      this.isShowDue = false;
      this.show();
    };
    setTimeout(show, CATCH_UP_MS).unref();
  }

  show() {
    for (const room of this.shown) this.settle(this.presence.publish(LOBBY, `${room},0`));
  }

  /** Nobody waits for any of this; the next event does it anew. */
  settle(promise) {
    promise.catch(() => {});
  }
}

exports.Lobby = Lobby;
exports.LOBBY = LOBBY;
exports.hasDriver = hasDriver;
exports.noteDriver = noteDriver;
exports.noteRemoval = noteRemoval;
