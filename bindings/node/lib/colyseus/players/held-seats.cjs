// The option `holdSeats`: keeps the seat of a player whose connection breaks, in a game that does not do so itself.
//
// Whether a game keeps seats itself is read from its source, because `onLeave` cannot be called just to see what it
// does. So a game that calls `allowReconnection` for some players gets no held seats for the others.
//
// Invariants: until the game is told, the player stays in `room.clients`. A held seat keeps nobody out of its room.
"use strict";

const { tokenizer } = require("acorn");
const { outside } = require("../tasks/scopes.cjs");
const { GRACE_MS } = require("./reconnect-timeout.cjs");
const { digestOf, methodsOf, textOf } = require("../../graph/reflect/source.cjs");
const { MAKE_WAY, OFFER_WAY } = require("../../internals/colyseus/core.cjs");
const { OPEN, isBroken } = require("../../internals/colyseus/player-socket.cjs");
const { until, within } = require("../wait.cjs");

/** How long a room may take to answer the matchmaker, which gives up on a call after 2 s. */
const ANSWER_MS = 1_000;
/** How long a newcomer waits for the players that are on their way back from a move, and for a slow `onLeave`. */
const WAIT_MAX_MS = GRACE_MS + 2_000;
const LOOK_MS = 20;
/** A room's answer if it cannot tell yet whether it will have a seat. */
const LATER = "later";

/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */
/** @typedef {import("../tasks/activity.cjs").Activity} Activity */
/** @typedef {import("../room/room-types.cjs").Plan} Plan */

/** @type {WeakMap<object, { keepsSeats: boolean, unlocks: boolean, sendsAfterPatch: boolean }>} */
const apiUsage = new WeakMap();

/** Returns whether source text has `word` outside its comments. @param {string} text @param {string} word */
function mentions(text, word) {
  if (!text.includes(word)) return false;
  try {
    return [...tokenizer(text, { ecmaVersion: "latest" })].some((token) => Reflect.get(token, "value") === word);
  } catch {
    return true;
  }
}

/** Returns what the code of a room type may do. @param {Activity} activity @param {Plan} plan */
function apiUsageOf({ internals, classes }, plan) {
  const { program } = /** @type {NonNullable<typeof classes>} */ (classes);
  let known = apiUsage.get(program);
  if (known) return known;
  const texts = [...program.homes.values()].map(({ text }) => text);
  for (let at = plan.Game.prototype; at !== internals.core.Room.prototype; at = Object.getPrototypeOf(at))
    texts.push(textOf(at.constructor), ...methodsOf(at).map(([, method]) => textOf(method)));
  const calls = (/** @type {string} */ name) => texts.some((text) => mentions(text, name));
  known = {
    keepsSeats: calls("allowReconnection"),
    unlocks: calls("unlock") || calls("setMatchmaking"),
    sendsAfterPatch: calls("afterNextPatch"),
  };
  apiUsage.set(program, known);
  return known;
}

/** Returns the digests of a player's options and credentials, or "" if it has neither. @param {any} options @param {unknown} auth */
function identityOf(options, auth) {
  const ofOptions = Object.keys(options ?? {}).length > 0 ? digestOf(JSON.stringify(options)) : "";
  return auth ? `${ofOptions} ${digestOf(JSON.stringify(auth))}` : ofOptions;
}

/**
 * @typedef {object} HeldSeatsOptions
 * @property {Activity} activity
 * @property {Plan} plan
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("./seats.cjs").Seats} seats
 * @property {import("../matchmaker/locked-rooms.cjs").LockedRooms} lockedRooms
 */

class HeldSeats {
  /**
   * "untold": the game hears nothing until the seat is given up. "told": its `onDrop` runs at once, and quorate then
   * calls `allowReconnection` for it. "none": the game decides, as in plain Colyseus.
   *
   * @type {"untold" | "told" | "none"}
   */
  mode = "none";
  /** How many seats are being given up for newcomers. */
  yielding = 0;
  /** The sockets that have been silent since a player who seems to be the same has asked for a seat. */
  #replaced = new WeakSet();

