// The option `holdSeats`: keeps the seat of a player whose connection breaks, in a game that does not do so itself.
//
// Invariants: until the game is told, the player stays in `room.clients`. A held seat keeps nobody out of its room.
"use strict";

const { tokenizer } = require("acorn");
const { outside } = require("./ambient.cjs");
const { GRACE_MS } = require("./countdown.cjs");
const { digestOf, methodsOf, textOf } = require("./graph/source.cjs");
const { MAKE_WAY, OFFER_WAY } = require("./internals.cjs");
const { isBroken } = require("./player-socket.cjs");
const { until, within } = require("./wait.cjs");

/** How long a room may take to answer the matchmaker, which gives up on a call after 2 s. */
const ANSWER_MS = 1_000;
/** How long a newcomer waits for the players that are on their way back from a move, and for a slow `onLeave`. */
const WAIT_MAX_MS = GRACE_MS + 2_000;
const LOOK_MS = 20;
/** A room's answer if it cannot tell yet whether it will have a seat. */
const LATER = "later";

/** @typedef {import("./internals.cjs").Client} Client */
/** @typedef {import("./match.cjs").Match} Match */

/** @type {WeakMap<object, { keepsSeats: boolean, unlocks: boolean }>} */
const habits = new WeakMap();

/** Returns whether source text has `word` outside its comments. @param {string} text @param {string} word */
function mentions(text, word) {
  if (!text.includes(word)) return false;
  try {
    return [...tokenizer(text, { ecmaVersion: "latest" })].some((token) => Reflect.get(token, "value") === word);
  } catch {
    return true;
  }
}

/** Returns what the code of a room type may do. @param {Match} match */
function habitsOf({ plan, internals, contents }) {
  const { program } = contents.classes;
  let known = habits.get(program);
  if (known) return known;
  const texts = [...program.homes.values()].map(({ text }) => text);
  for (let at = plan.Game.prototype; at !== internals.core.Room.prototype; at = Object.getPrototypeOf(at))
    texts.push(textOf(at.constructor), ...methodsOf(at).map(([, method]) => textOf(method)));
  const calls = (/** @type {string} */ name) => texts.some((text) => mentions(text, name));
  known = { keepsSeats: calls("allowReconnection"), unlocks: calls("unlock") || calls("setMatchmaking") };
  habits.set(program, known);
  return known;
}

/** Returns a digest of what a player says about itself, unless that is nothing. @param {any} options @param {unknown} auth */
const identityOf = (options, auth) =>
  auth || Object.keys(options ?? {}).length > 0 ? digestOf(JSON.stringify([options, auth ?? null])) : undefined;

class HeldSeats {
  /**
   * "untold": the game hears nothing until the seat is given up. "told": its `onDrop` runs at once, and quorate then
   * calls `allowReconnection` for it. "none": the game decides, as in plain Colyseus.
   *
   * @type {"untold" | "told" | "none"}
   */
  way = "none";
  /** How many seats are being given up for newcomers. */
  yielding = 0;

  /** @param {Match} match */
  constructor(match) {
    this.match = match;
  }

