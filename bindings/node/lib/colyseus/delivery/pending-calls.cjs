// Makes saves fall between a room's async calls. A save in the middle of a handler would count its input as handled, and a
// crash would then lose the rest of that handler.
//
// Invariant: neither a save nor an input waits for longer than `WAIT_MAX_MS`.
"use strict";

const { SHORT_MS, workOf } = require("../save/snapshot.cjs");
const { warnOnce } = require("../../warnings.cjs");

const WAIT_MAX_MS = 5_000;
/** After a save has waited this long, new inputs wait too, because their handlers might overlap for ever. */
const OVERLAP_MS = 2_000;
const URGENT_OVERLAP_MS = 100;

/**
 * @typedef {object} PendingCallsOptions
 * @property {import("../tasks/activity.cjs").Activity} activity
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("../players/seats.cjs").Seats} seats
 * @property {boolean} hasCacheHooks whether the room has `onCacheRoom` or `onRestoreRoom`
 * @property {{ awaitsCalls: boolean, isAskedFor: boolean, output?: { isOn: boolean } }} delivery
 */

class PendingCalls {
  /** How many calls of the game wait for a save, and so cannot end before it. */
  waitingForSave = 0;
  /** How many joins wait for a save, which then does not wait for calls. */
  joins = 0;
  /** When the current save began to wait. @type {number | undefined} */
  #since;
  /** Whether waiting has been of no use since the last save between calls. */
  #isFutile = false;

  /** @param {PendingCallsOptions} options */
  constructor({ activity, status, seats, hasCacheHooks, delivery }) {
    this.activity = activity;
    this.status = status;
    this.seats = seats;
    this.hasCacheHooks = hasCacheHooks;
    this.delivery = delivery;
  }

  get #handlers() {
    const first = performance.now() - WAIT_MAX_MS;
    return this.activity
      .work()
      .filter(({ what, since }) => typeof what === "object" && what.type === "handler" && since > first);
  }

  /** A room with `onCacheRoom` may have calls that last for the whole match, so only its message handlers count. */
  get isAnyPending() {
    return this.hasCacheHooks ? this.#handlers.length > 0 : workOf(this) !== undefined;
  }

  get holdsInputs() {
    if (this.#since === undefined) return false;
    const waitedMs = performance.now() - this.#since;
    if (this.delivery.output?.isOn || this.status.isAboutToMove) return waitedMs >= URGENT_OVERLAP_MS;
    if (waitedMs < OVERLAP_MS || waitedMs >= OVERLAP_MS + SHORT_MS) return false;
    // Nobody waits for this save, so one slow call must not stop the game.
    return (workOf(this)?.ms ?? performance.now() - this.#handlers[0]?.since) < SHORT_MS;
  }

  /** Returns whether a save must wait. Ask until it need not, and then capture the room at once. */
  delaysSave() {
    this.#since ??= performance.now();
    if (this.#isWorthWaiting(performance.now() - this.#since)) return true;
    this.#since = undefined;
    return false;
  }

  /** @param {number} waitedMs */
  #isWorthWaiting(waitedMs) {
    const { activity, delivery } = this;
    const { stage } = this.status;
    if (!delivery.awaitsCalls || stage !== "playing" || !this.isAnyPending) return (this.#isFutile = false);
    if (this.joins > 0 && !delivery.isAskedFor) return false;
    // A room that awaits a long timer cannot be saved, which the save reports.
    if (this.#isFutile || activity.sleeps().some((ms) => ms >= SHORT_MS)) return false;
    if (this.waitingForSave > 0) return this.#handlers.length > this.waitingForSave && waitedMs < SHORT_MS;
    // A game that has asked for nothing may await a player's answer to the output that waits for this save.
    if (waitedMs < (delivery.isAskedFor ? WAIT_MAX_MS : SHORT_MS)) return true;
    this.#isFutile = true;
    if (!delivery.isAskedFor) return false;
    warnOnce(
      "QUORATE_ROOM_NEVER_IDLE",
      `a room '${activity.room.roomName}' has had async calls under way for ${WAIT_MAX_MS / 1000} s without a break. A crash may cut one off`,
    );
    return false;
  }
}

exports.PendingCalls = PendingCalls;
