// Decides when a restored room handles the inputs that its players repeat. A game ignores a move that comes out of
// turn, so each must wait until the room is back where the player saw it. Each frame to a reliable client has the
// room's time, and each repeated input has the time of the last frame before it.
//
// A restored room stays paused for up to 8 s (`GRACE_MS`) until a reliable player is back. From the first input whose
// time is ahead of the save, it waits up to 8 s for the other players. It then sorts the inputs by their times, and
// lets each wait until the room's timers and async calls have got as far again. That takes at most 10 s in all.
//
// The replay can differ from the first play, because of random numbers, a database, or the lost inputs of clients that
// are not reliable. The client then delivers the new messages, so that the player can answer them. If only the state
// differs, the client has to infer whether the room has ignored its answer, and it prefers a second prompt to a match
// that hangs. Only held output is exact.
//
// Invariant: whatever a client claims, inputs wait only once after a restore, for `GRACE_MS` and `REPLAY_MAX_MS` at
// most.
"use strict";

const { outside, scopes } = require("../tasks/scopes.cjs");
const { GRACE_MS } = require("../players/reconnect-timeout.cjs");
const { ANSWERED, REPLAYED } = require("./frames.cjs");
const { sleep, until } = require("../wait.cjs");

const REPLAY_MAX_MS = 10_000;
/** How much longer than the first time an input waits for the messages and async calls that came before it. */
const SLACK_MS = 500;
/** For how long after the replay an input may still answer what the player saw before it. */
const AFTERMATH_MS = 1_000;
/** The least difference between the times of two frames. */
const TICK_MS = 0.001;
/** How far a client can set the room's time ahead. */
const AHEAD_MAX_MS = 3_600_000;
const LOOK_MS = 100;

/** @typedef {import("../tasks/inbox.cjs").Ticket} Ticket */
/** @typedef {import("./ledger.cjs").Ledger} Ledger */

class Replay {
  /** The room's time in the save from which it was restored. */
  #savedTime = Infinity;
  /** What `performance.now()` lacks of the room's time. Undefined until a restored room resumes. @type {number | undefined} */
  #offset = -performance.now();
  #stamp = 0;
  /** When inputs stop waiting. It is 0 before the replay, and infinite while its inputs are gathered. */
  #endsAt = 0;
  /** The players who were connected at the crash, and not back at once. @type {import("../../internals/colyseus/core.cjs").Client[]} */
  #awaited = [];
  /** The connections that are told which of their inputs the room answers. */
  #reporting = new WeakSet();

  /**
   * @param {import("./delivery.cjs").Delivery} delivery
   * @param {import("../tasks/activity.cjs").Activity} activity
   * @param {import("../room/status.cjs").RoomStatus} status
   * @param {import("../players/seats.cjs").Seats} seats
   */
  constructor(delivery, activity, status, seats) {
    this.delivery = delivery;
    this.activity = activity;
    this.status = status;
    this.seats = seats;
  }

