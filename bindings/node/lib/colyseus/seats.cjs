// The players of one movable room: who is connected, whose seat is kept, and which token lets each come back.
// `stand-ins.cjs` has the players that the fleet makes reconnect. Invariant: with `holdSeats`, a player that has joined keeps its seat
// over any drop that it did not cause, however far its reconnection had come.
"use strict";

const { scopes } = require("./ambient.cjs");
const { textOf } = require("./graph/source.cjs");
const { BROKEN, MAY_RECONNECT, OPEN, StandIn, StandIns } = require("./stand-ins.cjs");
const { until } = require("./wait.cjs");

/** A stock client gives up if it is dropped within 5 s of its join. */
const YOUNG_MS = 5_300;
/** How long a hook that runs again may take to reach its `allowReconnection`. */
const REPLAY_MAX_MS = 2_000;
/** A move waits for a seat that is given up within this time. */
const ENDING_MS = 1_200;
/** A seat that was kept before a move stays at least so long after it. */
const LEFT_MIN_S = 1;

/** @typedef {import("./internals.cjs").Room} Room */
/** @typedef {import("./internals.cjs").Client} Client */
/** @typedef {import("./internals.cjs").Internals} Internals */
/** @typedef {{ name: "onDrop" | "onLeave", code: number }} Hook */
/**
 * @typedef {object} Seat
 * @property {Client} client the last connection of the player
 * @property {string} [used] the token with which it came back, until it has confirmed the next one
 * @property {number} [until] while the seat is kept: when that ends, by `performance.now()`
 * @property {any} [reconnection] while the seat is kept: what `allowReconnection` has returned
 * @property {number} [seconds] for a seat from a save: for how long it is kept
 * @property {number} [since] for a player that was connected at the save: when it was restored
 * @property {Hook} [hook] the hook whose code waits for the reconnection
 * @property {Hook & { ids: string[] }} [running] the last hook of a drop, with the objects that the state had before it
 * @property {boolean} [hasLeft] whether `onLeave` has run
 * @property {boolean} [hasRemoved] whether the hook took objects out of the state before it began to wait
 * @property {boolean} [isReplayed]
 * @property {string} [shape] the description of the client's schema, if that is older than the room's
 */
/**
 * @typedef {object} SavedSeats
 * @property {Array<{ fields: any, used?: string, seconds?: number, view: number, hook?: Hook, hasLeft?: boolean, shape?: string, queue?: Uint8Array[], closing?: any[] }>} players
 * @property {import("./trees.cjs").SavedView[]} views
 * @property {Array<[string, unknown, unknown]>} reservations
 */

class Seats {
  /** @type {Map<string, Seat>} */
  all = new Map();
  /** All that `allowReconnection` has returned. */
  reconnections = new WeakSet();
  /** Is called when a seat is kept, and when a hook begins to wait for it. */
  onKept = () => {};
  /** The clients of earlier connections. */
  #former = new WeakSet();

  /** @param {Internals} internals @param {Room} room @param {import("./room-types.cjs").Plan} plan */
  constructor(internals, room, plan) {
    this.internals = internals;
    this.room = room;
    this.plan = plan;
    this.standIns = StandIns.of(internals, room);
    this.standIns.onConfirmed = (client) => this.#confirm(client);
  }

  /** @param {Client} client */
  join(client) {
    this.all.set(client.sessionId, { client });
  }

  /** Returns the present client of a player for that of an earlier connection. @param {any} value */
  currentOf(value) {
    return this.#former.has(value) ? this.all.get(value.sessionId)?.client : undefined;
  }

  /** Frees the seat, unless the game's `onLeave` has let the player come back. @param {Client} client */
  leave(client) {
    if (this.#of(client)) this.all.delete(client.sessionId);
  }

  /** The seat whose last connection this is. @param {Client} client */
  #of(client) {
    const seat = this.all.get(client.sessionId);
    return seat?.client === client ? seat : undefined;
  }

  /** @param {any} client */
  isKept(client) {
    return this.#of(client)?.reconnection !== undefined;
  }

  /** Whether a player is just connecting, or a kept seat is about to be given up. */
  get isChanging() {
    const { JOINED } = this.internals.core.ClientState;
    return [...this.all.values()].some(({ client, reconnection, until: end = 0 }) =>
      reconnection
        ? end - performance.now() < ENDING_MS
        : client.state !== JOINED && !this.standIns.waitingFor(client.reconnectionToken),
    );
  }

  /** Why a seat cannot move. */
  get obstacle() {
    const name = [...this.all.values()].find((seat) => seat.reconnection && seat.hook && seat.hasRemoved)?.hook?.name;
    return (
      name &&
      `${name}() has taken objects out of the state, and awaits a reconnection. Keep them in a field, and put them back in onReconnect`
    );
  }

