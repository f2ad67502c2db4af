// Keeps a player in its room while the fleet makes it reconnect. This works for any room, movable or not.
// The game sees the same client object throughout, and what it sends meanwhile is delivered when the player is back.
// Invariant: a player that does not come back in time is dropped as if its connection had broken.
"use strict";

const { EventEmitter } = require("node:events");
const { GRACE_MS, countDown, keepsOut } = require("./countdown.cjs");

/** The WebSocket close code for a connection that ended without a close frame. */
const BROKEN = 1006;
/** The Colyseus close code that tells a client to reconnect. */
const MAY_RECONNECT = 4010;
const OPEN = 1;
const CLOSED = 3;
/** With more bytes than this queued for a player, an outage does not extend its time to reconnect. */
const QUEUED_BYTES_MAX = 4 * 1024 * 1024;
/**
 * A reconnected client flushes its queued messages at once. This many seconds' worth of `maxMessagesPerSecond` are
 * exempt from the limit.
 */
const QUEUED_S = 10;
/** How many bytes a player may send before its reconnection is complete. */
const EARLY_BYTES_MAX = 1024 * 1024;
/** The bytes added to each message's size, so that the limit also bounds the number of small messages. */
const OVERHEAD = 100;

/** @typedef {import("./internals.cjs").Room} Room */
/** @typedef {import("./internals.cjs").Client} Client */
/** @typedef {import("./internals.cjs").Internals} Internals */

/** A placeholder for the WebSocket of a reconnecting client. It records a close by the game, to be applied later. */
class NoSocket extends EventEmitter {
  readyState = OPEN;
  /** The code and reason with which the game has closed it. @type {Client["ref"]["closing"]} */
  closing;

  /** @param {(bytes: Uint8Array) => void} send */
  constructor(send) {
    super();
    this.send = send;
  }

  onleave() {}

  /** @param {[code?: number, reason?: string]} words */
  close(...words) {
    this.closing ??= words;
  }

  terminate() {
    this.close(MAY_RECONNECT);
  }
}

/** @type {WeakMap<object, Internals>} */
const internalsOf = new WeakMap();

/**
 * A placeholder for a client restored from a save. When the player reconnects, `Internals.revive` turns this same
 * object into a real client.
 */
class StandIn {
  /** @param {Internals} internals @param {string} sessionId */
  constructor(internals, sessionId) {
    internalsOf.set(this, internals);
    this.id = this.sessionId = sessionId;
    this.state = internals.core.ClientState.LEAVING;
    this.ref = Object.assign(new NoSocket(() => {}), { readyState: CLOSED });
  }

  get readyState() {
    return this.ref.readyState;
  }

  /** @param {unknown} type @param {unknown} message */
  send(type, message) {
    const core = internalsOf.get(this)?.core;
    this.raw(core.getMessageBytes.raw(core.Protocol.ROOM_DATA, type, message));
  }

  /** @param {unknown} type @param {unknown} bytes */
  sendBytes(type, bytes) {
    const core = internalsOf.get(this)?.core;
    this.raw(core.getMessageBytes.raw(core.Protocol.ROOM_DATA_BYTES, type, undefined, bytes));
  }

  /** @param {number} code */
  error(code, message = "") {
    const core = internalsOf.get(this)?.core;
    this.raw(core.getMessageBytes[core.Protocol.ERROR](code, message));
  }