  /** Chooses the `way`. Must run before the game's hooks are wrapped. */
  watch() {
    const { room, plan } = this.match;
    if (!plan.holdsSeats || habitsOf(this.match).keepsSeats) return;
    if (!room.onDrop) this.way = "untold";
    else if (room.onReconnect || plan.asksToHold) this.way = "told";
    // After a move, even a game that ends a seat at a drop gives the player the whole time, because it was no drop.
    if (this.way !== "told") this.match.seats.standIns.seatMs = plan.reconnectSeconds * 1000;
    Object.defineProperty(room, MAKE_WAY, { value: () => outside(() => this.#unlock(false)) });
    Object.defineProperty(room, OFFER_WAY, { value: () => outside(() => this.#unlock(true)) });
  }

  /** Keeps a player in the room if its connection has broken. Returns whether it does. @param {Client} client @param {number} code */
  hold(client, code) {
    const { internals, seats, stage, isEnding } = this.match;
    if (this.way !== "untold" || stage !== "playing" || isEnding) return false;
    if (client.state !== internals.core.ClientState.JOINED || !isBroken(client.ref, code)) return false;
    seats.standIns.hold(client, { isQuiet: false, awaitMs: 0 });
    return true;
  }

  /** Keeps the seat of a player whose `onDrop` has ended. @param {Client} client @param {number} code */
  keepAfterDrop(client, code) {
    const { seats, room, plan } = this.match;
    const seat = seats.all.get(client.sessionId);
    if (this.way !== "told" || seat?.client !== client || seat.leftMs || !isBroken(client.ref, code)) return;
    // A restored player has had the time of a stand-in already.
    const waited = Math.min(GRACE_MS, performance.now() - (seat.since ?? performance.now())) / 1000;
    room.allowReconnection(client, Math.max(0, plan.reconnectSeconds - waited)).catch(() => {});
  }

  /** Returns the clients of the held seats, the one with the least time left first. @returns {Client[]} */
  #all() {
    const { seats } = this.match;
    const leftMsOf = (/** @type {import("./seats.cjs").Seat} */ { client, reconnection, leftMs }) =>
      this.way === "told" && reconnection ? leftMs?.() : seats.standIns.heldMsOf(client);
    return [...seats.all.values()]
      .filter((seat) => leftMsOf(seat) !== undefined)
      .sort((a, b) => Number(leftMsOf(a)) - Number(leftMsOf(b)))
      .map(({ client }) => client);
  }

  /** Whether a seat is held, or may be held soon. */
  get mayBeInTheWay() {
    return MAKE_WAY in this.match.room && (this.match.seats.standIns.isAwaiting || this.#all().length > 0);
  }

  /** Gives a seat up, and waits for the game's `onLeave`. @param {Client} client */
  async #giveUp(client) {
    const { seats } = this.match;
    this.yielding++;
    try {
      if (!seats.isKept(client)) return await seats.standIns.giveUp(client);
      await seats.giveUp(seats.reconnectionOf(client.sessionId));
      await until(() => seats.all.get(client.sessionId)?.client !== client, WAIT_MAX_MS, LOOK_MS);
    } finally {
      this.yielding--;
    }
  }

  /**
   * Gives up one seat after the other while that may unlock the room. Returns whether a player can get in, or `LATER`.
   *
   * @param {boolean} isOffer whether a room that is only full leaves it to `yieldTo`, which comes after the static
   *   `onAuth` and knows who the player is
   */
  async #unlock(isOffer) {
    const { match } = this;
    const { room, internals, seats } = match;
    const canYieldLater = () =>
      isOffer && !internals.isLockedByGame(room) && room.hasReachedMaxClients() && this.#all().length > 0;
    const isDecided = () => {
      if (match.stage !== "playing") return true;
      if (this.yielding > 0 || match.frozen) return false;
      if (!room.locked || (internals.isLockedByGame(room) && !habitsOf(match).unlocks)) return true;
      if (match.isLockedToStay || canYieldLater()) return true;
      const [client] = this.#all();
      if (client) this.#giveUp(client);
      return !client && !seats.standIns.isAwaiting;
    };
    if (!(await until(isDecided, ANSWER_MS, LOOK_MS)) || match.stage === "moved") return LATER;
    return (!room.locked || canYieldLater()) && !match.isEnding;
  }

  /**
   * Gives up the seat that is in the way of a reservation: that of the same player, or any in a full room. Returns
   * undefined if there is nothing to wait for. Resolves to false if `onLeave` has locked the room.
   *
   * @param {string} sessionId
   * @param {unknown} options
   * @param {unknown} auth
   */
  yieldTo(sessionId, options, auth) {
    const { room, seats, internals } = this.match;
    const held = this.#all();
    if (held.length === 0) return undefined;
    const identity = identityOf(options, auth);
    const alike = [...seats.all.values()].filter((seat) => identity && seat.identity === identity);
    // Options that several players share, such as a game mode, do not say who this one is.
    const own = held.find((one) => one.sessionId === sessionId || (alike.length === 1 && alike[0].client === one));
    const client = own ?? (room.hasReachedMaxClients() ? held[0] : undefined);
    const wasLocked = internals.isLockedByGame(room);
    const isStillOpen = () => wasLocked || !internals.isLockedByGame(room);
    return client && outside(() => within(this.#giveUp(client), ANSWER_MS).then(isStillOpen));
  }

  /** Gives up all seats, because the game has refused a newcomer for an unknown reason. Returns whether it had any. */
  async yieldAll() {
    await until(() => !this.match.seats.standIns.isAwaiting, WAIT_MAX_MS, LOOK_MS);
    const held = this.#all();
    await within(Promise.all(held.map((client) => this.#giveUp(client))), WAIT_MAX_MS);
    return held.length > 0;
  }
}

/**
 * Asks a locked room, in any process, to give up held seats. Returns whether a player can then get in.
 *
 * @param {import("./fleet.cjs").Fleet} fleet
 * @param {string} roomId
 * @param {boolean} isOffer whether a reservation follows without another look at the listing
 */
async function askToMakeWay({ matchMaker }, roomId, isOffer) {
  /** @type {unknown} */
  let answer;
  // Without arguments, Colyseus answers with undefined for a room that lacks the method.
  const ask = () => matchMaker.remoteRoomCall(roomId, isOffer ? OFFER_WAY : MAKE_WAY).catch(() => false);
  await until(async () => (answer = await ask()) !== LATER, WAIT_MAX_MS, LOOK_MS);
  return answer === true;
}

module.exports = { HeldSeats, askToMakeWay, identityOf };