  /** Runs a hook of a drop, and notes it in case that it waits for a reconnection. @param {Hook["name"]} name @param {Client} client @param {number} code @param {() => unknown} run */
  during(name, client, code, run) {
    const running = { name, code, ids: Object.keys(this.internals.trees.all(this.room.state)) };
    Object.assign(this.#of(client) ?? {}, { running, hasLeft: name === "onLeave" });
    return run();
  }

  /**
   * Notes a call of `allowReconnection`.
   *
   * @param {Client} client
   * @param {number | string | undefined} seconds
   * @param {any} reconnection its result
   * @param {boolean} isByHook
   */
  keep(client, seconds, reconnection, isByHook) {
    const seat = this.#of(client);
    if (!seat || !this.internals.awaitsToken(this.room, client.reconnectionToken)) return;
    seat.isReplayed ||= isByHook;
    if (this.reconnections.has(reconnection)) return;
    this.reconnections.add(reconnection);
    const objects = this.internals.trees.all(this.room.state);
    Object.assign(seat, {
      reconnection,
      hasRemoved: seat.running?.ids.some((id) => !(id in objects)),
      until: typeof seconds === "number" ? performance.now() + seconds * 1000 : Infinity,
    });
    const end = () =>
      seat.reconnection === reconnection && Object.assign(seat, { reconnection: undefined, hook: undefined });
    reconnection.promise.then(end, end);
    this.onKept();
    for (const method of ["then", "catch"]) {
      reconnection[method] = (/** @type {any[]} */ ...handlers) => {
        const isIdle = handlers.every((handler) => !handler || /^\(?\w*\)?\s*=>\s*\{\s*\}$/.test(textOf(handler)));
        if (!isIdle && seat.running && scopes.getStore()?.seat === client.sessionId) {
          seat.hook = { name: seat.running.name, code: seat.running.code };
          this.onKept();
        }
        return reconnection.promise[method](...handlers);
      };
    }
  }

  /** Notes that a player is back, and returns its seat. @param {Client} client */
  reconnect(client) {
    const old = this.all.get(client.sessionId);
    if (!old) return undefined;
    if (old.client !== client) this.#former.add(old.client);
    return this.all.set(client.sessionId, { client, used: old.used, shape: old.shape }).get(client.sessionId);
  }

  /** Returns the token that has replaced one of which the player has not heard yet. @param {string} token */
  latestToken(token) {
    return (
      [...this.all.values()].find(({ used }) => used !== undefined && used === token)?.client.reconnectionToken ?? token
    );
  }

  /** Lets a player that is back keep the token that it came with, instead of a new one. @param {Client} client */
  keepToken(client) {
    client.reconnectionToken = this.#of(client)?.used ?? client.reconnectionToken;
  }

  /** Notes that a player has its new token. Returns whether it has reconnected. @param {Client} client */
  #confirm(client) {
    const seat = this.all.get(client.sessionId);
    const isBack = seat?.used !== undefined;
    if (seat) seat.used = undefined;
    return isBack;
  }

  /** Has a connection that closed during its reconnection count as dropped. @param {Client} client */
  checkOpen(client) {
    if (client.readyState !== OPEN) this.internals.countAsDropped(client);
  }

