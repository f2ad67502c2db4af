// What a room knows of one player with a reliable client: which inputs it has handled, and which messages the player has
// not confirmed. It belongs to the seat, so it outlasts connections, and it is saved with the room.
//
// Invariant: a save counts exactly the inputs whose effects it holds.
"use strict";

const { OVERHEAD } = require("../../internals/colyseus/player-socket.cjs");
const { copyOutsidePool } = require("../../internals/node/buffers.cjs");
const { MESSAGE, encode } = require("./frames.cjs");

/** Beyond this, the oldest messages of a list are forgotten. */
const BYTES_MAX = 1024 * 1024;
/** Inputs of an earlier page may still wait in the inbox. */
const PAGES_MAX = 4;
/** More inputs than a client keeps. */
const REPEATS_MAX = 6_000;
/** How long a player may have been sending before its room first hears of it. */
const SLACK_MS = 10_000;

/** @typedef {{ page: number, handled: Array<[number, number]>, sent: number, unseen: Uint8Array[], waiting: Uint8Array[] }} SavedLedger */

/** Returns the last frames of a list that fit into `bytesMax`. @param {Uint8Array[]} frames @param {number} bytesMax */
function lastOf(frames, bytesMax) {
  let first = frames.length;
  for (let size = 0; first > 0 && (size += frames[first - 1].length + OVERHEAD) <= bytesMax;) first--;
  return frames.slice(first);
}

class Ledger {
  /** The page that the player has open, or 0 if its client is not reliable. */
  page = 0;
  /** The number of the last message. */
  sent = 0;
  /** The numbered frames of the last messages, up to `sent`. @type {Uint8Array[]} */
  unseen = [];
  /** The messages for a player who has dropped. They have no numbers yet. @type {Uint8Array[]} */
  waiting = [];
  /** @type {import("./connection.cjs").Connection | undefined} */
  connection;
  /** The last handled input of each page. @type {Map<number, number>} */
  #handled = new Map();
  /**
   * Says of messages that have no numbers yet which input came before them: `handled`, for those up to the number `last`.
   *
   * @type {Array<{ last: number, handled: number }>}
   */
  #overtaken = [];
  #unseenBytes = 0;
  #waitingBytes = 0;
  /** How many repeated inputs are exempt from the rate limit, as of `#allowedAt`. */
  #allowance;
  #allowedAt = performance.now() - SLACK_MS;

  /** @param {SavedLedger | undefined} saved @param {boolean} isRestored whether the player has had to wait for the room */
  constructor(saved, isRestored) {
    this.#allowance = isRestored ? REPEATS_MAX : 0;
    if (!saved) return;
    Object.assign(this, { page: saved.page, sent: saved.sent });
    for (const bytes of saved.waiting) this.postpone(bytes);
    this.#handled = new Map(saved.handled);
    for (const frame of saved.unseen) this.#keep(frame);
  }

  /** @param {(frames: Uint8Array[]) => Uint8Array[]} trim @returns {SavedLedger} */
  save(trim) {
    const { page, sent, unseen, waiting } = this;
    return { page, handled: [...this.#handled], sent, unseen: trim(unseen), waiting: trim(waiting) };
  }

  handledOf(page = this.page) {
    return this.#handled.get(page) ?? 0;
  }

  /** Counts all inputs of a page up to `number` as handled. @param {number} page @param {number} number */
  count(page, number) {
    this.#handled.set(page, Math.max(number, this.handledOf(page)));
    if (this.#handled.size > PAGES_MAX) this.#handled.delete([...this.#handled.keys()][0]);
  }

  /** Returns whether the player has had the time to send one more repeated input. @param {number} perSecond */
  mayRepeat(perSecond) {
    if (perSecond === Infinity) return true;
    const earned = ((performance.now() - this.#allowedAt) / 1000) * perSecond;
    this.#allowedAt = performance.now();
    this.#allowance = Math.min(REPEATS_MAX, this.#allowance + earned) - 1;
    return this.#allowance >= 0;
  }

  /** Notes the player's page. A new one does not get what was sent to the one before. @param {number} page */
  turnTo(page) {
    if (page === this.page) return;
    this.confirm(this.sent);
    Object.assign(this, { page, sent: 0 });
    this.#overtaken = [];
  }

  /** Keeps a message for the player's return. Returns false if another had to go for it. @param {Uint8Array} bytes */
  postpone(bytes) {
    if (this.waiting.length === 0) this.#waitingBytes = 0;
    const count = this.waiting.push(copyOutsidePool(bytes));
    this.#waitingBytes += bytes.length + OVERHEAD;
    while (this.#waitingBytes > BYTES_MAX) this.#waitingBytes -= Number(this.waiting.shift()?.length) + OVERHEAD;
    return this.waiting.length === count;
  }

  /**
   * Call this before a repeated input is counted. The client would deliver a message again that seems to follow its answer.
   *
   * @param {number} queued how many messages wait for the player's connection
   */
  noteQueued(queued) {
    const last = this.sent + this.waiting.length + queued;
    if (last > (this.#overtaken.at(-1)?.last ?? this.sent)) this.#overtaken.push({ last, handled: this.handledOf() });
  }

  /** Numbers a message, and returns its frame. @param {Uint8Array} bytes @param {number} time */
  number(bytes, time) {
    const [earlier] = this.#overtaken;
    this.sent++;
    if (earlier?.last === this.sent) this.#overtaken.shift();
    return this.#keep(encode(MESSAGE, [time, this.sent, earlier?.handled ?? this.handledOf()], bytes));
  }

  /** @param {Uint8Array} frame */
  #keep(frame) {
    this.unseen.push(frame);
    this.#unseenBytes += frame.length + OVERHEAD;
    while (this.#unseenBytes > BYTES_MAX) this.confirm(this.sent - this.unseen.length + 1);
    return frame;
  }

  /** Forgets the messages up to `seen`. @param {number} seen */
  confirm(seen) {
    while (this.unseen.length > Math.max(0, this.sent - seen))
      this.#unseenBytes -= Number(this.unseen.shift()?.length) + OVERHEAD;
  }
}

exports.Ledger = Ledger;
exports.REPEATS_MAX = REPEATS_MAX;
exports.lastOf = lastOf;
