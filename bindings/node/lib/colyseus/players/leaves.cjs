// Tells the game of a movable room that a player has dropped or left.
//
// Colyseus removes the client and calls the hook in one step. So any wait, for a pause or for proof that this process
// still owns the room, comes before that step, and the player stays in `room.clients` meanwhile.
//
// Invariant: the game hears of each leave once, in the process that owns the room. A move does not count as leaving.
"use strict";

const { outside, scopes } = require("../tasks/scopes.cjs");
const { CLOSED, CONSENTED, NO_STATUS, WITH_ERROR, isBroken } = require("../../internals/colyseus/player-socket.cjs");

/** A client may answer any close frame with one of these codes. */
const REPLIES = [1000, NO_STATUS];

/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */

/**
 * Runs `code`, and calls `done` when it has returned, thrown or settled. Adds no step to its result.
 *
 * @param {() => any} code
 * @param {() => void} done
 */
function follow(code, done) {
  /** @type {any} */
  let result;
  try {
    return (result = code());
  } finally {
    if (typeof result?.then === "function") outside(() => result.then(done, done));
    else done();
  }
}

/**
 * @typedef {object} LeavesOptions
 * @property {import("../tasks/activity.cjs").Activity} activity
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("./seats.cjs").Seats} seats
 * @property {import("./held-seats.cjs").HeldSeats} heldSeats
 * @property {import("../recovery/ownership.cjs").Ownership} ownership
 * @property {import("../save/saver.cjs").Saver} saver
 * @property {import("../delivery/delivery.cjs").Delivery} delivery
 * @property {import("../../handle.cjs").Handle} handle that of the driver
 */

class Leaves {
  /**
   * The leaves that Colyseus has not heard of yet. Those with `begin` wait for the cluster, and the others for a pause.
   *
   * @type {Map<Client, { code: number, isClosed: boolean, isAsked?: boolean, begin?: () => void }>}
   */
  #waiting = new Map();
  /** The clients whose `onDrop` or `onLeave` has not ended. @type {Set<Client>} */
  #running = new Set();
  /** The clients for which Colyseus has yet to call a hook. Any other call is the game's own. */
  #due = new WeakSet();
  /** The client whose request to leave Colyseus is handling. @type {Client | undefined} */
  #asking;
  /** Colyseus' own handling of a leave. @type {(client: Client, code: number) => Promise<void>} */
  #leave = async () => {};

  /** @param {LeavesOptions} options */
  constructor({ activity, status, seats, heldSeats, ownership, saver, delivery, handle }) {
    this.activity = activity;
    this.status = status;
    this.seats = seats;
    this.heldSeats = heldSeats;
    this.ownership = ownership;
    this.saver = saver;
    this.delivery = delivery;
    this.handle = handle;
    this.room = activity.room;
    this.internals = activity.internals;
  }

