// Notices a turn-based match that a crash has left hanging, and disconnects its players, as plain Colyseus would have.
//
// A stock client does not repeat an input that the crash has swallowed. The player then waits for an answer, and the room
// for that player. No server can tell this from a player who is still thinking, except by the silence that follows. So
// a match counts as stalled only if it was being played at the crash, and if neither side does anything for much longer
// than any of its turns has taken. A call of the room that was cut off can stall reliable clients too.
//
// Invariant: this closes only connections, so the game decides what becomes of the room.
"use strict";

const { WITH_ERROR } = require("../../internals/colyseus/player-socket.cjs");
const { warn } = require("../../warnings.cjs");

const SILENCE_MIN_MS = 30_000;
/** How many times as long as the match's longest time between two inputs the silence must last. */
const SILENCE_FACTOR = 3;

/** What the room may have lost. @typedef {"input" | "call"} Doubt */
/** @typedef {{ quietMs: number, gapMs: number, doubt?: Doubt }} SavedStall */

class Stall {
  /** Set until the match is seen to go on. @type {Doubt | undefined} */
  doubt;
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
    this.doubt = undefined;
  }

  /** @returns {SavedStall | undefined} */
  save() {
    if (Number.isNaN(this.#inputAt)) return undefined;
    return { quietMs: Date.now() - this.#inputAt, gapMs: this.#gapMs, doubt: this.doubt };
  }

  /** @param {import("../save/format.cjs").Saved} saved @param {number} idleMs */
  restore({ delivery, isPlanned, underWay }, idleMs) {
    if (!delivery?.stall) return;
    const { quietMs, gapMs, doubt } = delivery.stall;
    [this.#inputAt, this.#gapMs, this.doubt] = [Date.now() - quietMs - idleMs, gapMs, doubt];
    if (isPlanned || quietMs + idleMs >= this.#limitMs) return;
    this.doubt = underWay ? "call" : (doubt ?? "input");
  }

  /** Whether the room may yet go on by itself, or its players have had no chance to. */
  get #isWaiting() {
    const { activity, seats, delivery } = this;
    if (!delivery.output?.isOn || delivery.output.isWaiting || activity.isPaused) return true;
    if (seats.absentPlayers.isAwaiting || activity.work().length > 0) return true;
    return activity.active().some((task) => task.countsTime && task.settings[0] === "setTimeout");
  }

  /** Call this about once a second. */
  look() {
    if (!this.doubt) return;
    const { delivery } = this;
    const frames = Number(delivery.output?.count);
    if (frames !== this.#frames || this.#isWaiting) [this.#frames, this.#silentSince] = [frames, performance.now()];
    if (performance.now() - this.#silentSince < this.#limitMs) return;
    const { room } = this.activity;
    const clients = room.clients.filter(({ sessionId }) => this.doubt === "call" || !delivery.isReliable(sessionId));
    this.doubt = undefined;
    if (clients.length === 0) return;
    warn(
      "QUORATE_MATCH_STALLED",
      `players of the room ${room.roomId} ('${room.roomName}') are disconnected, because their match has not gone on since it was interrupted. A move may have been lost. Use reliable() in the client, or send the prompt again in onReconnect`,
    );
    for (const client of clients) client.leave(WITH_ERROR, "the match has not gone on after a crash");
  }
}

exports.Stall = Stall;