  /** @param {Uint8Array} bytes */
  enqueueRaw(bytes) {
    this.raw(bytes);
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

/**
 * Runs a reconnection, and then delivers the messages that came meanwhile. A stock client sends as soon as its socket is
 * open, but Colyseus listens only after `onReconnect`, which may take a while.
 *
 * @param {Client["ref"]} socket
 * @param {() => unknown} reconnect
 */
async function keepEarlyMessages(socket, reconnect) {
  /** @type {Buffer[]} */
  const early = [];
  let size = 0;
  const keep = (/** @type {Buffer} */ bytes) => {
    size += bytes.length + OVERHEAD;
    if (size > EARLY_BYTES_MAX) socket.terminate();
    else early.push(Buffer.from(bytes));
  };
  socket.on("message", keep);
  try {
    await reconnect();
  } finally {
    socket.off("message", keep);
  }
  // Emit in separate microtasks, so that an exception in a message handler does not reject this promise and fail the
  // join.
  for (const bytes of early) queueMicrotask(() => socket.emit("message", bytes));
}

/** @type {WeakMap<Room, StandIns>} */
const ofRooms = new WeakMap();

class StandIns {
  /**
   * The clients that are expected to reconnect. Each stays here until it acknowledges its join or leaves.
   *
   * @type {Map<Client, { socket: NoSocket, timer: NodeJS.Timeout, isQuiet: boolean, sets?: Map<number, number[]> }>}
   */
  absent = new Map();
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

  /** @param {import("./fleet.cjs").Fleet} fleet @param {Room} room */
  static of(fleet, room) {
    if (!ofRooms.has(room)) ofRooms.set(room, new StandIns(fleet, room));
    return /** @type {StandIns} */ (ofRooms.get(room));
  }

  /** @param {import("./fleet.cjs").Fleet} fleet @param {Room} room */
  constructor(fleet, room) {
    const { internals } = fleet;
    this.fleet = fleet;
    this.internals = internals;
    this.room = room;
    const { checkReconnectionToken, onReconnect } = room;
    room.checkReconnectionToken = (/** @type {string} */ token) =>
      this.waitingFor(token)?.sessionId ?? checkReconnectionToken.call(room, token);
    room.onReconnect = (/** @type {Client} */ client) =>
      this.absent.get(client)?.isQuiet ? undefined : onReconnect?.call(room, client);
    internals.divertJoins(room, (client, { reconnectionToken }, join) => {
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
    internals.divertLeaves(room, (client, _, leave) => {
      if (this.#forget(client)) internals.countAsJoined(client);
      return leave();
    });
    internals.onConfirmed(room, (client) => {
      const absence = this.#forget(client);
      const closing = absence?.socket.closing;
      // The game closed this client while it was away. Defer the close, so that the queued messages are sent first.
      if (closing) Promise.resolve().then(() => client.leave(...closing));
      return { isBack: this.onConfirmed(client) || absence !== undefined, sets: absence?.sets };
    });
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
    clearTimeout(absence?.timer);
    if (absence) absence.socket.readyState = CLOSED;
    return absence;
  }

  /**
   * Keeps a client in the room without a connection, and queues its outgoing messages. Drops it if the player does not
   * reconnect in time.
   *
   * `isQuiet` suppresses `onReconnect`. `isInSync` says that the player has received the current state.
   *
   * @param {Client} client
   * @param {{ isQuiet: boolean, isInSync: boolean, ms?: number }} how
   */
  hold(client, { isQuiet, isInSync, ms = GRACE_MS }) {
    const { internals, room } = this;
    const queue = internals.beginQueue(client);
    const isKeptOut = keepsOut(this.fleet, client);
    const socket = (client.ref = new NoSocket((bytes) => queue.push(Buffer.from(bytes))));
    let [counted, size] = [0, 0];
    const hasSpace = () => {
      while (counted < queue.length) size += queue[counted++].length + OVERHEAD;
      return size <= QUEUED_BYTES_MAX;
    };
    const expire = () =>
      client.ref === socket ? internals.drop(room, client, socket.closing?.[0] ?? BROKEN) : client.ref.terminate();
    const { timer } = countDown(Math.min(ms, GRACE_MS), () => isKeptOut() && hasSpace(), expire);
    this.absent.set(client, {
      socket,
      timer,
      isQuiet,
      sets: isInSync ? internals.trees.setsOf(room.state) : undefined,
    });
  }

  /**
   * Makes a connected player reconnect, without calling any of the game's hooks.
   *
   * @param {Client} client
   * @param {boolean} isReachable whether its connection still works
   */
  reroute(client, isReachable) {
    const { ref } = client;
    if (isReachable && this.room.patchRate) this.room.broadcastPatch();
    if (!this.room.clients.includes(client)) return;
    this.internals.ignoreClose(client);
    this.hold(client, { isQuiet: true, isInSync: isReachable && Boolean(this.room.patchRate) });
    ref.close(MAY_RECONNECT);
  }

  clear() {
    for (const client of [...this.absent.keys()]) this.#forget(client);
  }
}

module.exports = { BROKEN, MAY_RECONNECT, OPEN, StandIn, StandIns };