  get #now() {
    return this.#offset === undefined ? this.#stamp : performance.now() + this.#offset;
  }

  /** Returns the room's time, which is later at each call. */
  stamp() {
    return (this.#stamp = Math.max(this.#stamp + TICK_MS, this.#now));
  }

  /** @param {number} time that of the save @param {number} idleMs */
  restore(time, idleMs) {
    this.#savedTime = time;
    this.#stamp = time + idleMs;
    this.#offset = undefined;
  }

  /** Returns whether an input answers something that the save lacks. @param {Ticket} [ticket] */
  #isAhead(ticket) {
    return Number(ticket?.time) > this.#savedTime;
  }

  /** Whether a player may yet repeat inputs. A save from just after a join does not say whether that client is reliable. */
  get #isAnyMissing() {
    const { absent } = this.seats.absentPlayers;
    const isRepeating = [...this.delivery.ledgers.values()].some(({ connection }) => connection?.isRepeating);
    return isRepeating || this.#awaited.some((client) => absent.has(client));
  }

  /** Keeps a restored room paused while its timers could run ahead of repeated inputs. @param {() => void} resume */
  async begin(resume) {
    const { delivery, activity, status, seats } = this;
    const isAnyAhead = () => activity.inbox.tickets().some((ticket) => this.#isAhead(ticket));
    const isAnyBack = () => [...delivery.ledgers.values()].some(({ connection }) => connection?.isRepeating === false);
    if (delivery.isSetBack)
      this.#awaited = [...activity.room.clients].filter(({ sessionId }) => seats.isAwaited(sessionId));
    if (delivery.isSetBack && delivery.ledgers.size > 0)
      await until(() => isAnyBack() || !this.#isAnyMissing || status.stage !== "playing", GRACE_MS);
    if (isAnyAhead()) await this.#gather();
    this.#offset = this.#stamp - performance.now();
    resume();
  }

  /** Waits for the players whose inputs may have to come first, and puts all in order. */
  async #gather() {
    this.#endsAt = Infinity;
    await until(() => !this.#isAnyMissing || this.status.stage !== "playing", GRACE_MS);
    this.activity.inbox.sort((ticket) => ticket?.time ?? Number.MAX_VALUE);
    this.#endsAt = performance.now() + REPLAY_MAX_MS;
  }

  /** Returns whether an input is too early. @param {Ledger | undefined} ledger @param {Ticket} [ticket] */
  mustWait(ledger, ticket) {
    if (!ledger || !ticket || !this.#isAhead(ticket)) return false;
    // The players may come back long after the restore, as when the host is slow to send them to a new container.
    if (this.#endsAt === 0 && ledger.connection?.isAfterCrash) outside(() => this.#gather());
    if (this.#endsAt === Infinity) return true;
    if (performance.now() >= this.#endsAt) return false;
    const isBusy = this.delivery.calls.isAnyPending;
    // Without timers, nothing would happen in the wait.
    if (!isBusy && !this.activity.active().some(({ type }) => /timer|loop/.test(type))) return false;
    const lacksMessages = ticket.page === ledger.page && ledger.sent < Number(ticket.seen);
    const slackMs = isBusy || lacksMessages ? SLACK_MS : Number(this.activity.room.patchRate);
    return this.#now < Number(ticket.time) + slackMs;
  }

  /**
   * Runs an input's handler. Around a replay, it tells the client if that sends a message to anybody.
   *
   * @param {Ledger} ledger
   * @param {Ticket} ticket
   * @param {() => void} handle
   */
  run({ connection }, { page, number, time = 0 }, handle) {
    // The input may not have waited for its time. What follows it must still sort behind it after another crash.
    if (this.#offset !== undefined && this.#savedTime < time && time < this.#savedTime + AHEAD_MAX_MS) {
      this.#offset += Math.max(0, time - this.#now);
      this.#stamp = Math.max(this.#stamp, time);
    }
    if (connection?.page !== page || !(connection.isRepeating || this.#reporting.has(connection))) return handle();
    /** @type {import("../tasks/scopes.cjs").Scope} */
    const scope = { activity: this.activity };
    scope.onSend = () => {
      scope.onSend = undefined;
      connection.tell(ANSWERED, [number]);
    };
    return scopes.run(scope, handle);
  }

  noteMessage() {
    scopes.getStore()?.onSend?.();
  }

  /** Tells a client when the room has handled all repeated inputs. @param {import("./connection.cjs").Connection} connection */
  reportTo(connection) {
    const { delivery, activity, status } = this;
    const { ledger } = connection;
    const isGone = () => ledger?.connection !== connection || status.stage !== "playing";
    this.#reporting.add(connection);
    outside(async () => {
      await until(() => isGone() || !activity.inbox.isHolding, GRACE_MS + REPLAY_MAX_MS, LOOK_MS);
      await sleep(AFTERMATH_MS, undefined, { ref: false });
      const handled = Number(ledger?.handledOf());
      await until(() => isGone() || !delivery.calls.isAnyPending, AFTERMATH_MS, LOOK_MS);
      this.#reporting.delete(connection);
      if (!isGone()) connection.tell(REPLAYED, [handled]);
    });
  }
}

exports.Replay = Replay;