  /** @param {HeldSeatsOptions} options */
  constructor({ activity, plan, status, seats, lockedRooms }) {
    this.activity = activity;
    this.plan = plan;
    this.status = status;
    this.seats = seats;
    this.lockedRooms = lockedRooms;
    this.room = activity.room;
    this.internals = activity.internals;
  }

  /** Chooses the `mode`. Must run before the game's hooks are wrapped. */
  watch() {
    const { room, plan, internals, seats } = this;
    // A queue would put an absent player into a group, whose match then cannot begin.
    if (!plan.holdsSeats || room instanceof internals.core.QueueRoom || apiUsageOf(this.activity, plan).keepsSeats)
      return;
    seats.absentPlayers.mayHold = (client) => this.#begin(client);
    if (!room.onDrop) this.mode = "untold";
    else if (room.onReconnect || plan.asksToHold) this.mode = "told";
    // After a move, even a game that ends a seat at a drop gives the player the whole time, because it was no drop.
    if (this.mode !== "told") seats.absentPlayers.seatMs = plan.reconnectSeconds * 1000;
    Object.defineProperty(room, MAKE_WAY, { value: () => outside(() => this.#unlock(false)) });
    Object.defineProperty(room, OFFER_WAY, { value: () => outside(() => this.#unlock(true)) });
  }

  /** Keeps a player in the room if its connection has broken. Returns whether it does. @param {Client} client @param {number} code */
  hold(client, code) {
    const { internals, seats } = this;
    const { stage, isEnding } = this.status;
    if (this.mode !== "untold" || stage !== "playing" || isEnding || this.#replaced.has(client.ref)) return false;
    if (client.state !== internals.core.ClientState.JOINED || !isBroken(client.ref, code)) return false;
    seats.absentPlayers.hold(client, { isQuiet: false, awaitMs: 0 });
    return true;
  }

  /** Keeps the seat of a player whose `onDrop` has ended. @param {Client} client @param {number} code */
  keepAfterDrop(client, code) {
    const { seats, room, plan } = this;
    const seat = seats.all.get(client.sessionId);
    if (this.mode !== "told" || seat?.client !== client || seat.leftMs || !isBroken(client.ref, code)) return;
    if (!this.#begin(client)) return;
    // A restored player has had the time of a stand-in already.
    const waited = Math.min(GRACE_MS, performance.now() - (seat.since ?? performance.now())) / 1000;
    room.allowReconnection(client, Math.max(0, plan.reconnectSeconds - waited)).catch(() => {});
  }

  /** Returns whether a seat is to be held. If so, lets its player find the room although it is locked. @param {Client} client */
  #begin(client) {
    const { room, seats, lockedRooms, plan } = this;
    if (this.#replaced.has(client.ref)) return false;
    const identity = seats.all.get(client.sessionId)?.identity ?? "";
    if (room.locked && this.#onlyWith(identity)) lockedRooms.announce(room, identity, plan.reconnectSeconds * 1000);
    return true;
  }

  /** Returns the client with an identity. Options that several players share, such as a game mode, are none. @param {string} identity */
  #onlyWith(identity) {
    const alike = identity ? [...this.seats.all.values()].filter((seat) => seat.identity === identity) : [];
    return alike.length === 1 ? alike[0].client : undefined;
  }

  /** Keeps a seat from being held, unless its player shows a sign of life first. @param {Client} client */
  #suspect({ ref }) {
    if (this.#replaced.has(ref)) return;
    this.#replaced.add(ref);
    ref.once("pong", () => this.#replaced.delete(ref));
    if (ref.readyState === OPEN) ref.ping?.();
  }

  /** Returns the clients of the held seats, the one with the least time left first. @returns {Client[]} */
  #all() {
    const { seats } = this;
    const leftMsOf = (/** @type {import("./seats.cjs").Seat} */ { client, reconnection, leftMs }) =>
      this.mode === "told" && reconnection ? leftMs?.() : seats.absentPlayers.heldMsOf(client);
    return [...seats.all.values()]
      .filter((seat) => leftMsOf(seat) !== undefined)
      .sort((a, b) => Number(leftMsOf(a)) - Number(leftMsOf(b)))
      .map(({ client }) => client);
  }

  /** Whether a seat is held, or may be held soon. */
  get mayBeInTheWay() {
    return MAKE_WAY in this.room && (this.seats.absentPlayers.isAwaiting || this.#all().length > 0);
  }

  /** Gives a seat up, and waits for the game's `onLeave`. @param {Client} client */
  async #giveUp(client) {
    const { seats } = this;
    this.yielding++;
    try {
      if (!seats.isKept(client)) return await seats.absentPlayers.giveUp(client);
      await seats.giveUp(seats.reconnectionOf(client.sessionId));
      await until(() => seats.all.get(client.sessionId)?.client !== client, WAIT_MAX_MS, LOOK_MS);
    } finally {
      this.yielding--;
    }
  }

  /** @param {Client[]} clients */
  async #giveUpAll(clients) {
    for (const client of clients) if (this.#all().includes(client)) await this.#giveUp(client);
  }

  /**
   * Gives up one seat after the other while that may unlock the room. Returns whether a player can get in, or `LATER`.
   *
   * @param {boolean} isOffer whether a room that is only full leaves it to `yieldTo`, which comes after the static
   *   `onAuth` and knows who the player is
   */
  async #unlock(isOffer) {
    const { room, internals, seats } = this;
    const canYieldLater = () =>
      isOffer && !internals.isLockedByGame(room) && room.hasReachedMaxClients() && this.#all().length > 0;
    const isDecided = () => {
      if (this.status.stage !== "playing") return true;
      if (this.yielding > 0 || this.status.frozen) return false;
      if (!room.locked || (internals.isLockedByGame(room) && !apiUsageOf(this.activity, this.plan).unlocks))
        return true;
      if (this.status.isLockedToStay || canYieldLater()) return true;
      const [client] = this.#all();
      if (client) this.#giveUp(client);
      return !client && !seats.absentPlayers.isAwaiting;
    };
    if (!(await until(isDecided, ANSWER_MS, LOOK_MS)) || this.status.stage === "moved") return LATER;
    return (!room.locked || canYieldLater()) && !this.status.isEnding;
  }

  /**
   * Gives up the seats that are in the way of a reservation: that of the same player, one in a full room, or all if the
   * newcomer would only meet absent players. Returns undefined if there is nothing to wait for. Resolves to false if
   * `onLeave` has locked the room.
   *
   * @param {string} sessionId
   * @param {unknown} options
   * @param {unknown} auth
   */
  yieldTo(sessionId, options, auth) {
    const { room, seats, internals } = this;
    if (!(MAKE_WAY in room) || seats.all.size === 0) return undefined;
    const held = this.#all();
    const own = seats.all.get(sessionId)?.client ?? this.#onlyWith(identityOf(options, auth));
    if (own && !held.includes(own)) this.#suspect(own);
    const one = held.find((client) => client === own) ?? (room.hasReachedMaxClients() ? held[0] : undefined);
    const clients = held.length === seats.all.size ? held : held.filter((client) => client === one);
    if (clients.length === 0) return undefined;
    const wasLocked = internals.isLockedByGame(room);
    const isStillOpen = () => wasLocked || !internals.isLockedByGame(room);
    return outside(() => within(this.#giveUpAll(clients), ANSWER_MS).then(isStillOpen));
  }

  /** Gives up all seats, because the game has refused a newcomer for an unknown reason. Returns whether it had any. */
  async yieldAll() {
    await until(() => !this.seats.absentPlayers.isAwaiting, WAIT_MAX_MS, LOOK_MS);
    const held = this.#all();
    await within(this.#giveUpAll(held), WAIT_MAX_MS);
    return held.length > 0;
  }
}

exports.HeldSeats = HeldSeats;
exports.LATER = LATER;
exports.WAIT_MAX_MS = WAIT_MAX_MS;
exports.apiUsageOf = apiUsageOf;
exports.identityOf = identityOf;
