// Tracks the players of one movable room: who is connected, whose seat is kept for a reconnection, and which tokens are
// valid. `absent-players.cjs` keeps the players whose absence the game does not know of.
//
// Invariant: a player gets only a token that the cluster has saved, so the next owner accepts it.
"use strict";

const { scopes } = require("../tasks/scopes.cjs");
const { GRACE_MS, countDown } = require("./reconnect-timeout.cjs");
const { continuationOf, continuationOfHook, needsRemoved, waitFor } = require("./continuation.cjs");
const { identityOf } = require("./held-seats.cjs");
const { MAY_RECONNECT, OPEN, isBroken } = require("../../internals/colyseus/player-socket.cjs");
const { StandIn, AbsentPlayers } = require("./absent-players.cjs");
const { until } = require("../wait.cjs");

/** How long `replay` waits for a rerun `onDrop` or `onLeave` to call `allowReconnection`. */
const REPLAY_MAX_MS = 2_000;
/** If a kept seat expires within this time, a move waits for that first. */
const ENDING_MS = 1_200;
/** The minimum time, in seconds, that a disconnected player has left to reconnect after a move. */
const LEFT_MIN_S = 1;

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */
/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */
/** @typedef {{ name: "onDrop" | "onLeave", code: number }} Hook */
/**
 * @typedef {object} Seat
 * @property {Client} client the last connection of the player
 * @property {string} [used] the token with which the player reconnected; it stays valid until the player acknowledges
 *   its new token
 * @property {{ token: string, isSaved: boolean }} [next] the token for the player's next reconnection
 * @property {string} [identity] a digest of the options and the credentials with which the player has joined
 * @property {number} [code] once the player has dropped or left: the close code
 * @property {() => number} [leftMs] once the seat is kept: returns for how much longer
 * @property {any} [reconnection] while the seat is kept: what `allowReconnection` has returned
 * @property {number} [seconds] for a seat from a save: for how long it is kept
 * @property {number} [since] for a player that was connected at the save: when it was restored
 * @property {Hook} [hook] the hook whose code waits for the reconnection
 * @property {boolean} [endsWithWait] whether a hook awaits the reconnection, but has no code after that
 * @property {Hook & { objects: Set<object> }} [running] the latest `onDrop` or `onLeave` call, with the state's objects
 *   before that call
 * @property {boolean} [hasLeft] whether `onLeave` has run
 * @property {boolean} [holdsRemoved] whether the waiting hook may need objects that it took out of the state
 * @property {boolean} [isReplayed]
 * @property {string} [shape] the description of the client's schema, if that is older than the room's
 */
/**
 * @typedef {object} SavedPlayer
 * @property {any} fields
 * @property {number} view
 * @property {string} [used]
 * @property {number} [seconds] if `allowReconnection` keeps the seat: for how much longer
 * @property {Hook} [hook]
 * @property {boolean} [hasLeft]
 * @property {string} [shape]
 * @property {Uint8Array[]} [queue] the messages that wait for the player
 * @property {any[]} [closing]
 * @property {string} [next]
 * @property {boolean} [endsWithWait]
 * @property {string} [identity]
 * @property {number} [code]
 * @property {boolean} [isReflected] whether the client has its schema classes from a handshake
 * @property {number} [heldMs] if the seat is held without the game's knowledge: for how much longer
 */
/**
 * @typedef {object} SavedSeats
 * @property {SavedPlayer[]} players
 * @property {import("../../internals/colyseus/schema.cjs").SavedView[]} views
 * @property {Array<[string, unknown, unknown]>} reservations
 */

/**
 * @typedef {object} SeatsOptions
 * @property {import("../tasks/activity.cjs").Activity} activity
 * @property {import("../room/room-types.cjs").Plan} plan
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("../save/saver.cjs").Saver} saver
 * @property {import("../recovery/ownership.cjs").Ownership} ownership
 * @property {import("../../../index.js").Node} node
 * @property {import("../recovery/outage.cjs").Outage} outage
 * @property {() => Pick<import("../delivery/delivery.cjs").Delivery, "isReliable" | "saveJoin" | "secure">} delivery
 * @property {() => Pick<import("./leaves.cjs").Leaves, "hurry">} leaves
 */

