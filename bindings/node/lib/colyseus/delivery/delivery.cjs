// Ties a room's inputs and outputs to its saves, for reliable clients and for held output. A running room calls only
// this file.
//
// A crash sets a room back to its last save, which loses the later inputs and undoes messages that players have seen.
// There are two remedies. A *reliable* client (`bindings/node/client.js`) keeps its inputs until they are saved, and
// sends them again after a crash. A room that *holds its output* sends nothing that a crash could undo.
//
// A save is *committed* when the cluster has it, and *safe* when it would survive the loss of this machine. In a fleet
// those are the same. With one machine and a store, an upload lies between them.
//
// Holding output is the simplest way to keep both sides in step, so a room without a game loop does it by default. With
// one container, each turn then waits for an upload, which is billed. A room with a loop would pay that in every tick.
// There the clients serve as the log, and the room plays their inputs again.
//
// A join does not wait for the store on behalf of held output. While a new seat is not known to be safe, its player gets
// the first state at once. A crash then costs the seat, and a stock client does not return so soon after its join anyway.
//
// The files of this folder keep these rules:
//
// - A save counts exactly the inputs whose effects it holds. An input is numbered at its socket (`connection.cjs`), and
//   counted as handled when it leaves the room's inbox (`ledger.cjs`).
// - A save falls between the room's async calls, unless one of them asks for it (`pending-calls.cjs`).
// - A client forgets an input only when its save is safe (`durability.cjs`).
// - A message stays with its seat, and in the saves, until the player confirms it (`ledger.cjs`).
// - A repeated input is handled after the inputs whose effects its player had seen (`replay.cjs`).
// - A held frame leaves only when a later save is safe (`held-output.cjs`).
// - A match that stands still after a crash ends visibly for its stock clients (`stall.cjs`).
//
// `docs/reference/reliable-protocol.md` specifies the protocol, and `bindings/node/test/parity/crashes.cjs` tests it.
//
// Invariant: until a type of room with `holdOutput: false` meets a reliable client, its sockets and the times of its saves
// are left alone.
"use strict";

