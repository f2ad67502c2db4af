// Intercepts calls to one room from `remoteRoomCall` and the matchmaker. While the room is frozen for a move, calls are
// queued. They then go to the new owner, or run here if the move failed.
//
// A call to a movable room is published, and not routed by the room's listing. While the room changes its owner, two
// nodes can be subscribed, and the caller's copy of the listing names only one. The other would miss calls without any
// report. The price is that most calls reach every replica, because most rooms end before the replicas have pruned
// their channel.
//
// Invariant: a call that both the old and the new owner receive runs only once.
"use strict";

const { isRemoteRoomCall } = require("../../internals/colyseus/matchmaker.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { REMOTE_METHODS } = require("../../internals/colyseus/core.cjs");
const { PAUSE_MAX_MS } = require("./listings.cjs");

/** The maximum number of queued calls. Further ones are dropped, and time out at the caller. */
const HELD_MAX = 10_000;
/** How long after a move the new owner checks for duplicate calls, which the previous owner may still forward. */
const OVERLAP_MS = 10_000;
const LOCAL_TIMEOUT_MS = 5_000;

class RemoteCalls {
  #held = 0;
  #calledAt = -Infinity;
  /** When the room was last paused, or -Infinity once `#announcePause` has announced that pause. */
  #pausedAt = -Infinity;
  /** The ids of the calls that have run here. @type {Set<unknown> | undefined} */
  #seen;

  /**
   * @param {import("../tasks/activity.cjs").Activity} activity
   * @param {import("../room/status.cjs").RoomStatus} status
   * @param {import("./listings.cjs").Listings} listings
   */
  constructor(activity, status, listings) {
    this.activity = activity;
    this.status = status;
    this.listings = listings;
    this.room = activity.room;
    this.matchMaker = activity.internals.core.matchMaker;
  }

  /** Wraps the room's inherited Colyseus methods that can change it, so that they go through `defer`. */
  watch() {
    const { room } = this;
    for (const name of REMOTE_METHODS.filter((one) => room[one])) {
      /** @type {Function} */
      const method = room[name];
      /** @type {(...words: any[]) => any} */
      const guarded = (...words) => this.defer(guarded, name, words) ?? method.apply(room, words);
      room[name] = guarded;
    }
  }

  /**
   * Defers a method call on a frozen room. Returns a promise of its result, or undefined if the call must run now.
   *
   * Within one process, `remoteRoomCall` calls the method directly, so it is recognized by the stack. It can wait, but
   * other callers expect a synchronous result. Their call runs and sets `isDisturbed`, which aborts the move because
   * the save may be outdated.
   *
   * @param {Function} callee
   * @param {string} name
   * @param {any[]} words
   * @returns {Promise<unknown> | undefined}
   */
  defer(callee, name, words) {
    this.activity.sleeper?.wake();
    if (!this.status.frozen) return undefined;
    if (isRemoteRoomCall(callee)) {
      return this.status.frozen.then(() =>
        this.matchMaker.remoteRoomCall(this.room.roomId, name, words, LOCAL_TIMEOUT_MS),
      );
    }
    this.status.isDisturbed = true;
    return undefined;
  }

  notePause() {
    this.#pausedAt = performance.now();
    this.#announcePause();
  }

  /**
   * Tells callers to extend their timeouts. This is a broadcast to all processes, so it is sent only if the room was
   * both paused and called recently.
   */
  #announcePause() {
    if (performance.now() - Math.min(this.#calledAt, this.#pausedAt) > PAUSE_MAX_MS) return;
    this.#pausedAt = -Infinity;
    this.listings.announcePause(this.room.roomId);
  }

  /** Starts dropping duplicate calls for `OVERLAP_MS`. Called on a restored room that is still paused. */
  expectRepeats() {
    this.notePause();
    this.#seen = new Set();
    outside(() => setTimeout(() => (this.#seen = undefined), OVERLAP_MS).unref());
  }

  /**
   * Handles a call from another process: queues it while the room is frozen, forwards it if the room has moved, and
   * otherwise runs it.
   *
   * @param {any} message
   * @param {(message: unknown) => void} handle
   */
  receive(message, handle) {
    this.#calledAt = performance.now();
    this.#announcePause();
    if (this.status.frozen) {
      if (this.#held >= HELD_MAX) return;
      this.#held++;
      this.status.frozen.then(() => {
        this.#held--;
        this.receive(message, handle);
      });
    } else if (this.status.stage === "moved") {
      this.matchMaker.presence.publish(`$${this.room.roomId}`, message).catch(() => {});
    } else if (!this.#seen?.has(message?.[1])) {
      if (this.#seen && this.#seen.size < 10 * HELD_MAX) this.#seen.add(message?.[1]);
      handle(message);
    }
  }
}

exports.RemoteCalls = RemoteCalls;
