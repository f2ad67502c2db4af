// Remembers the latest objects that were taken out of a state, and the arrays that held them. A client that may have
// missed such a removal can then be told to delete the element by its id, which leaves the other elements alone.
"use strict";

/** How many removals are remembered, at least. */
const KEPT = 1024;

class Removals {
  /** @type {Array<{ id: number, array: number | undefined, patch: number }>} */
  #log = [];
  /** The latest patch with a removal that has been forgotten. */
  #forgotten = -1;

  /** @param {number} id @param {number | undefined} array @param {number} patch the one that will carry it */
  note(id, array, patch) {
    if (this.#log.push({ id, array, patch }) === 2 * KEPT) this.#forgotten = this.#log.splice(0, KEPT)[KEPT - 1].patch;
  }

  /**
   * Returns, for each of some holders, the objects that have been nowhere else since a patch. Deleting any other by its
   * id is unsafe: the decoder acts on an object that it knows, even if that is not in the array.
   *
   * @param {number} patch
   * @param {import("./client-view.cjs").Picture} picture the current one
   * @param {number[]} holders
   */
  confinedSince(patch, picture, holders) {
    const confined = new Map(holders.map((id) => [id, /** @type {number[]} */ ([])]));
    if (holders.length === 0 || this.#forgotten > patch) return confined;
    /** @type {Map<number, number | undefined>} */
    const places = new Map();
    const place = (/** @type {number} */ id, /** @type {number | undefined} */ holder) =>
      places.set(id, places.has(id) ? undefined : holder);
    for (const removal of this.#log) if (removal.patch > patch) place(removal.id, removal.array);
    for (const [id, entries] of picture) for (const { child } of entries) if (child !== undefined) place(child, id);
    for (const [id, holder] of places) if (holder !== undefined) confined.get(holder)?.push(id);
    return confined;
  }
}

exports.Removals = Removals;
