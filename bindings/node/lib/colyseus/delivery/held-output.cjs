// The option `holdOutput`: keeps what a room sends until a save covers it. The wait is in the players' sockets, where it
// looks like network latency to the game.
//
// The frames of all players wait in one queue for the room. The room sends its patch just before each save, so that the
// messages and the patch of one input share a save. Output of a room that has not changed needs no save.
//
// What happens to the held frames depends on how the room leaves this process:
//
// - In a planned move, they are sent once the frozen room is saved.
// - If the process is cut off, they are dropped with the connections. Their messages are kept for the players' return.
// - At the end of the match, they are sent once the deletion of the save is safe.
// - If another process has taken the room, they are dropped, and a held close makes its player reconnect.
//
// Invariant: messages, patches and closes leave in order, and only when no crash can undo them, or after a warning.
"use strict";

const { setImmediate: nextTurn } = require("node:timers/promises");
const { isOutage } = require("../../client/bookkeeping.cjs");
const { MAY_RECONNECT, OPEN, OVERHEAD, showAsClosing } = require("../../internals/colyseus/player-socket.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { PING, isMessage } = require("./frames.cjs");
const { sleep, until, within } = require("../wait.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

const BYTES_MAX = 16 * 1024 * 1024;
/** How long output waits for a store that fails, and for a slow one if the room has to leave. */
const UPLOAD_MAX_MS = 5_000;
const RETRY_MS = 100;

/** @typedef {import("../../internals/colyseus/core.cjs").Client["ref"]} Socket */
/**
 * @typedef {object} Held
 * @property {number} number
 * @property {Socket} socket
 * @property {() => void} pass
 * @property {() => void} [cancel]
 * @property {Buffer} [bytes]
 */

/** @param {Held} held */
const sizeOf = ({ bytes }) => (bytes?.length ?? 0) + OVERHEAD;

/**
 * @typedef {object} HeldOutputOptions
 * @property {import("../tasks/activity.cjs").Activity} activity
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("../players/seats.cjs").Seats} seats
 * @property {import("../save/saver.cjs").Saver} saver
 * @property {import("./durability.cjs").Durability} durability
 * @property {import("../recovery/outage.cjs").Outage} outage
 * @property {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @property {() => Promise<boolean>} confirmOwnership resolves to whether this process owns the room
 */

class HeldOutput {
  /** The number of the latest frame. */
  count = 0;
  /** @type {Held[]} */
  #held = [];
  #size = 0;
  /** The last frame that a committed save covers. */
  #committed = 0;
  /** How many saves were committed, and how many of them are known to be safe. */
  #saves = 0;
  #safeSaves = 0;
  #isSaving = false;
  /** Whether output passes unsaved, which it does until a save is safe again. */
  #playsOn = false;

  /** @param {HeldOutputOptions} options */
  constructor({ activity, status, seats, saver, durability, outage, lifecycle, confirmOwnership }) {
    this.activity = activity;
    this.status = status;
    this.seats = seats;
    this.saver = saver;
    this.durability = durability;
    this.outage = outage;
    this.lifecycle = lifecycle;
    this.confirmOwnership = confirmOwnership;
  }

  get isOn() {
    return !this.#playsOn;
  }

  /** @param {Socket} socket @param {string} sessionId */
  wrap(socket, sessionId) {
    const { internals } = this.activity;
    const { send, close, ping } = socket;
    /** Runs a method of the socket, which would refuse if it saw itself as closing. */
    let unmasked = (/** @type {() => void} */ call) => call();
    socket.send = (given, options, done) => {
      if (given[0] === PING || socket.readyState !== OPEN) return send.call(socket, given, options, done);
      // The encoder reuses its buffer.
      const bytes = Buffer.from(given);
      this.#hold({ socket, bytes, pass: () => unmasked(() => send.call(socket, bytes, options, done)) });
    };
    socket.close = (code, reason) => {
      const closeWith = (/** @type {number | undefined} */ how) => unmasked(() => close.call(socket, how, reason));
      if (internals.hasPeerClosed(socket)) return closeWith(code);
      if (socket.readyState !== OPEN) return undefined;
      if (code !== MAY_RECONNECT) {
        unmasked = showAsClosing(socket);
        return this.#hold({ socket, pass: () => closeWith(code), cancel: () => closeWith(MAY_RECONNECT) });
      }
      // An owner that is cut off must be able to send its players away. If they come back, they get these messages.
      const messages = this.#take((held) => held.socket === socket).flatMap(({ bytes }) =>
        bytes && isMessage(bytes) ? [bytes] : [],
      );
      const queue = this.seats.queueOf(sessionId);
      for (const bytes of [...messages, ...(queue?.splice(0) ?? [])]) queue?.push(bytes);
      return closeWith(code);
    };
    // A pong confirms the patches before its ping. One without data only keeps the connection alive.
    socket.ping = (...words) => {
      const pass = () => ping?.apply(socket, words);
      if (this.#held.length === 0 || typeof (/** @type {unknown[]} */ (words)[0]) !== "string") return pass();
      unmasked(() => ping?.call(socket));
      return this.#hold({ socket, pass }, this.count);
    };
  }

  /** @param {Omit<Held, "number">} frame */
  #hold(frame, number = ++this.count) {
    const { stage, isHandedOver } = this.status;
    if (stage === "moved" && !isHandedOver) return frame.cancel?.();
    if (this.#playsOn || stage === "moved") return frame.pass();
    const held = { ...frame, number };
    this.#held.push(held);
    this.#size += sizeOf(held);
    if (this.#size > BYTES_MAX) this.#playOn(`more than ${BYTES_MAX / 2 ** 20} MiB wait for a save`);
    else if (!this.#isSaving) outside(() => this.#save());
  }

  /** Returns whether a frame up to `last` still waits. @param {number} last */
  #holds(last) {
    return this.#held[0]?.number <= last;
  }

  /** @param {(held: Held) => boolean} isTaken */
  #take(isTaken) {
    const taken = this.#held.filter(isTaken);
    this.#held = this.#held.filter((held) => !isTaken(held));
    for (const held of taken) this.#size -= sizeOf(held);
    return taken;
  }

  /** @param {number} last */
  #release(last) {
    for (const { pass, socket } of this.#take(({ number }) => number <= last)) {
      try {
        pass();
      } catch (error) {
        // The game has given an invalid close code.
        socket.terminate();
        this.activity.raise(error);
      }
    }
  }

  /** @param {string} why */
  #playOn(why) {
    if (this.#held.length === 0) return;
    const { roomName } = this.activity.room;
    warnOnce(
      "QUORATE_OUTPUT_NOT_HELD",
      `a room '${roomName}' sends output that a crash can undo, until it is saved again: ${why}`,
      `not held ${roomName} ${why.slice(0, 20)}`,
    );
    this.#playsOn = true;
    this.#release(Infinity);
  }

  /** Saves the room until all held frames are covered. */
  async #save() {
    this.#isSaving = true;
    // The inputs of one turn share a save.
    await nextTurn();
    while (Number(this.#held.at(-1)?.number) > this.#committed) {
      const attempt = this.#attempt().then(() => true);
      while (!(await within(attempt, RETRY_MS)))
        if (this.outage.playsInHalt) this.#playOn("this process cannot reach a majority of the cluster");
    }
    this.#isSaving = false;
  }

  async #attempt() {
    const { status, saver, count } = this;
    // The deletion of the save covers the end of a match.
    if (status.stage === "over") return (await this.confirmOwnership()) ? this.noteSave(count) : this.stop();
    if (saver.isSaving) return saver.settled();
    if (saver.verify()) return void this.#cover(count);
    if ((await saver.save()) && !status.isHandedOver) return undefined;
    const isPassing = isOutage(saver.error) || Object(saver.error).code === "LOST";
    if (status.stage === "playing" && !isPassing) return this.#playOn(messageOf(saver.error));
    return status.isEnding && status.stage !== "playing" ? nextTurn() : sleep(2 * RETRY_MS);
  }

  /** Notes a committed save that was captured after the frame `last`. @param {number} last */
  noteSave(last) {
    this.#saves++;
    this.#cover(last);
  }

  /** Notes that a save has become safe. */
  noteSafe() {
    this.#playsOn &&= Boolean(this.saver.error);
  }

  /** Releases the frames up to `last` once the committed saves are safe. @param {number} last */
  async #cover(last) {
    const { durability, outage } = this;
    const { failovers } = outage;
    const saves = this.#saves;
    this.#committed = Math.max(this.#committed, last);
    if (!this.#holds(last)) return;
    for (let end = performance.now() + UPLOAD_MAX_MS; durability.needsUpload && this.#safeSaves < saves;) {
      if (await durability.upload(this.status)) break;
      if (!this.#holds(last)) return;
      // The room pauses for a halt, which says nothing about the store.
      if (outage.isHalted && !outage.playsInHalt) end = performance.now() + UPLOAD_MAX_MS;
      if (performance.now() >= end) return this.#playOn("the store does not take its save");
      await sleep(RETRY_MS);
    }
    if (failovers !== outage.failovers && this.status.stage === "playing" && !this.status.frozen) {
      // The failover may have undone the save before the upload began.
      this.#committed = 0;
      return void (this.#isSaving || this.#save());
    }
    this.#safeSaves = Math.max(this.#safeSaves, saves);
    this.#release(last);
  }

  /** Resolves when the frames up to `last` are sent, or when the store has had its time. A room that has to leave then sends them. */
  async flushed(last = Infinity) {
    if (await until(() => !this.#holds(last), UPLOAD_MAX_MS, 1, 25)) return;
    if (this.status.isAboutToMove || this.lifecycle.isLeaving)
      this.#playOn("it has to leave this process before its save is safe");
  }

  /**
   * Sends all that a frozen room holds, before its players are disconnected.
   *
   * @param {boolean} isSaved whether the cluster has the room as it is now
   */
  async finish(isSaved) {
    if (this.#held.length === 0) return;
    // No save covers later frames, such as the state for a player who is just returning. The next owner sends that.
    const last = this.count;
    if (isSaved) this.noteSave(last);
    else {
      const { isDisturbed } = this.status;
      const writing = this.saver.write();
      // The save has called `onCacheRoom`, which is no call from outside.
      this.status.isDisturbed = isDisturbed;
      await writing.catch((error) => this.#playOn(messageOf(error)));
    }
    await this.flushed(last);
  }

  /** Drops the output of a copy whose match goes on elsewhere. */
  stop() {
    for (const { cancel } of this.#take(() => true)) cancel?.();
  }
}

exports.HeldOutput = HeldOutput;
