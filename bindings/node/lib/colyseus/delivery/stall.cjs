// Notices a turn-based match that a crash has left hanging, and disconnects its players, as plain Colyseus would have.
//
// A stock client does not repeat an input that the crash has swallowed. The player then waits for an answer, and the room
// for that player. No server can tell this from a player who is still thinking, except by the silence that follows. So
// a match counts as stalled only if it was being played at the crash, and if neither side does anything for much longer
// than any of its turns has taken. A call of the room that was cut off can stall reliable clients too.
//
// The same holds for one player whose seat quorate has kept through a broken connection, as when its forwarder has died.
//
// Invariant: this closes only connections, so the game decides what becomes of the room.
"use strict";

const { WITH_ERROR } = require("../../internals/colyseus/player-socket.cjs");
const { warn } = require("../../warnings.cjs");

const SILENCE_MIN_MS = 30_000;
/** How many times as long as the match's longest time between two inputs the silence must last. */
const SILENCE_FACTOR = 3;
/** A longer timeout limits the room's life, and ends no turn for which a player would wait. */
const TURN_MAX_MS = 600_000;

/** @typedef {{ quietMs: number, gapMs: number, doubted: string[] }} SavedStall */

class Stall {
  /** The players who may be waiting in vain, until the match is seen to go on. @type {Set<string>} */
  #doubted = new Set();
  /** Whether a call was cut off, which a reliable client cannot make up for. */
  #isCutOff = false;
  /** The wall clock at the latest input, which unlike the other clocks is the same in a restored room. */
  #inputAt = NaN;
  #gapMs = 0;
  #silentSince = 0;
  #frames = -1;

  /**
   * @param {import("../tasks/activity.cjs").Activity} activity
   * @param {import("../players/seats.cjs").Seats} seats
   * @param {Pick<import("./delivery.cjs").Delivery, "output" | "isReliable">} delivery
   */
  constructor(activity, seats, delivery) {
    this.activity = activity;
    this.seats = seats;
    this.delivery = delivery;
  }

  get #limitMs() {
    return Math.max(SILENCE_MIN_MS, SILENCE_FACTOR * this.#gapMs);
  }

  noteInput() {
    const now = Date.now();
    if (now - this.#inputAt > this.#gapMs) this.#gapMs = now - this.#inputAt;
    this.#inputAt = now;
    this.clear();
  }

  /** Notes that the match goes on, or that the game repeats its own prompts. */
  clear() {
    if (this.#doubted.size > 0) this.#doubted.clear();
    this.#isCutOff = false;
  }

  /** Notes that an input of these players, or a message to them, may be lost. @param {Iterable<string>} sessionIds */
  noteLoss(sessionIds) {
    if (!(Date.now() - this.#inputAt < this.#limitMs)) return;
    for (const sessionId of sessionIds) this.#doubted.add(sessionId);
    this.#frames = -1;
  }

  /** Notes that the rest of one of the room's calls will never run. */
  noteCutOff() {
    this.noteLoss(this.seats.all.keys());
    this.#isCutOff = this.#doubted.size > 0;
  }

  /** @returns {SavedStall | undefined} */
  save() {
    if (Number.isNaN(this.#inputAt)) return undefined;
    return { quietMs: Date.now() - this.#inputAt, gapMs: this.#gapMs, doubted: [...this.#doubted] };
  }

  /** @param {import("../save/format.cjs").Saved} saved @param {number} idleMs */
  restore({ delivery, isPlanned, underWay }, idleMs) {
    if (!delivery?.stall) return;
    const { quietMs, gapMs, doubted } = delivery.stall;
    [this.#inputAt, this.#gapMs, this.#doubted] = [Date.now() - quietMs - idleMs, gapMs, new Set(doubted)];
    if (underWay && !isPlanned) this.noteCutOff();
    else if (!isPlanned) this.noteLoss(this.seats.all.keys());
  }

  /** Whether the room may yet go on by itself, or its players have had no chance to. */
  get #isWaiting() {
    const { activity, seats, delivery } = this;
    if (!delivery.output?.isOn || delivery.output.isWaiting || activity.isPaused) return true;
    if (seats.absentPlayers.absent.size > 0 || activity.work().length > 0) return true;
    return activity
      .active()
      .some(({ countsTime, settings }) => countsTime && settings[0] === "setTimeout" && !(settings[1] > TURN_MAX_MS));
  }

  /** Call this about once a second. */
  look() {
    if (this.#doubted.size === 0) return;
    const { delivery } = this;
    const frames = Number(delivery.output?.count);
    if (frames !== this.#frames || this.#isWaiting) [this.#frames, this.#silentSince] = [frames, performance.now()];
    if (performance.now() - this.#silentSince < this.#limitMs) return;
    const { room } = this.activity;
    const clients = room.clients.filter(
      ({ sessionId }) => this.#doubted.has(sessionId) && (this.#isCutOff || !delivery.isReliable(sessionId)),
    );
    this.clear();
    if (clients.length === 0) return;
    warn(
      "QUORATE_MATCH_STALLED",
      `players of the room ${room.roomId} ('${room.roomName}') are disconnected, because their match has not gone on since it was interrupted. A move may have been lost. Use reliable() in the client, or send the prompt again in onReconnect`,
    );
    for (const client of clients) client.leave(WITH_ERROR, "the match has not gone on since it was interrupted");
  }
}

exports.Stall = Stall;
