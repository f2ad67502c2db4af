// Keeps a player in its room without a connection. This works for any room, movable or not. The game sees the same
// client object throughout, and what it sends meanwhile is delivered when the player is back.
//
// A player is *awaited* for a few seconds after the fleet has made it reconnect. After that, or after its connection has
// broken, its seat may be *held* (see `held-seats.cjs`). Nothing waits for the player of a held seat.
//
// Invariant: a player that does not come back in time is dropped as if its connection had broken.
"use strict";

const { outside } = require("../tasks/scopes.cjs");
const { Copies } = require("../state/client-copies.cjs");
const { GRACE_MS, countDown } = require("./reconnect-timeout.cjs");
const { endsForGood, storeLastMessages } = require("./last-messages.cjs");
const {
  BROKEN,
  CLOSED,
  MAY_RECONNECT,
  NO_STATUS,
  NoSocket,
  OPEN,
  OVERHEAD,
} = require("../../internals/colyseus/player-socket.cjs");
const { CONSENTED, isBroken, keepEarlyMessages, watchClose } = require("../../internals/colyseus/player-socket.cjs");
const { copyOutsidePool } = require("../../internals/node/buffers.cjs");
const { sleep } = require("../wait.cjs");

/** A held seat is given up when more bytes than this are queued for its player. */
const HELD_BYTES_MAX = 1024 * 1024;
/** With more bytes than this queued for a player, an outage does not extend its time to reconnect. */
const QUEUED_BYTES_MAX = 4 * 1024 * 1024;
/**
 * A reconnected client flushes its queued messages at once. This many seconds' worth of `maxMessagesPerSecond` are
 * exempt from the limit.
 */
const QUEUED_S = 10;

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */
/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */
/** @typedef {import("../../internals/colyseus/core.cjs").Internals} Internals */
/** @typedef {{ afterNextPatch?: boolean }} SendOptions */

/**
 * @typedef {object} Absence
 * @property {NoSocket} socket
 * @property {"awaited" | "held" | "over"} phase
 * @property {ReturnType<typeof countDown>} [countdown] that of the phase
 * @property {boolean} isQuiet
 */

/** Fields of a `StandIn` would be saved as the game's. */
const homes = new WeakMap();
/** @param {StandIn} client @returns {{ internals: Internals, room?: Room }} */
const homeOf = (client) => homes.get(client);

/**
 * A placeholder for a client restored from a save. When the player reconnects, `Internals.revive` turns this same
 * object into a real client.
 */
class StandIn {
  /** @param {Internals} internals @param {string} sessionId @param {Room} [room] unless the player has left it */
  constructor(internals, sessionId, room) {
    homes.set(this, { internals, room });
    this.id = this.sessionId = sessionId;
    this.state = internals.core.ClientState.LEAVING;
    this.ref = Object.assign(new NoSocket(), { readyState: CLOSED });
  }

  get readyState() {
    return this.ref.readyState;
  }

  /** @param {unknown} type @param {unknown} message @param {SendOptions} [options] */
  send(type, message, options) {
    const { core } = homeOf(this).internals;
    this.enqueueRaw(core.getMessageBytes.raw(core.Protocol.ROOM_DATA, type, message), options);
  }

  /** @param {unknown} type @param {unknown} bytes @param {SendOptions} [options] */
  sendBytes(type, bytes, options) {
    const { core } = homeOf(this).internals;
    this.enqueueRaw(core.getMessageBytes.raw(core.Protocol.ROOM_DATA_BYTES, type, undefined, bytes), options);
  }

  /** @param {number} code */
  error(code, message = "") {
    const { core } = homeOf(this).internals;
    this.raw(core.getMessageBytes[core.Protocol.ERROR](code, message));
  }

  /** @param {Uint8Array} bytes @param {SendOptions} [options] */
  enqueueRaw(bytes, options) {
    const { internals, room } = homeOf(this);
    if (options?.afterNextPatch && room && this.readyState === OPEN) internals.sendAfterPatch(room, this, bytes);
    else if (this.state !== internals.core.ClientState.RECONNECTED) this.raw(bytes);
  }

  /** @param {Uint8Array} bytes */
  raw(bytes) {
    this.ref.send(bytes);
  }

  /** @param {[code?: number, reason?: string]} words */
  leave(...words) {
    this.ref.close(...words);
  }

  toJSON() {
    return { sessionId: this.sessionId, readyState: this.readyState };
  }
}

/** @type {WeakMap<Room, AbsentPlayers>} */
const ofRooms = new WeakMap();

/**
 * @typedef {object} AbsentPlayersOptions
 * @property {Internals} internals
 * @property {import("../../../index.js").Node} node
 * @property {import("../recovery/outage.cjs").Outage} outage
 */