class Seats {
  /** @type {Map<string, Seat>} */
  all = new Map();
  /** Every `Deferred` that `allowReconnection` has returned for this room. */
  reconnections = new WeakSet();
  /** The client objects that a reconnection has replaced. */
  #former = new WeakSet();

  /** @param {SeatsOptions} options */
  constructor({ activity, plan, status, saver, ownership, node, outage, delivery, leaves }) {
    this.activity = activity;
    this.plan = plan;
    this.status = status;
    this.saver = saver;
    this.ownership = ownership;
    this.outage = outage;
    this.delivery = delivery;
    this.leaves = leaves;
    const { room, internals } = activity;
    this.room = room;
    this.internals = internals;
    this.absentPlayers = new AbsentPlayers(room, { internals, node, outage });
    this.absentPlayers.onConfirmed = (client) => this.#confirm(client);
    this.absentPlayers.copies.mayReturn = (sessionId) => this.all.has(sessionId);
    this.absentPlayers.mayDrop = () => this.ownership.mayDrop();
    this.absentPlayers.isReliable = ({ sessionId }) => delivery().isReliable(sessionId);
  }

  /** @param {Client} client @param {[string, unknown, unknown] | undefined} reservation */
  join(client, reservation) {
    const identity = identityOf(reservation?.[1], reservation?.[2]);
    this.all.set(client.sessionId, { client, identity });
  }

