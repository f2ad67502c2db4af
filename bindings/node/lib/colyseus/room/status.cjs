// Where one copy of a movable room is in its life, and how far a move of it has got. `match.cjs` and `departure.cjs` take
// the steps. The room's other parts read this state to decide whether they may act.
"use strict";

class RoomStatus {
  /** @type {import("../../../index.js").Claim | undefined} */
  claim;
  /**
   * The lifecycle stage of this instance of the room. "moved" also covers an instance that was discarded.
   *
   * @type {"creating" | "restoring" | "playing" | "moved" | "over"}
   */
  stage = "creating";
  /**
   * Set from the final save of a move until the move succeeds or fails, when it resolves. Changes to the room in that
   * time would be lost.
   *
   * @type {Promise<void> | undefined}
   */
  frozen;
  /** Whether a method of the room ran while it was frozen, so that the final save may be outdated. */
  isDisturbed = false;
  isHandedOver = false;
  /** Whether a move is being attempted. New players wait until it has ended. */
  isAboutToMove = false;
  /** Whether the room was locked only because it could not move during a shutdown. Such a lock is not saved. */
  isLockedToStay = false;
  /** Whether Colyseus has begun the room's disposal, whose next steps are the listing's removal and `onDispose`. */
  isDisposed = false;
  /** Why this package has ended the match. @type {string | undefined} */
  cause;
  #internals;
  #room;

  /**
   * @param {import("../../internals/colyseus/core.cjs").Internals} internals
   * @param {import("../../internals/colyseus/core.cjs").Room} room
   */
  constructor(internals, room) {
    this.#internals = internals;
    this.#room = room;
  }

  /** Whether Colyseus serves the room, which it begins to do some time after `Match.create`. */
  get isOpen() {
    const room = this.#room;
    return this.stage === "playing" && this.#internals.core.matchMaker.getLocalRoomById(room.roomId) === room;
  }

  get isEnding() {
    return this.cause !== undefined || this.#internals.isDisposing(this.#room);
  }
}

module.exports = { RoomStatus };
