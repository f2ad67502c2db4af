// Keeps what a room sends until a save covers it. The wait is in the players' sockets, where it looks like network
// latency to the game. A room does this while it has no game loop, unless `holdOutput` decides.
//
// The frames of all players wait in one queue for the room. Output of a room that has not changed needs no save. An input
// that has no answer is saved just as soon, because a stock client does not repeat it.
//
// A room that cannot be saved first replaces its save by a note (`saver.cjs`). Once the note is safe, a crash ends the
// match, so its output leaves without further saves. While nothing becomes safe, as in an outage of the store, the room
// pauses, so that no turn expires unseen.
//
// What happens to the held frames depends on how the room leaves this process:
//
// - In a planned move, they are sent before the last save. If the store does not allow that, their messages go into
//   that save, and the next owner sends them.
// - If the process is cut off, they are dropped with the connections. Their messages are kept for the players' return.
// - At the end of the match, they are sent once the deletion of the save is safe.
// - If another process has taken the room, they are dropped, and a held close makes its player reconnect.
//
// Invariant: a player's frames leave in order, and a held frame leaves only when no crash can undo it. The exception is
// a room that plays without a majority, as `whenCutOff` can ask.
"use strict";

const { setImmediate: nextTurn } = require("node:timers/promises");
const {
  CONSENTED,
  MAY_RECONNECT,
  OPEN,
  OVERHEAD,
  WITH_ERROR,
  showAsClosing,
} = require("../../internals/colyseus/player-socket.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { PING, isMessage } = require("./frames.cjs");
const { sleep, until, within } = require("../wait.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

/** How much may wait for one player. */
const BYTES_MAX = 16 * 1024 * 1024;
/** A room pauses when its output has waited this long for the store, or for a save that fails. */
const STUCK_MS = 3_000;
const RETRY_MS = 200;
/** Unless the game has asked for held output, a room's saves are this far apart, after a burst of `BURST_MS` worth. */
const PACE_MS = 50;
const BURST_MS = 1_000;
/** A room that needs this many saves in this time is probably a real-time game. */
const STREAM_SAVES = 600;
const STREAM_MS = 60_000;

/** @typedef {import("../../internals/colyseus/core.cjs").Client["ref"]} Socket */
/**
 * A frame, or without `socket` the mark of an input.
 *
 * @typedef {object} Held
 * @property {number} number
 * @property {number} at
 * @property {Socket} [socket]
 * @property {() => void} pass
 * @property {() => void} [cancel]
 * @property {Buffer} [bytes]
 */

/** @param {Held} held */
const sizeOf = ({ bytes }) => (bytes?.length ?? 0) + OVERHEAD;
/** @param {Held[]} frames */
const messagesOf = (frames) => frames.flatMap(({ bytes }) => (bytes && isMessage(bytes) ? [bytes] : []));

/**
 * @typedef {object} HeldOutputOptions
 * @property {import("../tasks/activity.cjs").Activity} activity
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("../players/seats.cjs").Seats} seats
 * @property {import("../save/saver.cjs").Saver} saver
 * @property {import("./durability.cjs").Durability} durability
 * @property {import("../recovery/outage.cjs").Outage} outage
 * @property {boolean} isChosen whether the game has set `holdOutput`, which then applies in spite of a loop
 * @property {() => Promise<boolean>} confirmOwnership resolves to whether this process owns the room
 */

class HeldOutput {
  /** The number of the latest frame. */
  count = 0;
  /** @type {Held[]} */
  #held = [];
  /** The bytes that wait for each socket. @type {Map<Socket | undefined, number>} */
  #sizes = new Map();
  /** The last frame that a committed save covers, and the count of failovers at that commit. */
  #committed = 0;
  #failovers = 0;
  /** How many saves were committed, and how many of them are known to be safe. */
  #saves = 0;
  #safeSaves = 0;
  #isSaving = false;
  #isConfirming = false;
  #dueAt = -Infinity;
  #stream = { since: -Infinity, saves: 0 };

  /** @param {HeldOutputOptions} options */
  constructor({ activity, status, seats, saver, durability, outage, isChosen, confirmOwnership }) {
    this.activity = activity;
    this.status = status;
    this.seats = seats;
    this.saver = saver;
    this.durability = durability;
    this.outage = outage;
    this.isChosen = isChosen;
    this.confirmOwnership = confirmOwnership;
  }

  get #holdsNewFrames() {
    return !this.outage.playsInHalt && (this.isChosen || !this.activity.hasLoop);
  }

  /** Whether new output would wait for a save. */
  get isOn() {
    return this.#holdsNewFrames && !this.saver.isUnrestorable;
  }

  /** Whether any frame or input waits. */
  get isWaiting() {
    return this.#held.length > 0;
  }

  /** Whether players have been waiting for a while, and not merely for the room's own async calls. */
  get isStuck() {
    const first = this.#held.find(({ socket }) => socket);
    if (!first || performance.now() - first.at < STUCK_MS) return false;
    return first.number <= this.#committed || Boolean(this.saver.error);
  }

  warnOfPause() {
    const { roomName } = this.activity.room;
    const why = this.#holds(this.#committed) ? "the store is slow or down" : messageOf(this.saver.error);
    warnOnce(
      "QUORATE_OUTPUT_WAITS",
      `a room '${roomName}' pauses until its output is saved: ${why}`,
      `output waits ${roomName} ${why.slice(0, 20)}`,
    );
  }

  /**
   * @param {Socket} socket
   * @param {string} sessionId
   * @param {(bytes?: Uint8Array) => boolean} isExempt whether a frame, or else a close, needs no save
   * @returns {() => void} the function to call when a stock client asks to leave
   */
  wrap(socket, sessionId, isExempt) {
    const { internals } = this.activity;
    const { send, close, ping } = socket;
    /** Runs a method of the socket, which would refuse if it saw itself as closing. */
    let unmasked = (/** @type {() => void} */ call) => call();
    const passes = (/** @type {Uint8Array | undefined} */ bytes) =>
      !this.#sizes.has(socket) && (!this.#holdsNewFrames || isExempt(bytes));
    socket.send = (given, options, done) => {
      if (given[0] === PING || socket.readyState !== OPEN || passes(given))
        return send.call(socket, given, options, done);
      // The encoder reuses its buffer.
      const bytes = Buffer.from(given);
      this.#hold({ socket, bytes, pass: () => unmasked(() => send.call(socket, bytes, options, done)) });
      if (Number(this.#sizes.get(socket)) <= BYTES_MAX) return;
      this.#take((held) => held.socket === socket);
      warnOnce(
        "QUORATE_OUTPUT_WAITS",
        `a player of a room '${this.activity.room.roomName}' is disconnected, because more than ${BYTES_MAX / 2 ** 20} MiB of its output wait for a save`,
      );
      close.call(socket, WITH_ERROR, "too much output waits for a save");
    };
    socket.close = (code, reason) => {
      const closeWith = (/** @type {number | undefined} */ how) => unmasked(() => close.call(socket, how, reason));
      if (internals.hasPeerClosed(socket)) return closeWith(code);
      if (socket.readyState !== OPEN) return undefined;
      if (code !== MAY_RECONNECT) {
        if (passes(undefined)) return closeWith(code);
        unmasked = showAsClosing(socket);
        return this.#hold({ socket, pass: () => closeWith(code), cancel: () => closeWith(MAY_RECONNECT) });
      }
      // An owner that is cut off must be able to send its players away. If they come back, they get these messages.
      const messages = messagesOf(this.#take((held) => held.socket === socket));
      const queue = this.seats.queueOf(sessionId);
      for (const bytes of [...messages, ...(queue?.splice(0) ?? [])]) queue?.push(bytes);
      return closeWith(code);
    };
    // A pong confirms the patches before its ping. One without data only keeps the connection alive.
    socket.ping = (...words) => {
      const pass = () => ping?.apply(socket, words);
      if (!this.#sizes.has(socket) || typeof (/** @type {unknown[]} */ (words)[0]) !== "string") return pass();
      unmasked(() => ping?.call(socket));
      return this.#hold({ socket, pass }, this.count);
    };
    // A player who leaves does not wait for the end of an outage, and does without its last frames.
    const dismiss = () => {
      if (!this.isStuck) return;
      this.#take((held) => held.socket === socket);
      unmasked(() => close.call(socket, CONSENTED));
    };
    return () => void outside(() => setTimeout(dismiss, 2 * STUCK_MS).unref());
  }

  /** Saves the room after an input that its client would not repeat. */
  noteInput() {
    if (!this.isOn || this.status.stage !== "playing") return;
    const last = this.#held.at(-1);
    if (last && !last.socket) last.number = ++this.count;
    else this.#hold({ pass() {} });
    this.#startSaving();
  }

  /**
   * A frame that needs no save shares the number of the latest one, and so only keeps its place behind that.
   *
   * @param {Omit<Held, "number" | "at">} frame
   */
  #hold(frame, number = this.#holdsNewFrames ? ++this.count : this.count) {
    const { stage, isHandedOver } = this.status;
    if (stage === "moved") return isHandedOver ? frame.pass() : frame.cancel?.();
    const held = { ...frame, number, at: performance.now() };
    this.#held.push(held);
    this.#sizes.set(held.socket, (this.#sizes.get(held.socket) ?? 0) + sizeOf(held));
    this.#startSaving();
  }

  /** Returns whether a frame up to `last` still waits. @param {number} last */
  #holds(last) {
    return this.#held[0]?.number <= last;
  }

  /** @param {(held: Held) => boolean} isTaken */
  #take(isTaken) {
    const taken = this.#held.filter(isTaken);
    this.#held = this.#held.filter((held) => !isTaken(held));
    for (const held of taken) {
      const size = Number(this.#sizes.get(held.socket)) - sizeOf(held);
      if (size > 0) this.#sizes.set(held.socket, size);
      else this.#sizes.delete(held.socket);
    }
    return taken;
  }

  /** @param {number} last */
  #release(last) {
    for (const { pass, socket } of this.#take(({ number }) => number <= last)) {
      try {
        pass();
      } catch (error) {
        // The game has given an invalid close code.
        socket?.terminate();
        this.activity.raise(error);
      }
    }
  }

  /** Awaits a step that needs the cluster. @template T @param {Promise<T>} step */
  async #await(step) {
    const ended = step.then(() => true);
    do if (this.outage.playsInHalt) this.#release(Infinity);
    while (!(await within(ended, RETRY_MS)));
    return step;
  }

  #startSaving() {
    if (!this.#isSaving) outside(() => this.#save());
  }

  /** Saves the room until all held frames are covered. */
  async #save() {
    this.#isSaving = true;
    // The inputs of one turn share a save.
    await nextTurn();
    while (Number(this.#held.at(-1)?.number) > this.#committed) await this.#await(this.#attempt());
    this.#isSaving = false;
  }

  async #attempt() {
    const { status, saver, count } = this;
    // The deletion of the save covers the end of a match.
    if (status.stage === "over") return (await this.confirmOwnership()) ? this.noteSave(count) : this.stop();
    if (saver.isSaving) return saver.settled();
    if (saver.hasNote || saver.verify()) return this.#cover(count);
    if (!this.isChosen && this.#dueAt > performance.now()) await sleep(this.#dueAt - performance.now());
    if (!this.isChosen) this.#keepPace();
    if (((await saver.save()) && !status.isHandedOver) || saver.hasNote) return undefined;
    return status.isEnding && status.stage !== "playing" ? nextTurn() : sleep(RETRY_MS);
  }

  #keepPace() {
    const now = performance.now();
    this.#dueAt = Math.max(this.#dueAt, now - BURST_MS) + PACE_MS;
    if (now - this.#stream.since > STREAM_MS) this.#stream = { since: now, saves: 0 };
    if (++this.#stream.saves === STREAM_SAVES)
      warnOnce(
        "QUORATE_OUTPUT_DELAYED",
        `a room '${this.activity.room.roomName}' has no game loop, so its output waits for a save, many times a second. In a real-time game, set the option 'holdOutput' of movable to false`,
      );
  }

  /** Notes a committed save that was captured after the frame `last`, or a note. @param {number} last */
  noteSave(last) {
    this.#saves++;
    this.#cover(last);
  }

  /** @param {number} last */
  #cover(last) {
    this.#committed = Math.max(this.#committed, last);
    this.#failovers = this.outage.failovers;
    if (!this.#isConfirming) this.#confirm();
  }

  /** Releases the covered frames as the committed saves become safe. */
  async #confirm() {
    const { durability, outage, status } = this;
    this.#isConfirming = true;
    while (this.#holds(this.#committed)) {
      const [last, saves, failovers] = [this.#committed, this.#saves, this.#failovers];
      if (durability.needsUpload && this.#safeSaves < saves && !(await this.#await(durability.upload()))) {
        await sleep(RETRY_MS, undefined, { ref: false });
        continue;
      }
      // The last save of a move has these messages.
      while (status.frozen) await status.frozen;
      if (failovers === outage.failovers || status.stage !== "playing") {
        this.#safeSaves = saves;
        this.#release(last);
      } else if (this.#failovers !== outage.failovers) {
        // The failover may have undone the save before the upload began.
        this.#committed = 0;
        this.#startSaving();
      }
    }
    this.#isConfirming = false;
  }

  /** Resolves when all frames are sent, or when the store has had its time. @param {number} ms */
  flushed(ms) {
    return until(() => !this.isWaiting, ms, 1, 25);
  }

  /** Returns the messages that wait for each stock client. @returns {Array<[string, Uint8Array[]]>} */
  unsent() {
    return [...this.seats.all]
      .filter(([, { client }]) => this.#sizes.has(client.ref))
      .map(([sessionId, { client }]) => [
        sessionId,
        messagesOf(this.#held.filter(({ socket }) => socket === client.ref)),
      ]);
  }

  /** Drops the output of a copy that leaves this process. */
  stop() {
    for (const { cancel } of this.#take(() => true)) cancel?.();
  }
}

exports.HeldOutput = HeldOutput;