  /**
   * Saves the room on the next turn. By then a hook that awaits a reconnection has reached its `await`, which the save
   * must record.
   */
  #saveSoon() {
    if (this.status.stage === "playing") setImmediate(() => this.saver.save());
  }

  /**
   * Returns a player's current client if `value` is one that a reconnection has replaced.
   *
   * @param {any} value
   */
  currentOf(value) {
    return this.#former.has(value) ? this.all.get(value.sessionId)?.client : undefined;
  }

  /** Frees the seat, unless the game's `onLeave` has let the player come back. @param {Client} client */
  leave(client) {
    if (this.#of(client)) this.all.delete(client.sessionId);
  }

  /**
   * Returns the seat of `client`, unless a newer connection has replaced that client.
   *
   * @param {Client} client
   */
  #of(client) {
    const seat = this.all.get(client?.sessionId);
    return seat?.client === client ? seat : undefined;
  }

  /** @param {any} client */
  isKept(client) {
    return this.#of(client)?.reconnection !== undefined;
  }

  /** Returns whether Colyseus has called `onDrop` or `onLeave` for a client. @param {Client} client */
  isTold(client) {
    return this.#of(client)?.running !== undefined;
  }

  /** Returns whether a player is on its way back from a reconnection that the fleet has caused. @param {string} sessionId */
  isAwaited(sessionId) {
    const seat = this.all.get(sessionId);
    return seat !== undefined && this.absentPlayers.absent.get(seat.client)?.phase === "awaited";
  }

  /** Returns the messages that wait for a player's connection. @param {string} sessionId */
  queueOf(sessionId) {
    const seat = this.all.get(sessionId);
    return seat && this.internals.queueOf(seat.client);
  }

  /** Whether a player is just connecting, or a kept seat is about to be given up. */
  get isChanging() {
    const { JOINED } = this.internals.core.ClientState;
    return [...this.all.values()].some(({ client, reconnection, leftMs }) =>
      reconnection
        ? Number(leftMs?.()) < ENDING_MS
        : client.state !== JOINED && !this.absentPlayers.waitingFor(client.reconnectionToken),
    );
  }

  /**
   * A message if a hook has removed state objects that it may need, and now awaits a reconnection. That blocks a move,
   * because the hook's local variables cannot be saved.
   */
  get obstacle() {
    let name;
    for (const { reconnection, hook, holdsRemoved } of this.all.values())
      if (reconnection && holdsRemoved) name ??= hook?.name;
    return (
      name &&
      `${name}() has taken objects out of the state, and awaits a reconnection. Keep them in a field, and put them back in onReconnect`
    );
  }

  /**
   * Runs `onDrop` or `onLeave`, and records it on the seat. If the hook awaits a reconnection, the next owner must run
   * it again.
   *
   * @param {Hook["name"]} name
   * @param {Client} client
   * @param {number} code
   * @param {(standIn?: () => unknown) => unknown} run calls the hook, or `standIn` in its place
   */
  during(name, client, code, run) {
    const seat = this.#of(client);
    const isRestored = seat?.seconds !== undefined && !seat.running;
    const running = { name, code, objects: this.#stateObjects() };
    Object.assign(seat ?? {}, { running, code, hasLeft: name === "onLeave" });
    const reconnection = isRestored && this.reconnectionOf(client.sessionId);
    if (!isRestored || seat.hook) return run();
    // The hook has run in an earlier process. Colyseus calls `onLeave` at another moment if the hook is still waiting.
    return seat.endsWithWait ? run(() => waitFor(reconnection)) : undefined;
  }

  /** @returns {Set<object>} */
  #stateObjects() {
    return new Set(Object.values(this.internals.trees.all(this.room.state)).map(({ ref }) => ref));
  }

  /**
   * Records a call of `allowReconnection`. Wraps `then` and `catch` of its result to detect whether a hook has code
   * that waits for it, because `replay` must run such a hook again after a move.
   *
   * @param {Client} client
   * @param {number | string | undefined} seconds
   * @param {any} reconnection its result
   * @param {boolean} isByHook
   */
  keep(client, seconds, reconnection, isByHook) {
    const seat = this.#of(client);
    // Colyseus refuses with a plain promise, as for a player whose `onReconnect` has just failed.
    if (!seat || !reconnection?.promise || !this.internals.awaitsToken(this.room, client.reconnectionToken)) return;
    seat.isReplayed ||= isByHook;
    if (this.reconnections.has(reconnection)) return;
    this.reconnections.add(reconnection);
    // Colyseus ends kept seats in the order in which it got them, so save them in that order.
    this.all.delete(client.sessionId);
    this.all.set(client.sessionId, seat);
    // A restore can keep the seat before any hook runs.
    const after = this.#stateObjects();
    const before = seat.running?.objects ?? after;
    Object.assign(seat, {
      reconnection,
      holdsRemoved: false,
      leftMs: Number.isFinite(seconds) ? this.#limit(client, Number(seconds) * 1000, reconnection) : () => Infinity,
    });
    const end = () => {
      if (seat.reconnection === reconnection)
        Object.assign(seat, { reconnection: undefined, hook: undefined, endsWithWait: false });
      this.activity.restartWork(client.sessionId);
    };
    reconnection.promise.then(end, end);
    this.#saveSoon();
    for (const method of ["then", "catch"]) {
      reconnection[method] = (/** @type {any[]} */ ...handlers) => {
        const running = scopes.getStore()?.seat === client.sessionId ? seat.running : undefined;
        const rest = running && continuationOf(handlers, this.plan.Game.prototype, running.name);
        seat.endsWithWait ||= rest?.endsWithWait;
        if (running && rest?.goesOn) {
          seat.hook = { name: running.name, code: running.code };
          seat.holdsRemoved ||= needsRemoved(rest, before, after);
          this.#saveSoon();
        }
        return reconnection.promise[method](...handlers);
      };
    }
  }

  /**
   * Gives up a kept seat after `ms` in which its player could have come back. Returns a function that tells the time
   * left.
   *
   * @param {Client} client
   * @param {number} ms
   * @param {any} reconnection
   */
  #limit(client, ms, reconnection) {
    const { timer, leftMs } = countDown(ms, this.absentPlayers.keepsOut(client), () => this.giveUp(reconnection));
    this.internals.replaceSeatTimer(this.room, client.sessionId, timer);
    reconnection.promise.catch(() => clearTimeout(timer));
    return leftMs;
  }

  /** Ends the wait for a reconnection, which lets the game's `onLeave` run. @param {any} reconnection */
  async giveUp(reconnection) {
    if (await this.ownership.mayDrop()) reconnection.reject(false);
  }

  /** Notes that a player is back, and replaces the token that Colyseus has just made by a saved one. @param {Client} client */
  reconnect(client) {
    const old = this.all.get(client.sessionId);
    if (!old) return;
    const { used, next, identity, shape } = old;
    this.all.set(client.sessionId, { client, used, next, identity, shape });
    if (this.absentPlayers.absent.get(client)?.phase === "held") this.#saveSoon();
    if (old.client === client) return;
    this.#former.add(old.client);
    client.reconnectionToken = next?.isSaved ? next.token : old.client.reconnectionToken;
    // By the next turn, Colyseus has given the client its `auth` and `userData`, and has called `onReconnect`.
    setImmediate(() => this.saveNextToken(client.sessionId));
  }

  /** Saves the room with the token for a player's next reconnection, which so needs no wait. @param {string} sessionId */
  async saveNextToken(sessionId, isNew = false) {
    const next = { token: this.internals.core.generateId(), isSaved: false };
    Object.assign(this.all.get(sessionId) ?? {}, { next });
    next.isSaved = (await (isNew ? this.delivery().saveJoin() : this.saver.save())) && (await this.delivery().secure());
  }

  /** Returns the current token of the seat for which `token` is valid, or else `token`. @param {string} token */
  latestToken(token) {
    const sessionId = token && [...this.all.keys()].find((id) => this.knows(id, token));
    return this.all.get(sessionId ?? "")?.client.reconnectionToken ?? token;
  }

  /**
   * Records that a client has acknowledged its join, which invalidates its previous token. Returns whether the join was
   * a reconnection.
   *
   * @param {Client} client
   */
  #confirm(client) {
    const seat = this.all.get(client.sessionId);
    const isBack = seat?.used !== undefined;
    if (seat) seat.used = undefined;
    return isBack;
  }

  /** Lets the game keep the seat of a player whose connection broke during a reconnection. @param {Client} client @param {number} code */
  prepare(client, code) {
    const seat = this.#of(client);
    if (seat?.used === undefined || seat.seconds !== undefined || !isBroken(client.ref, code)) return;
    this.internals.countAsJoined(client);
    this.internals.countAsDropped(client);
  }

  /**
   * Returns whether a connection request is valid: its token belongs to the seat, or it has no token and a reservation
   * exists.
   *
   * @param {string} sessionId
   * @param {string | null} token
   */
  knows(sessionId, token) {
    if (!token) return this.internals.isReserved(this.room, sessionId);
    const seat = this.all.get(sessionId);
    return seat !== undefined && [seat.client.reconnectionToken, seat.used, seat.next?.token].includes(token);
  }

  /**
   * Prepares a reconnection, and returns the token to pass to Colyseus. Returns null for a wrong token, and undefined
   * if the caller must retry once the previous connection has closed.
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
      this.absentPlayers.waitingFor(seat.client.reconnectionToken)
    ) {
      seat.used = token;
      return seat.client.reconnectionToken;
    }
    // The player is reconnecting, so its previous connection is dead even if it still looks open here.
    const { ref, state } = seat.client;
    // A reliable client must miss no broadcast, which it would between `onDrop` and `onReconnect`.
    const isPresent = ref.readyState === OPEN && state === this.internals.core.ClientState.JOINED;
    if (isPresent && this.delivery().isReliable(sessionId)) this.absentPlayers.reroute(seat.client, false, false);
    ref.terminate?.();
    if (this.outage.isHalted) this.leaves().hurry(seat.client);
    return undefined;
  }

  /** Forgets the absent players of a room that stops here. */
  abandon() {
    this.absentPlayers.clear();
    // After a leave or a kick, Colyseus closes the connection only when the hook has ended, which it now never does.
    for (const { client, code } of this.all.values()) if (code && client.readyState === OPEN) client.leave(code);
  }

  /**
   * @param {boolean} withData whether to save `auth`, `userData` and views, which are otherwise saved with the room's
   *   object graph
   * @returns {SavedSeats}
   */
  save(withData) {
    const { internals, room } = this;
    const places = new Map(Array.from(room.clients, (client, at) => [client, at]));
    const seats = [...this.all.values()].sort(
      (a, b) => (places.get(a.client) ?? places.size) - (places.get(b.client) ?? places.size),
    );
    const views = withData ? [...new Set(seats.map((seat) => seat.client.view).filter(Boolean))] : [];
    const players = seats.map((seat) => {
      const { client, used, next, identity, code, leftMs, hook, endsWithWait, hasLeft, shape, reconnection } = seat;
      const { sessionId, reconnectionToken, auth, userData } = client;
      const seconds = reconnection ? Math.max(LEFT_MIN_S, Number(leftMs?.()) / 1000) : undefined;
      const fields = { sessionId, id: sessionId, reconnectionToken, ...(withData && { auth, userData }) };
      // Only a planned move delivers the queue, and the room is paused for that.
      const queue = this.activity.isPaused ? internals.queueOf(client) : undefined;
      return {
        fields,
        used,
        next: next?.token,
        isReflected: this.absentPlayers.copies.reflected.has(sessionId),
        identity,
        seconds,
        view: views.indexOf(client.view),
        shape,
        ...(reconnection
          ? { hook, hasLeft, code, ...(endsWithWait && { endsWithWait }) }
          : { queue, closing: client.ref.closing, heldMs: this.absentPlayers.savedMsOf(client) }),
      };
    });
    const reservations = internals.reservations(room).filter(([sessionId]) => !this.all.has(sessionId));
    return { players, views: views.map((view) => internals.trees.saveView(room.state, view)), reservations };
  }

  /**
   * Notes all that `save(false)` reads. Returns false unless all players are connected, and no other is expected.
   *
   * @param {import("../../graph/serialize/baseline.cjs").Baseline} baseline
   */
  scanIfSettled(baseline) {
    const { room, absentPlayers } = this;
    if (absentPlayers.absent.size > 0 || this.activity.isPaused || this.internals.hasReservations(room, this.all))
      return false;
    baseline.noteEach(room.clients);
    for (const { client, used, next, identity, shape, reconnection } of this.all.values()) {
      if (reconnection || client.ref.closing) return false;
      baseline.note(client);
      baseline.note(client.sessionId);
      baseline.note(client.reconnectionToken);
      baseline.note(used);
      baseline.note(next?.token);
      baseline.note(absentPlayers.copies.reflected.has(client.sessionId));
      baseline.note(identity);
      baseline.note(shape);
    }
    return true;
  }

  /**
   * Restores the saved reservations, and adds a placeholder client to the room for each saved player.
   *
   * @param {SavedSeats} saved
   * @param {string | undefined} olderShape the save's schema, if this release of the game has changed it
   */
  async restore({ players, reservations }, olderShape) {
    const { internals, room } = this;
    await Promise.all(reservations.map((reservation) => internals.reserve(room, reservation)));
    for (const player of players) {
      // The game has no `onDrop`, so it does not know of this drop. quorate 0.6 has saved held seats in this way.
      if (player.seconds !== undefined && !player.hasLeft && !room.onDrop)
        Object.assign(player, { heldMs: player.seconds * 1000, seconds: undefined, hook: undefined });
      // This release of the game may have added code after the wait.
      const name = player.hasLeft ? "onLeave" : "onDrop";
      if (player.endsWithWait && room[name] && continuationOfHook(this.plan.Game.prototype, name).goesOn)
        Object.assign(player, { endsWithWait: false, hook: { name, code: player.code } });
      const { fields, used, identity, seconds, hook, hasLeft, code = hook?.code, shape = olderShape } = player;
      const client = Object.assign(new StandIn(internals, fields.sessionId, room), fields);
      const next = player.next ? { token: player.next, isSaved: true } : undefined;
      const seat = { client, used, next, identity, seconds, hook, hasLeft, code, shape, since: performance.now() };
      this.all.set(client.sessionId, Object.assign(seat, { endsWithWait: player.endsWithWait }));
      if (player.isReflected) this.absentPlayers.copies.reflected.add(client.sessionId);
      internals.seat(room, client);
      if (seconds === undefined || hook) continue;
      const dropped = this.#dropAgain(seat);
      if (!player.endsWithWait) await dropped;
    }
  }

  /** Makes Colyseus wait for a restored player, as it did in the previous process. @param {Seat} seat */
  #dropAgain({ client, hasLeft, code = MAY_RECONNECT }) {
    if (hasLeft) this.internals.skipOnDrop(client);
    return this.internals.drop(this.room, client, code);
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

  /**
   * Returns the pending reconnection of a restored seat, and starts it if needed. Without such a seat, returns a
   * resolved `Deferred`.
   *
   * @param {string | undefined} sessionId
   */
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
   * Reruns each `onDrop` or `onLeave` that was awaiting a reconnection at the save, up to its `allowReconnection` call.
   * A suspended function cannot be saved, so the code after its `await` would otherwise never run. Throws if a hook
   * does not get there in time.
   *
   * @param {import("../tasks/activity.cjs").Activity} activity
   */
  async replay(activity) {
    const waiting = [...this.all.values()].filter(({ hook }) => hook);
    const carried = new Set(activity.tasks);
    // The hook gets back the timers that it started the first time, so that it can still clear them.
    activity.substitute = ({ seat, callback }) =>
      [...carried].find(
        (task) => seat && task.seat === seat && String(task.callback) === String(callback) && carried.delete(task),
      );
    // The players have these messages already. One with `afterNextPatch` would wait for them.
    const { broadcast, broadcastBytes } = this.room;
    Object.assign(this.room, { broadcast() {}, broadcastBytes() {} });
    for (const seat of waiting) this.#dropAgain(seat);
    const isReplayed = await until(() => waiting.every((seat) => seat.isReplayed), REPLAY_MAX_MS, 1);
    activity.substitute = undefined;
    Object.assign(this.room, { broadcast, broadcastBytes });
    if (!isReplayed)
      throw new Error(
        `${waiting[0].hook?.name}() awaits a reconnection, and does not get there when it runs again. Use onDrop, onReconnect and onLeave without await`,
      );
  }

  /**
   * Starts waiting for the players that were connected at the time of the save to reconnect.
   *
   * @param {SavedSeats} saved
   * @param {boolean} isPlanned
   */
  awaitPlayers({ players }, isPlanned) {
    if (players.length > 0) this.internals.endWaitForFirstPlayer(this.room);
    for (const { fields, queue, closing, heldMs } of players.filter(({ seconds }) => seconds === undefined)) {
      const client = this.#restored(fields);
      if (isPlanned && !queue && heldMs === undefined) this.absentPlayers.copies.presumeInSync(client);
      this.absentPlayers.hold(client, {
        isQuiet: false,
        awaitMs: heldMs === undefined ? Math.min(GRACE_MS, this.plan.reconnectSeconds * 1000) : 0,
        holdMs: heldMs === undefined ? undefined : Math.max(heldMs, isPlanned ? LEFT_MIN_S * 1000 : GRACE_MS),
      });
      for (const bytes of (isPlanned && queue) || []) client.raw(bytes);
      if (closing) client.leave(...closing);
    }
  }
}

exports.Seats = Seats;