  /** Wraps the room's methods. */
  watch() {
    const { room, internals, seats } = this;
    const { onDrop, onLeave, allowReconnection } = room;
    if (onLeave) room.onLeave = this.#wrap("onLeave", onLeave);
    if (onDrop) room.onDrop = this.#wrap("onDrop", onDrop);
    room.allowReconnection = (/** @type {Client} */ client, seconds) => {
      const reconnection = allowReconnection.call(room, client, seconds);
      seats.keep(client, seconds, reconnection, scopes.getStore()?.seat === client.sessionId);
      return reconnection;
    };
    const handle = internals.divertMessages(room, (client, bytes) => {
      this.#asking = bytes[0] === internals.core.Protocol.LEAVE_ROOM ? client : undefined;
      handle(client, bytes);
      this.#asking = undefined;
    });
    // `disconnect` and `kickClient` call the hook before they return, so they wait only if there is a reason for doubt.
    this.#leave = internals.divertLeaves(room, (client, code) =>
      this.#asking === client || this.ownership.isInDoubt ? this.#postpone(client, code) : this.#begin(client, code),
    );
  }

  /** Handles the end of a joined player's connection. @param {Client} client @param {number} code */
  noteClose(client, code) {
    const { activity, heldSeats, seats } = this;
    const { frozen } = this.status;
    if (!frozen && (seats.absentPlayers.awaitAgain(client, code) || heldSeats.hold(client, code))) return;
    if (!activity.inbox.isHolding) return void this.#postpone(client, code);
    // The player's last messages are in the inbox, and come first.
    this.#waiting.set(client, { code, isClosed: true });
    activity.inbox.holdCall(() => this.#waiting.delete(client) && this.noteClose(client, code));
  }

  /** Ends a drop's wait for the cluster, because its player is back. `onLeave` must still wait. @param {Client} client */
  hurry(client) {
    const waiting = this.#waiting.get(client);
    if (this.room.onDrop && waiting?.code !== CONSENTED) waiting?.begin?.();
  }

  /** Whether a leave is under way, other than one whose hook awaits a reconnection. */
  get isBusy() {
    if ([...this.#waiting.values()].some(({ begin }) => begin)) return true;
    return [...this.#running].some((client) => !this.seats.isKept(client));
  }

  /** Closes the connections of the players who wait for their own leave. Their clients would not follow a move. */
  closeLeaving() {
    for (const [{ ref }, waiting] of this.#waiting) {
      if (!waiting.isAsked) continue;
      waiting.isClosed = true;
      ref.close(CONSENTED);
    }
  }

  /** Returns the connections that were closed on purpose, for the next owner. @returns {Array<[string, number]>} */
  untold() {
    return [...this.#waiting]
      .filter(
        ([{ ref }, { code, isClosed }]) =>
          isClosed && (ref.closing || !(isBroken(ref, code) || REPLIES.includes(code))),
      )
      .map(([{ sessionId }, { code }]) => [sessionId, code]);
  }

  /** Takes over the previous owner's `untold` leaves. @param {Array<[string, number]>} leaves */
  inherit(leaves) {
    const { activity, seats } = this;
    for (const [sessionId, code] of leaves) {
      const client = seats.all.get(sessionId)?.client;
      if (client && seats.absentPlayers.dismiss(client)) activity.inbox.holdCall(() => this.#begin(client, code));
    }
  }

  /** @param {Client} client @param {number} code @returns {Promise<void>} */
  #postpone(client, code) {
    const { room, ownership } = this;
    if (!room.onDrop && !room.onLeave && !ownership.isInDoubt) return this.#begin(client, code);
    return new Promise((resolve) => {
      const begin = () => {
        const waiting = this.#waiting.get(client);
        resolve(waiting && this.#begin(client, waiting.code));
      };
      const isClosed = client.readyState === CLOSED;
      // If the room moves first, its next owner closes the connection. `WITH_ERROR` may precede a page reload.
      if (!isClosed && code >= CONSENTED && code !== WITH_ERROR) client.ref.closing ??= [code];
      this.#waiting.set(client, {
        code: this.#codeFor(client, code),
        isClosed,
        isAsked: this.#asking === client,
        begin,
      });
      outside(() => ownership.prove().then(begin));
    });
  }

  /**
   * Returns the code for a leave that may overtake a waiting one. The game's `disconnect` or kick replaces a drop, but
   * Colyseus' removal of a stale connection, which has `WITH_ERROR`, does not.
   *
   * @param {Client} client
   * @param {number} code
   */
  #codeFor(client, code) {
    const earlier = this.#waiting.get(client)?.code ?? code;
    return earlier === CONSENTED || code === WITH_ERROR ? earlier : code;
  }

  /** @param {Client} client @param {number} given */
  #begin(client, given) {
    const { room, internals, seats } = this;
    const { stage } = this.status;
    const code = this.#codeFor(client, given);
    this.#waiting.delete(client);
    if (seats.absentPlayers.awaitAgain(client, code)) return Promise.resolve();
    if (!room.clients.includes(client) || stage === "moved") return this.#leave(client, code);
    this.#due.add(client);
    this.delivery.noteLeave(client, code);
    seats.prepare(client, code);
    if (!internals.hasHookFor(room, client, code)) {
      seats.during("onLeave", client, code, () => {});
      this.#end("onLeave", client, code);
    }
    return this.#leave(client, code);
  }

  /** @param {"onDrop" | "onLeave"} name @param {Function} hook */
  #wrap(name, hook) {
    const { room, seats, activity, ownership } = this;
    const call = (/** @type {Client} */ client, /** @type {number} */ code) => {
      this.#running.add(client);
      return follow(
        () =>
          seats.during(name, client, code, (standIn) =>
            activity.runHook(name, standIn ?? (() => hook.call(room, client, code)), client.sessionId),
          ),
        () => this.#end(name, client, code),
      );
    };
    const wrapper = (/** @type {any[]} */ ...words) => {
      if (this.status.stage === "moved") return undefined;
      const [client, code] = words;
      const isAfterDrop = seats.isTold(client);
      if ((isAfterDrop && seats.isKept(client)) || !this.#due.delete(client)) return hook.apply(room, words);
      const mustWait = isAfterDrop && (ownership.isInDoubt || this.status.stage === "restoring");
      return mustWait ? ownership.prove().then((isOwner) => isOwner && call(client, code)) : call(client, code);
    };
    // Colyseus logs this name with the hook's errors.
    return Object.defineProperty(wrapper, "name", { value: hook.name });
  }

  /** @param {"onDrop" | "onLeave"} name @param {Client} client @param {number} code */
  #end(name, client, code) {
    const { room, seats, heldSeats } = this;
    this.#running.delete(client);
    if (name === "onDrop") heldSeats.keepAfterDrop(client, code);
    if (name === "onDrop" && room.onLeave) {
      this.#due.add(client);
    } else if (seats.isKept(client)) {
      // The last hook has allowed a reconnection without waiting for it.
      seats.reconnectionOf(client.sessionId).promise.catch(() => this.#free(client));
    } else {
      this.#free(client);
    }
  }

  /** @param {Client} client */
  #free(client) {
    const { room, seats, saver } = this;
    seats.leave(client);
    // Colyseus is about to dispose of the empty room, which deletes its save. So defer the save: it is then written
    // only if the room has survived.
    if (seats.all.size === 0 && room.autoDispose) return void setImmediate(() => saver.save());
    // Colyseus writes the listing next, so batch that write with the save.
    this.handle.batchWithSaves();
    saver.save();
  }
}

exports.Leaves = Leaves;
