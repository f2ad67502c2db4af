// The players of one movable room: who is connected, whose seat is kept, and which token lets each come back.
// Owns: what becomes of a dropped connection, and the seats in a save. Does not own: the game's hooks, nor saving. Invariant: a player
// that has joined keeps its seat over any drop that it did not cause, however far its reconnection had come.
"use strict";

/** Close codes: a connection that broke, and Colyseus' "try again". */
const [BROKEN, MAY_RECONNECT] = [1006, 4010];
const OPEN = 1;
/** A seat that was kept before a move stays at least so long after it. */
const LEFT_MIN_S = 5;

/** @typedef {import("./internals.cjs").Internals} Internals */
/**
 * @typedef {object} Seat
 * @property {any} client the last connection of the player
 * @property {string} [used] the token with which it came back, until it has confirmed the next one
 * @property {number} [until] while the seat is kept: when that ends, by `performance.now()`
 * @property {number} [seconds] for a seat from a save that is not kept yet: for how long it will be
 */
/**
 * @typedef {object} SavedSeats
 * @property {Array<{ fields: any, used?: string, seconds?: number, view: number }>} players
 * @property {import("./internals.cjs").SavedView[]} views
 * @property {Array<[string, unknown, unknown]>} reservations
 */

class Seats {
  /**
   * @param {Internals} internals
   * @param {any} room
   * @param {number} seconds for how long a seat is kept
   */
  constructor(internals, room, seconds) {
    this.internals = internals;
    this.room = room;
    this.seconds = seconds;
    /** @type {Map<string, Seat>} */
    this.all = new Map();
  }

  /** @param {any} client */
  join(client) {
    this.all.set(client.sessionId, { client });
  }

  /** Frees the seat, unless the game's `onLeave` has let the player come back. @param {any} client */
  leave(client) {
    if (this.#of(client)) this.all.delete(client.sessionId);
  }

  /** The seat whose last connection this is. @param {any} client */
  #of(client) {
    const seat = this.all.get(client.sessionId);
    return seat?.client === client ? seat : undefined;
  }

  /** @param {any} client */
  isKept(client) {
    return this.#of(client)?.until !== undefined;
  }

  /**
   * Notes a call of `allowReconnection`, and gives its result back.
   *
   * @param {any} client
   * @param {number | string | undefined} seconds
   * @param {unknown} reconnection
   */
  keep(client, seconds, reconnection) {
    const seat = this.#of(client);
    if (seat && this.internals.awaitsToken(this.room, client.reconnectionToken)) {
      seat.until ??= typeof seconds === "number" ? performance.now() + seconds * 1000 : Infinity;
    }
    return reconnection;
  }

  /** Notes that a player is back with a new token. @param {any} client */
  reconnect(client) {
    const seat = this.all.get(client.sessionId);
    if (seat) Object.assign(seat, { client, until: undefined, seconds: undefined });
  }

  /** Gives a player that is back the token that it came with, instead of a new one. @param {any} client */
  keepToken(client) {
    client.reconnectionToken = this.#of(client)?.used ?? client.reconnectionToken;
  }

  /** Notes that a player has its new token. Gives whether it has reconnected. @param {any} client */
  confirm(client) {
    const seat = this.all.get(client.sessionId);
    const isBack = seat?.used !== undefined;
    if (seat) seat.used = undefined;
    return isBack;
  }

  /** Has a connection that closed during its reconnection count as dropped. @param {any} client */
  checkOpen(client) {
    if (client.readyState !== OPEN) this.internals.countAsDropped(client);
  }

  /** Whether the fleet may be the cause of a drop. @param {any} client @param {number} code */
  #isBlameless(client, code) {
    const seat = this.#of(client);
    return seat !== undefined && (code === BROKEN || code === MAY_RECONNECT || (seat.used !== undefined && client.readyState !== OPEN));
  }

  /** Lets the game keep the seat of a player that dropped before its reconnection was complete. @param {any} client @param {number} code */
  prepare(client, code) {
    if (this.#isBlameless(client, code)) this.internals.countAsJoined(client);
  }

  /** Keeps the seat of a dropped player, if the game has not. Gives whether the seat is kept. @param {any} client @param {number} code */
  drop(client, code) {
    if (!this.isKept(client) && this.#isBlameless(client, code)) {
      this.room.allowReconnection(client, this.#of(client)?.seconds ?? this.seconds).catch(() => {});
    }
    return this.isKept(client);
  }

  /** Whether a drop is that of a seat from a save, of which the game need not hear. @param {any} client */
  isQuiet(client) {
    return this.all.get(client.sessionId)?.seconds !== undefined;
  }

  /** Whether a seat or a reservation fits a request. @param {string} sessionId @param {string | null} token */
  knows(sessionId, token) {
    if (!token) return this.internals.isReserved(this.room, sessionId);
    const seat = this.all.get(sessionId);
    return seat !== undefined && (token === seat.client.reconnectionToken || token === seat.used);
  }

  /**
   * Prepares a reconnection. Gives the token that Colyseus expects for it, null for a wrong one, and nothing while the seat is not free yet.
   *
   * @param {string} sessionId
   * @param {string} token
   */
  expect(sessionId, token) {
    const seat = this.all.get(sessionId);
    if (!seat) return token;
    if (!this.knows(sessionId, token)) return null;
    if (this.internals.awaitsToken(this.room, seat.client.reconnectionToken)) {
      seat.used = token;
      return seat.client.reconnectionToken;
    }
    // The player knows better than this process that its last connection is dead.
    seat.client.ref.terminate?.();
    return undefined;
  }

  /** @returns {SavedSeats} */
  save() {
    const views = [...new Set([...this.all.values()].map((seat) => seat.client.view).filter(Boolean))];
    const players = [...this.all.values()].map(({ client, used, until }) => {
      const { sessionId, reconnectionToken, auth, userData } = client;
      const seconds = until === undefined ? undefined : Math.max(LEFT_MIN_S, (until - performance.now()) / 1000);
      return { fields: { sessionId, id: sessionId, reconnectionToken, auth, userData }, used, seconds, view: views.indexOf(client.view) };
    });
    const reservations = this.internals.reservations(this.room).filter(([sessionId]) => !this.all.has(sessionId));
    return { players, views: views.map((view) => this.internals.saveView(this.room.state, view)), reservations };
  }

  /** @param {SavedSeats} saved */
  restore({ players, views, reservations }) {
    const { internals, room } = this;
    const restored = views.map((view) => internals.restoreView(room.state, view));
    const reserved = reservations.map((reservation) => internals.reserve(room, reservation));
    const dropped = players.map(({ fields, used, seconds = this.seconds, view }) =>
      internals.dropAbsent(room, { ...fields, view: restored[view] }, MAY_RECONNECT, (client) => this.all.set(client.sessionId, { client, used, seconds })),
    );
    return Promise.all([...reserved, ...dropped]);
  }
}

module.exports = { Seats, MAY_RECONNECT };
