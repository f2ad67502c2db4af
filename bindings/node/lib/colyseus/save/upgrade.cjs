// Converts the saves that earlier releases of quorate have written to today's form. A save does not expire, so each form
// that was ever released stays readable. `test/saves/released` has saves of each release.
//
// Invariant: a converted save can be stored again, and converting it a second time changes nothing.
"use strict";

/** @typedef {import("./format.cjs").Saved} Saved */
/** @typedef {import("./contents.cjs").SavedContents} SavedContents */
/** @typedef {import("../players/seats.cjs").SavedPlayer} SavedPlayer */

/**
 * Up to 0.8, `used` repeats `next` for a player who is not in the middle of a reconnection.
 *
 * @param {SavedPlayer} player
 * @returns {SavedPlayer}
 */
const upgradePlayer = (player) => (player.used === player.next ? { ...player, used: undefined } : player);

/**
 * Returns a decoded save or note in today's form. What its release has not recorded stays missing: `shape` up to 0.3,
 * `hasRestoreHook` up to 0.4, `clocks` and `owner` up to 0.5, and `delivery` and `isOpen` up to 0.6.
 *
 * @param {any} stored
 * @param {string} mark the digest at the start of the save
 * @returns {Saved}
 */
function upgradeSave(stored, mark) {
  const saved = { ...stored };
  // 0.3 has saved only the typed state, and its one digest is the mark. That is a kind, so the schema must be the same.
  if (!stored.family) {
    saved.family = mark;
    saved.hasOnlyState = true;
  }
  saved.kind ??= mark;
  // Up to 0.6, `failures` also counts the owners that have crashed, and the time of the last tick is in `clocks`.
  if (!stored.failedIn) saved.failures = 0;
  saved.tickedAt ??= stored.clocks?.at;
  // Up to 0.6, a tail does not list the players who have left.
  if (stored.tail) saved.tail = { leaves: [], ...stored.tail };
  if (stored.seats) saved.seats = { ...stored.seats, players: stored.seats.players.map(upgradePlayer) };
  return saved;
}

/**
 * Returns the decoded `contents` of a save in today's form. Only the room's next owner decodes them. The digests and
 * descriptions of code in the graph cannot be converted, so the folder `graph` reads them as they are.
 *
 * @param {any} stored
 * @returns {SavedContents}
 */
function upgradeContents(stored) {
  // 0.4 has only the keys of the tasks that `onCreate` has started. They are enough, because only the same game code
  // restores such a save.
  const births = stored.births ?? stored.born.map((/** @type {string} */ key) => ({ key }));
  // `leftOut` is missing up to 0.4, and `firsts` up to 0.5.
  return { leftOut: [], firsts: [], ...stored, births };
}

module.exports = { upgradeContents, upgradeSave };