const { randomInt } = require("node:crypto");
const { NoSocket, OVERHEAD, WITH_ERROR } = require("../../internals/colyseus/player-socket.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { apiUsageOf } = require("../players/held-seats.cjs");
const { storeLastMessages } = require("../players/last-messages.cjs");
const { Connection, isFinal } = require("./connection.cjs");
const { JOIN, QUORATE, isInput, isMessage } = require("./frames.cjs");
const { Ledger, lastOf } = require("./ledger.cjs");
const { PendingCalls } = require("./pending-calls.cjs");
const { Replay } = require("./replay.cjs");
const { Stall } = require("./stall.cjs");
const { within } = require("../wait.cjs");
const { warnOnce } = require("../../warnings.cjs");

/** How many bytes of messages a save holds for all players together. */
const SAVED_BYTES_MAX = 256 * 1024;
/** The matchmaker gives up on a reservation after 2 s. */
const RESERVATION_MAX_MS = 1_000;
/** How long a warning waits for a returning client to say that it is reliable, which the save may not have known. */
const HELLO_MS = 5_000;

/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */
/**
 * Players are named by their session ids.
 *
 * @typedef {object} SavedDelivery
 * @property {number} [time]
 * @property {Array<[string, import("./ledger.cjs").SavedLedger]>} [ledgers]
 * @property {Array<[string, Uint8Array[], boolean]>} [queues] the messages that wait for a player's connection, and
 *   whether earlier ones are left out
 * @property {Array<[string, number]>} [uncounted]
 * @property {string[]} [setBack]
 * @property {import("./stall.cjs").SavedStall} [stall]
 */

/** What the URL of each reliable client's reconnection says. @type {WeakMap<object, { page: number, seen: number }>} */
const returns = new WeakMap();
/** The plans of the room types that have had a reliable client in this process. */
const expecting = new WeakSet();

/**
 * @typedef {object} DeliveryOptions
 * @property {import("../tasks/activity.cjs").Activity} activity
 * @property {import("../room/room-types.cjs").Plan} plan
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("../players/seats.cjs").Seats} seats
 * @property {import("../save/saver.cjs").Saver} saver
 * @property {boolean} hasCacheHooks whether the room has `onCacheRoom` or `onRestoreRoom`
 * @property {import("./held-output.cjs").HeldOutput | undefined} output given unless `holdOutput` is false
 * @property {import("../../../index.js").Node} node
 * @property {import("./durability.cjs").Durability} durability
 */

class Delivery {
  /** By session id. @type {Map<string, Ledger>} */
  ledgers = new Map();
  /** Whether the next save must be written even if the room itself is unchanged. */
  hasChanged = false;
  /** Whether this copy of the room was restored after a crash. */
  isSetBack = false;
  /** The players who have not been back since a crash. @type {Set<string>} */
  #setBack = new Set();
  /** The players whose inputs a release without ledgers may have handled, each with the copy that found that. @type {Map<string, number>} */
  #uncounted = new Map();
  /** @type {WeakMap<object, Connection>} */
  #connections = new WeakMap();
  #copy = randomInt(1, 2 ** 47);

  /** @param {object} stream that of a reconnection @param {{ page: number, seen: number }} from */
  static noteReturn(stream, from) {
    returns.set(stream, from);
  }

  /** @param {DeliveryOptions} options */
  constructor({ activity, plan, status, seats, saver, hasCacheHooks, output, node, durability }) {
    this.activity = activity;
    this.plan = plan;
    this.status = status;
    this.seats = seats;
    this.saver = saver;
    this.output = output;
    this.node = node;
    this.durability = durability;
    this.room = activity.room;
    this.internals = activity.internals;
    /** @type {PendingCalls} */
    this.calls = new PendingCalls({ activity, status, seats, hasCacheHooks, delivery: this });
    /** @type {Replay} */
    this.replay = new Replay(this, activity, status, seats);
    /** @type {Stall} */
    this.stall = new Stall(activity, seats, this);
    seats.absentPlayers.onBroken = ({ sessionId }) => this.stall.noteLoss([sessionId]);
    activity.inbox.gate = this;
  }

  get isInUse() {
    return Boolean(this.output?.isOn) || this.ledgers.size > 0;
  }

  /** Whether the game uses reliable clients or has set `holdOutput`. Its joins and saves may then wait for longer. */
  get isAskedFor() {
    return this.plan.holdsOutput === true || this.ledgers.size > 0 || expecting.has(this.plan);
  }

  /** Whether saves fall between the room's async calls. By default they try to even in a room with a game loop. */
  get awaitsCalls() {
    return this.isInUse || (this.output !== undefined && !this.isAskedFor);
  }

  /** @param {string} sessionId */
  isReliable(sessionId) {
    return Boolean(this.ledgers.get(sessionId)?.page);
  }

  /** Returns whether a player comes back from a crash, with a client that does not make up for it. @param {string} sessionId */
  wasSetBack(sessionId) {
    // A game that asks this repeats its own prompts.
    this.stall.clear();
    return this.#setBack.has(sessionId) && (!this.isReliable(sessionId) || this.#uncounted.has(sessionId));
  }

  /** Wraps the room's methods. It must be the last to do so, because its wrappers of a socket must be the innermost. */
  watch() {
    const { room, internals, seats } = this;
    internals.divertJoins(room, (client, { reconnectionToken }, join) => {
      const from = returns.get(internals.socketOf(client));
      if (!from && !this.output && !this.isAskedFor) return join(client);
      const connection = this.#connect(client);
      connection.isEntering = Boolean(internals.reservationOf(room, client.sessionId));
      if (reconnectionToken && seats.knows(client.sessionId, reconnectionToken)) {
        if (from) connection.resume(from);
        else this.#forgetPage(client.sessionId);
      }
      return join(client);
    });
    const handle = internals.divertMessages(room, (client, bytes) => {
      if (bytes[0] === JOIN) this.#confirm(client, () => handle(client, bytes));
      // Colyseus ignores a control frame, but counts it towards `maxMessagesPerSecond`.
      else if (bytes[0] !== QUORATE || this.#connections.get(client.ref)?.isFlooding) handle(client, bytes);
      else if (!this.#connections.has(client.ref)) this.#greet(client, bytes);
    });
    internals.afterFullState(room, ({ ref }) => this.#connections.get(ref)?.sendMissed());
  }

  /** @param {Client} client */
  #connect(client) {
    const connection = new Connection(this, client);
    this.#connections.set(client.ref, connection);
    return connection;
  }

  /** Handles the hello of a client that has joined before its room expected one. @param {Client} client @param {Buffer} bytes */
  #greet(client, bytes) {
    // The player is being rerouted, and the rest of its old connection cannot be counted.
    const isRerouted = client.ref instanceof NoSocket;
    if (!isRerouted) Object.assign(this.#connect(client), { isConfirmed: true }).receive(bytes);
    else if (!this.isReliable(client.sessionId)) this.#uncounted.set(client.sessionId, this.#copy);
  }

  /** Notes that a player has reloaded its page. @param {string} sessionId */
  #forgetPage(sessionId) {
    const ledger = this.ledgers.get(sessionId);
    if (ledger) Object.assign(ledger, { connection: undefined }).turnTo(0);
    this.noteCounted(sessionId);
  }

  /**
   * Handles a client's confirmation of its join. A reliable client says hello right after it. The messages of `onJoin` need
   * numbers too, so they wait for the client's next frame or its pong.
   *
   * @param {Client} client
   * @param {() => void} handle
   */
  #confirm(client, handle) {
    const { ref, sessionId } = client;
    const connection = this.#connections.get(ref);
    if (this.#setBack.has(sessionId)) outside(() => setTimeout(() => this.#warnOfStaleMessages(), HELLO_MS).unref());
    this.#setBack.delete(sessionId);
    // The game has sent its prompt again.
    if (this.room.onReconnect && !connection?.isEntering && this.seats.queueOf(sessionId)?.length) this.stall.clear();
    if (!connection || connection.isConfirmed) return handle();
    const pass = () => {
      connection.passConfirmation = undefined;
      ref.off("pong", pass).off("close", pass);
      if (client.ref !== ref) return;
      if (!this.room.state) connection.sendMissed();
      this.hasChanged ||= this.#savesMessages && Boolean(this.seats.queueOf(sessionId)?.length);
      handle();
      // The first state must not wait for the calls of other players.
      if (connection.isEntering && this.output?.isWaiting && this.calls.isAnyPending) this.saveJoin();
      connection.isEntering = false;
    };
    if (connection.ledger || !this.isAskedFor) return pass();
    connection.passConfirmation = pass;
    ref.on("pong", pass).prependListener("close", pass);
    ref.ping?.();
  }

  /** Warns after a crash if a game uses none of the ways to repeat or to hold its messages. */
  #warnOfStaleMessages() {
    const { room, plan } = this;
    if (plan.holdsOutput !== undefined || this.isInUse || this.isAskedFor || room.onReconnect) return;
    warnOnce(
      "QUORATE_MESSAGES_NOT_UNDONE",
      `a crash has set a room '${room.roomName}' back. If its players have learned from messages, as with a hand or a prompt, that may now be wrong, and the match may hang. Send it again in onReconnect, or use reliable() in the client`,
    );
  }

  /**
   * Returns whether a frame or a close needs no save, because it belongs to a player's join or to its own leave.
   *
   * @param {Connection} connection
   * @param {Uint8Array} [bytes]
   */
  isExempt({ isEntering, asksToLeave, sessionId }, bytes) {
    if (!bytes && asksToLeave) return true;
    if (bytes?.[0] === JOIN) return true;
    if (!isEntering) return false;
    return this.durability.needsUpload && !(this.isAskedFor && this.seats.all.get(sessionId)?.next?.isSaved);
  }

  /** @param {Connection} connection */
  isSeated({ sessionId, socket }) {
    return this.seats.all.get(sessionId)?.client.ref === socket;
  }

  /** @param {string} sessionId */
  #ledgerOf(sessionId) {
    const ledger =
      this.ledgers.get(sessionId) ??
      new Ledger(undefined, this.#setBack.has(sessionId) || this.#uncounted.has(sessionId));
    this.ledgers.set(sessionId, ledger);
    return ledger;
  }

  /** Makes a reliable connection that of its seat, and returns the fields of its welcome. @param {Connection} connection @param {number} seen */
  admit(connection, seen) {
    const { sessionId, page } = connection;
    const ledger = (connection.ledger = this.#ledgerOf(sessionId));
    if (!expecting.has(this.plan)) this.secure();
    expecting.add(this.plan);
    this.hasChanged = true;
    if (!connection.isRepeating) this.noteCounted(sessionId);
    connection.isAfterCrash = this.#setBack.has(sessionId);
    ledger.connection = connection;
    ledger.turnTo(page);
    ledger.confirm(seen);
    if (seen < ledger.sent - ledger.unseen.length) this.#warnOfLoss();
    const handled = this.#uncounted.has(sessionId) ? -Number(this.#uncounted.get(sessionId)) : ledger.handledOf();
    return [handled, Math.min(seen, ledger.sent), this.#copy, Number(connection.isAfterCrash)];
  }

  /** @param {string} sessionId */
  noteCounted(sessionId) {
    this.#uncounted.delete(sessionId);
  }

  #warnOfLoss() {
    warnOnce(
      "QUORATE_MESSAGES_NOT_KEPT",
      `a player of a room '${this.room.roomName}' misses messages, because more were under way than the room keeps`,
    );
  }

  /** @type {import("../tasks/inbox.cjs").Gate["mustWait"]} */
  mustWait({ sessionId }, ticket) {
    if (!this.isInUse || this.status.stage !== "playing") return false;
    return this.calls.holdsInputs || this.replay.mustWait(this.ledgers.get(sessionId), ticket);
  }

  /** @type {import("../tasks/inbox.cjs").Gate["noteFrame"]} */
  noteFrame(bytes, ticket) {
    if (!this.output || !isInput(bytes)) return;
    this.stall.noteInput();
    if (!ticket) this.output.noteInput();
  }

  /** @type {import("../tasks/inbox.cjs").Gate["pass"]} */
  pass(client, ticket, handle) {
    const { internals } = this;
    const { LEAVING, RECONNECTED } = internals.core.ClientState;
    // The game has been told of the drop. The client repeats the input when it comes back.
    if (client.state === LEAVING || client.state === RECONNECTED) return;
    const ledger = this.#ledgerOf(client.sessionId);
    if (ticket.number !== ledger.handledOf(ticket.page) + 1) return;
    if (ticket.time !== undefined)
      ledger.noteQueued(this.seats.queueOf(client.sessionId)?.filter(isMessage).length ?? 0);
    ledger.count(ticket.page, ticket.number);
    this.hasChanged = true;
    if (ticket.time !== undefined && ledger.mayRepeat(this.room.maxMessagesPerSecond)) internals.forgetRate(client);
    this.replay.run(ledger, ticket, handle);
  }

  /** Keeps the messages of a reliable player who is about to drop or leave. @param {Client} client @param {number} given the close code */
  noteLeave(client, given) {
    const { node, room, internals, seats } = this;
    const ledger = this.ledgers.get(client.sessionId);
    const code = client.ref.closing?.[0] ?? given;
    if (isFinal(code)) this.#connections.get(client.ref)?.flush();
    if (!ledger?.page) return;
    const keep = (/** @type {Uint8Array} */ bytes) => !isMessage(bytes) || ledger.postpone(bytes) || this.#warnOfLoss();
    internals.queueOf(client)?.splice(0).forEach(keep);
    // A handler that is still running replies to this object, and Colyseus would drop that reply.
    internals.divertSends(client, (bytes, options) => {
      const current = this.status.stage === "playing" && seats.all.get(client.sessionId)?.client;
      if (current === client) keep(bytes);
      else if (current) current.enqueueRaw(bytes, options);
      this.hasChanged = true;
    });
    // Colyseus also uses `WITH_ERROR` to close the old connection of a reloaded page.
    if (!isFinal(code) || (code === WITH_ERROR && !client.ref.closing && !this.status.isEnding)) return;
    if (internals.hasPeerClosed(client.ref) && code === given) return;
    // The seat is about to go, but a crash or the network may yet lose the last messages and the close.
    const frames = [...ledger.unseen, ...ledger.waiting];
    for (const token of new Set([client.reconnectionToken, seats.all.get(client.sessionId)?.used]))
      if (token) outside(() => storeLastMessages(node, room.roomId, token, frames, code));
  }

  /** Returns whether a save must wait. Ask until it need not, and then capture the room at once. */
  delaysSave() {
    const { room, activity } = this;
    const { stage } = this.status;
    if (this.calls.delaysSave()) return true;
    if (!this.isInUse || !this.isAskedFor) return false;
    if (
      stage !== "playing" ||
      !room.patchRate ||
      !(this.output?.isOn || apiUsageOf(activity, this.plan).sendsAfterPatch)
    )
      return false;
    // The patch would need a save of its own, and no save holds the messages that wait for it.
    const wasPending = this.calls.isAnyPending;
    try {
      room.broadcastPatch();
    } catch (error) {
      activity.raise(error);
    }
    // A patch runs the timers of the room's clock.
    return !wasPending && this.calls.delaysSave();
  }

  /** Resolves to whether the committed saves are as safe as this room needs them for a player's seat and token. */
  async secure() {
    return !this.isAskedFor || outside(() => this.durability.uploadSoon(!this.output?.isOn));
  }

  /** Saves a new seat. That waits for the room's async calls only if the game has asked for exact saves. */
  saveJoin() {
    const saving = this.saver.save();
    if (this.isAskedFor || !this.awaitsCalls) return saving;
    this.calls.joins++;
    outside(() => saving.finally(() => this.calls.joins--));
    return saving;
  }

  /** Saves a reservation. One of the room's own async calls may be waiting for it, while the save waits for that call. */
  saveReservation() {
    const saving = this.saveJoin();
    return this.isInUse && this.isAskedFor ? within(saving, RESERVATION_MAX_MS) : saving;
  }

  /** Awaits a save for which one of the room's async calls may be waiting. @param {Promise<void>} saving */
  async awaitInCall(saving) {
    this.calls.waitingForSave++;
    try {
      await saving;
    } finally {
      this.calls.waitingForSave--;
      if (this.awaitsCalls && this.calls.isAnyPending) this.#saveAfterCalls();
    }
  }

  /** Replaces a save from the middle of a call, because a restore from it would lose the rest of that call. */
  #saveAfterCalls() {
    setImmediate(() => this.saver.save().then(() => this.secure()));
  }

  get #savesMessages() {
    return this.isInUse || this.isAskedFor;
  }

  /** @returns {SavedDelivery} */
  save() {
    const { all } = this.seats;
    for (const players of [this.ledgers, this.#setBack, this.#uncounted])
      for (const sessionId of players.keys()) if (!all.has(sessionId)) players.delete(sessionId);
    return {
      ...(this.#uncounted.size > 0 && { uncounted: [...this.#uncounted] }),
      ...(this.#setBack.size > 0 && { setBack: [...this.#setBack] }),
      ...(this.#savesMessages && this.#saveMessages()),
      ...(this.output && { stall: this.stall.save() }),
    };
  }

  /** @returns {SavedDelivery} */
  #saveMessages() {
    const queues = new Map(
      [...this.seats.all.keys()].map((id) => [id, this.seats.queueOf(id)?.filter(isMessage) ?? []]),
    );
    const lists = [
      ...queues.values(),
      ...[...this.ledgers.values()].flatMap(({ unseen, waiting }) => [unseen, waiting]),
    ];
    const sizes = lists
      .map((frames) => frames.reduce((sum, { length }) => sum + length + OVERHEAD, 0))
      .sort((a, b) => b - a);
    // Short lists are saved whole, and the long ones share the rest.
    let left = SAVED_BYTES_MAX;
    while (sizes.length > 0 && Number(sizes.at(-1)) * sizes.length <= left) left -= Number(sizes.pop());
    const trim = (/** @type {Uint8Array[]} */ frames) =>
      lastOf(frames, sizes.length > 0 ? left / sizes.length : Infinity);
    return {
      time: this.replay.stamp(),
      ledgers: Array.from(this.ledgers, ([id, ledger]) => [id, ledger.save(trim)]),
      queues: [...queues]
        .filter(([, { length }]) => length > 0)
        .map(([id, all]) => [id, trim(all), trim(all).length < all.length]),
    };
  }

  /** Call this when a save is captured, and its result when that save is committed. */
  noteCapture() {
    this.hasChanged = false;
    const { output } = this;
    if (!output && !this.isInUse) return undefined;
    const last = output?.count ?? 0;
    const isWithinCall = this.calls.joins > 0 && this.calls.isAnyPending;
    const counts = Array.from(this.ledgers.values(), (ledger) => ({
      connection: ledger.connection,
      handled: ledger.handledOf(),
      sent: ledger.sent,
    }));
    return () => {
      output?.noteSave(last);
      if (isWithinCall) this.#saveAfterCalls();
      if (counts.length === 0) return;
      this.durability.eventually(this.status, () => {
        for (const { connection, handled, sent } of counts) connection?.tellSafe(handled, sent);
      });
    };
  }

  /** Call this once the restored players have their queues. @param {import("../save/format.cjs").Saved} saved @param {number} idleMs */
  restore(saved, idleMs) {
    const { delivery, isPlanned, unsent = [] } = saved;
    const players = [...this.seats.all.keys()];
    const { time = 0, ledgers = [], queues = [], uncounted, setBack } = delivery ?? {};
    // A save without `delivery` has not counted the inputs. The room then tells its clients not to repeat
    // what they have sent.
    this.#uncounted = new Map(delivery ? uncounted : players.map((sessionId) => [sessionId, this.#copy]));
    this.#setBack = new Set(isPlanned ? setBack : players);
    this.ledgers = new Map(ledgers.map(([sessionId, ledger]) => [sessionId, new Ledger(ledger, true)]));
    this.replay.restore(time, idleMs);
    this.stall.restore(saved, idleMs);
    // In a planned move, the seats bring their queues.
    for (const [sessionId, frames, isCut] of isPlanned ? [] : queues) {
      this.seats.queueOf(sessionId)?.unshift(...frames);
      if (isCut) this.#warnOfLoss();
    }
    for (const [sessionId, frames] of unsent) this.seats.queueOf(sessionId)?.unshift(...frames);
  }
}

exports.Delivery = Delivery;