  /** Whether the fleet may be the cause of a drop. @param {Client} client @param {number} code */
  #isBlameless(client, code) {
    const seat = this.#of(client);
    return (
      seat !== undefined &&
      (code === BROKEN || code === MAY_RECONNECT || (seat.used !== undefined && client.readyState !== OPEN))
    );
  }

  /** Lets the game keep the seat of a player that dropped before its reconnection was complete. @param {Client} client @param {number} code */
  prepare(client, code) {
    if (this.#isBlameless(client, code)) this.internals.countAsJoined(client);
  }

  /** Keeps the seat of a dropped player, if the game has not. Returns whether the seat is kept. @param {Client} client @param {number} code */
  drop(client, code) {
    const seat = this.#of(client);
    // A seat with an `until` was kept by the game, whose time may be over by now.
    if (this.plan.holdsSeats && seat && seat.until === undefined && this.#isBlameless(client, code)) {
      const waited = (performance.now() - (seat.since ?? performance.now())) / 1000;
      this.room.allowReconnection(client, Math.max(0, this.plan.reconnectSeconds - waited)).catch(() => {});
    }
    return this.isKept(client);
  }

  /** Whether a seat or a reservation fits a request. @param {string} sessionId @param {string | null} token */
  knows(sessionId, token) {
    if (!token) return this.internals.isReserved(this.room, sessionId);
    const seat = this.all.get(sessionId);
    return seat !== undefined && (token === seat.client.reconnectionToken || token === seat.used);
  }

  /**
   * Prepares a reconnection. Returns the token that Colyseus expects for it, null for a wrong one, and nothing while the seat is not free yet.
   *
   * @param {string} sessionId
   * @param {string} token
   */
  expect(sessionId, token) {
    const seat = this.all.get(sessionId);
    if (!seat) return token;
    if (!this.knows(sessionId, token)) return null;
    if (
      this.internals.awaitsToken(this.room, seat.client.reconnectionToken) ||
      this.standIns.waitingFor(seat.client.reconnectionToken)
    ) {
      seat.used = token;
      return seat.client.reconnectionToken;
    }
    // The player knows better than this process that its last connection is dead.
    seat.client.ref.terminate?.();
    return undefined;
  }

  /** @param {boolean} withData whether to save `auth`, `userData` and views, which else are in the room's graph @returns {SavedSeats} */
  save(withData) {
    const { internals, room } = this;
    const places = new Map(Array.from(room.clients, (client, at) => [client, at]));
    const seats = [...this.all.values()].sort(
      (a, b) => (places.get(a.client) ?? places.size) - (places.get(b.client) ?? places.size),
    );
    const views = withData ? [...new Set(seats.map((seat) => seat.client.view).filter(Boolean))] : [];
    const players = seats.map(({ client, used, until: end, hook, hasLeft, shape, reconnection }) => {
      const { sessionId, reconnectionToken, auth, userData } = client;
      const seconds = reconnection ? Math.max(LEFT_MIN_S, (Number(end) - performance.now()) / 1000) : undefined;
      const fields = { sessionId, id: sessionId, reconnectionToken, ...(withData && { auth, userData }) };
      return {
        fields,
        used,
        seconds,
        view: views.indexOf(client.view),
        shape,
        ...(reconnection ? { hook, hasLeft } : { queue: internals.queueOf(client), closing: client.ref.closing }),
      };
    });
    const reservations = internals.reservations(room).filter(([sessionId]) => !this.all.has(sessionId));
    return { players, views: views.map((view) => internals.trees.saveView(room.state, view)), reservations };
  }

  /** Seats the players of a save. @param {SavedSeats} saved @param {string | undefined} olderShape the save's schema, if this release has appended to it */
  async restore({ players, reservations }, olderShape) {
    const { internals, room } = this;
    await Promise.all(reservations.map((reservation) => internals.reserve(room, reservation)));
    for (const { fields, used, seconds, hook, hasLeft, shape = olderShape } of players) {
      const client = Object.assign(new StandIn(internals, fields.sessionId), fields);
      this.all.set(client.sessionId, { client, used, seconds, hook, hasLeft, shape, since: performance.now() });
      internals.seat(room, client);
      if (seconds !== undefined && !hook) await internals.drop(room, client, MAY_RECONNECT);
    }
  }

  /** Returns the client that `restore` has seated. @param {{ sessionId: string }} fields */
  #restored({ sessionId }) {
    return /** @type {Client} */ (this.all.get(sessionId)?.client);
  }

  /** @param {SavedSeats} saved */
  restoreViews({ players, views }) {
    const restored = views.map((view) => this.internals.trees.restoreView(this.room.state, view));
    for (const { fields, view } of players) Object.assign(this.#restored(fields), { view: restored[view] });
  }

  /** Returns the awaited reconnection of a restored seat, or one that is over. @param {string | undefined} sessionId */
  reconnectionOf(sessionId) {
    const seat = this.all.get(sessionId ?? "");
    if (seat)
      return seat.reconnection ?? this.room.allowReconnection(seat.client, /** @type {number} */ (seat.seconds));
    const over = new this.internals.core.Deferred();
    this.reconnections.add(over);
    over.resolve();
    return over;
  }

  /**
   * Code that awaits a reconnection cannot be saved. This runs each such hook again, until it waits at the same place.
   *
   * @param {import("./activity.cjs").Activity} activity
   */
  async replay(activity) {
    const waiting = [...this.all.values()].filter(({ hook }) => hook);
    const carried = new Set(activity.tasks);
    // The hook gets back the timers that it started the first time, so that it can still clear them.
    activity.substitute = ({ seat, callback }) =>
      [...carried].find(
        (task) => seat && task.seat === seat && String(task.callback) === String(callback) && carried.delete(task),
      );
    for (const { client, hook } of waiting) this.internals.drop(this.room, client, Number(hook?.code)).catch(() => {});
    const isReplayed = await until(() => waiting.every((seat) => seat.isReplayed), REPLAY_MAX_MS, 1);
    activity.substitute = undefined;
    if (!isReplayed)
      throw new Error(
        `${waiting[0].hook?.name}() awaits a reconnection, and does not get there when it runs again. Use onDrop, onReconnect and onLeave without await`,
      );
  }

  /** Lets the players that were connected at the save come back. @param {SavedSeats} saved @param {boolean} isPlanned */
  awaitPlayers({ players }, isPlanned) {
    for (const { fields, queue, closing } of players.filter(({ seconds }) => seconds === undefined)) {
      const client = this.#restored(fields);
      this.standIns.hold(client, {
        isQuiet: false,
        isInSync: isPlanned && !queue,
        ms: this.plan.reconnectSeconds * 1000,
      });
      for (const bytes of (isPlanned && queue) || []) client.raw(bytes);
      if (closing) client.leave(...closing);
    }
  }
}

module.exports = { Seats, YOUNG_MS };