class AbsentPlayers {
  /**
   * The clients that are expected to reconnect. Each stays here until it acknowledges its join or leaves.
   *
   * @type {Map<Client, Absence>}
   */
  absent = new Map();
  /** Resolves to whether the game may be told of a drop. @type {() => Promise<boolean>} */
  mayDrop = async () => true;
  /** For how long a player stays in the room in all, if its seat is held after it was awaited. */
  seatMs = 0;
  /** Called before a seat is held. @type {(client: Client) => boolean} */
  mayHold = () => true;
  /** Called when a client stays in the room although its connection has broken. @type {(client: Client) => void} */
  onBroken = () => {};
  /** Returns whether `delivery.cjs` keeps a client's last messages. @type {(client: Client) => boolean} */
  isReliable = () => false;
  /**
   * Called when a client acknowledges its join. Returns whether it has reconnected, and so still holds an older state.
   *
   * @type {(client: Client) => boolean}
   */
  onConfirmed = () => false;
  /**
   * How many more messages of each client are exempt from `maxMessagesPerSecond` (see `QUEUED_S`).
   *
   * @type {WeakMap<Client, number>}
   */
  #credits = new WeakMap();

  /** @param {Room} room @param {AbsentPlayersOptions} options */
  static of(room, options) {
    return ofRooms.get(room) ?? new AbsentPlayers(room, options).watch();
  }

  /** @param {Room} room @param {AbsentPlayersOptions} options */
  constructor(room, { internals, node, outage }) {
    this.internals = internals;
    this.node = node;
    this.outage = outage;
    this.room = room;
    this.copies = new Copies(internals, room);
    ofRooms.set(room, this);
  }

  /** Wraps the room's methods. */
  watch() {
    const { internals, room } = this;
    const { checkReconnectionToken, onReconnect } = room;
    room.checkReconnectionToken = (/** @type {string} */ token) =>
      this.waitingFor(token)?.sessionId ?? checkReconnectionToken.call(room, token);
    if (onReconnect)
      room.onReconnect = (/** @type {Client} */ client) =>
        this.absent.get(client)?.isQuiet ? undefined : onReconnect.call(room, client);
    internals.divertJoins(room, (client, { reconnectionToken }, join) => {
      watchClose(internals, client.ref);
      const waiting = this.waitingFor(reconnectionToken);
      const chosen = waiting?.sessionId === client.sessionId ? internals.revive(room, waiting, client) : client;
      if (chosen === waiting) this.#credits.set(chosen, room.maxMessagesPerSecond * QUEUED_S);
      return reconnectionToken ? keepEarlyMessages(chosen.ref, () => join(chosen)) : join(chosen);
    });
    const handle = internals.divertMessages(room, (client, bytes) => {
      const credit = this.#credits.get(client) ?? 0;
      if (credit > 0) {
        this.#credits.set(client, credit - 1);
        internals.forgetRate(client);
      }
      handle(client, bytes);
    });
    const leave = internals.divertLeaves(room, (client, code) => {
      if (this.awaitAgain(client, code)) return Promise.resolve();
      if (code !== CONSENTED && !internals.isDisposing(room)) this.copies.part(client);
      const isFinal = code === CONSENTED || (internals.isDisposing(room) && endsForGood(code));
      if (isFinal && this.waitingFor(client.reconnectionToken) && !this.isReliable(client))
        outside(() =>
          storeLastMessages(this.node, room.roomId, client.reconnectionToken, internals.queueOf(client) ?? [], code),
        );
      if (this.#forget(client)) internals.countAsJoined(client);
      return leave(client, code);
    });
    internals.onConfirmed(room, this.copies, (client) => {
      const absence = this.#forget(client);
      const closing = absence?.socket.closing;
      // The game closed this client while it was away. Defer the close, so that the queued messages are sent first.
      if (closing) Promise.resolve().then(() => client.leave(...closing));
      return this.onConfirmed(client) || absence !== undefined;
    });
    return this;
  }

  /** Returns a function that tells whether a client that has just lost its connection cannot come back now. @param {Client} client */
  keepsOut(client) {
    const forwarder = this.internals.forwarderOf(client);
    return () => this.outage.keepsOut(forwarder);
  }

  /** Whether a player is on its way back from a reconnection that the fleet has caused. */
  get isAwaiting() {
    return [...this.absent.values()].some(({ phase }) => phase === "awaited");
  }

  /** Like `isAwaiting`, without some players. @param {Client[]} clients */
  isAwaitingBeside(clients) {
    return [...this.absent].some(([client, { phase }]) => phase === "awaited" && !clients.includes(client));
  }

  /** Returns for how much longer a seat is held, unless it is not or its player is just returning. @param {Client} client */
  heldMsOf(client) {
    const absence = this.absent.get(client);
    return absence?.phase === "held" && client.ref === absence.socket ? absence.countdown?.leftMs() : undefined;
  }

  /** Like `heldMsOf`, but 0 if the time is over, so that the next owner does not grant all of it again. @param {Client} client */
  savedMsOf(client) {
    return this.absent.get(client)?.phase === "over" ? 0 : this.heldMsOf(client);
  }

  /**
   * Returns the client with this reconnection token, if it is still waiting for its player to reconnect.
   *
   * @param {unknown} token
   */
  waitingFor(token) {
    for (const [client, { socket }] of this.absent)
      if (client.reconnectionToken === token && client.ref === socket) return client;
    return undefined;
  }

  /** @param {Client} client */
  #forget(client) {
    const absence = this.absent.get(client);
    this.absent.delete(client);
    clearTimeout(absence?.countdown?.timer);
    if (absence) absence.socket.readyState = CLOSED;
    return absence;
  }

