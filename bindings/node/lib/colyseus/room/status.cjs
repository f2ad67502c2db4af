// Where one copy of a movable room is in its life, and how far a move of it has got. `match.cjs` and `departure.cjs` take
// the steps. The room's other parts read this state to decide whether they may act.
//
//   creating ───┐             ┌──> over    the match has ended
//               ├──> playing ─┤
//   restoring ──┘             └──> moved   this copy was handed over or discarded
//
// A copy that fails to restore is discarded without playing. Within `playing`, a room may be *paused*: its timers stand
// still, and messages wait in its inbox. From the last save of a move until that move succeeds or fails, it is also
// *frozen*. If outside code calls a frozen room, the save may be outdated, so the attempt fails.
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

exports.RoomStatus = RoomStatus;