  /**
   * Keeps a client in the room without a connection, and queues its outgoing messages. Drops it if the player does not
   * reconnect in time.
   *
   * `isQuiet` suppresses `onReconnect`.
   *
   * @param {Client} client
   * @param {{ isQuiet: boolean, awaitMs?: number, holdMs?: number }} how
   */
  hold(client, { isQuiet, awaitMs = GRACE_MS, holdMs = this.seatMs - awaitMs }) {
    if (awaitMs === 0) this.onBroken(client);
    this.copies.part(client);
    const queue = this.internals.beginQueue(client);
    const isKeptOut = this.keepsOut(client);
    // An awaited player that the game closes first gets its messages and the close code.
    const onClosing = () => absence.phase === "held" && outside(() => sleep(0).then(() => this.giveUp(client)));
    const socket = (client.ref = new NoSocket((bytes) => queue.push(copyOutsidePool(bytes)), onClosing));
    /** @type {Absence} */
    const absence = { socket, phase: "awaited", isQuiet };
    this.absent.set(client, absence);
    let [counted, size] = [0, 0];
    const standsStill = () => {
      while (counted < queue.length) size += queue[counted++].length + OVERHEAD;
      if (absence.phase === "held" && size > HELD_BYTES_MAX) this.giveUp(client);
      return isKeptOut() && size <= QUEUED_BYTES_MAX;
    };
    const endWait = () => {
      if (holdMs <= 0 || socket.closing || !this.mayHold(client)) return void this.giveUp(client);
      absence.phase = "held";
      absence.countdown = countDown(holdMs, standsStill, () => this.giveUp(client));
    };
    if (awaitMs > 0) absence.countdown = countDown(awaitMs, standsStill, endWait);
    else endWait();
  }

  /**
   * Goes on waiting for a player whose connection has broken during its return. Returns whether that is the case.
   *
   * @param {Client} client
   * @param {number} code
   */
  awaitAgain(client, code) {
    const absence = this.absent.get(client);
    if (!absence || absence.phase === "over" || client.ref === absence.socket) return false;
    if (!isBroken(client.ref, code) || this.internals.isDisposing(this.room)) return false;
    this.internals.ignoreClose(client);
    this.internals.beginQueue(client);
    client.ref = absence.socket;
    return true;
  }

  /** Drops an absent player, unless it is back first. Resolves when the game has been told. @param {Client} client */
  async giveUp(client) {
    const absence = this.absent.get(client);
    if (!absence || absence.phase === "over") return;
    absence.phase = "over";
    clearTimeout(absence.countdown?.timer);
    if (!(await outside(this.mayDrop)) || this.absent.get(client) !== absence) return;
    if (client.ref !== absence.socket) return client.ref.terminate();
    const { closing } = absence.socket;
    await this.internals.drop(this.room, client, closing ? (closing[0] ?? NO_STATUS) : BROKEN);
  }

  /** Stops waiting for a player, whom the caller then drops. Returns false if it is back already. @param {Client} client */
  dismiss(client) {
    if (!this.waitingFor(client.reconnectionToken)) return false;
    this.#forget(client);
    this.internals.countAsJoined(client);
    return true;
  }

  /**
   * Makes a connected player reconnect, without calling `onDrop` or `onLeave`.
   *
   * @param {Client} client
   * @param {boolean} isReachable whether its connection still works
   * @param {boolean} [isQuiet] whether to skip `onReconnect` too
   */
  reroute(client, isReachable, isQuiet = true) {
    const { ref } = client;
    if (isReachable && this.room.patchRate) this.room.broadcastPatch();
    if (!this.room.clients.includes(client) || ref.closing) return;
    this.internals.ignoreClose(client);
    if (!isReachable) this.onBroken(client);
    this.hold(client, { isQuiet });
    ref.close(MAY_RECONNECT);
  }

  clear() {
    for (const client of [...this.absent.keys()]) this.#forget(client);
  }
}

exports.StandIn = StandIn;
exports.AbsentPlayers = AbsentPlayers;
