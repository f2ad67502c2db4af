// Records the objects that a room had right after `onCreate`. Each gets a *label*: a hash of its path from the room.
//
// `onCreate` runs again in the restoring process, and the object with the same label there is the saved object's
// *twin*. Saved data is written into the twins where needed. Otherwise the closures from `onCreate` would keep using
// objects that the room no longer has.
"use strict";

/**
 * For each object, the number of the first `Origin` that recorded it. Used to detect objects that rooms share.
 *
 * @type {WeakMap<object, number>}
 */
const firstSeen = new WeakMap();
/** Objects that several rooms were created with. @type {WeakSet<object>} */
const common = new WeakSet();
let origins = 0;

/**
 * Returns the label of the child under `key`: a 52-bit hash of the parent's label and the key.
 *
 * @param {number} parent
 * @param {unknown} key
 */
function labelOf(parent, key) {
  let low = (parent >>> 0) ^ 0x9e3779b9;
  let high = Math.floor(parent / 2 ** 32) ^ 0x7f4a7c15;
  for (const letter of `${String(key)}/`) {
    low = Math.imul(low ^ (low >>> 15) ^ letter.charCodeAt(0), 0x01000193);
    high = Math.imul(high ^ (high >>> 13) ^ low, 0x2545f491);
  }
  return (high >>> 12) * 2 ** 32 + (low >>> 0);
}

class Origin {
  /** @type {WeakMap<object, number>} */
  labels = new WeakMap();
  /** The objects by their labels, until the room is restored. @type {Map<number, any>} */
  twins = new Map();
  /**
   * The objects whose path includes a list index. Their labels are unreliable across releases, which may reorder the
   * list.
   *
   * @type {WeakSet<object>}
   */
  positional = new WeakSet();
  /** Objects that a closure has captured. @type {WeakSet<object>} */
  captured = new WeakSet();
  /**
   * The objects that belong to the process, such as connections and loggers. They are not saved; a restored room uses
   * their twins.
   *
   * @type {WeakSet<object>}
   */
  services = new WeakSet();
  /**
   * The keys that each plain object had after `onCreate`, except for list elements.
   *
   * @type {WeakMap<object, string[]>}
   */
  records = new WeakMap();
  /**
   * The classes of the recorded objects, by name. The value is null if different classes share the name.
   *
   * @type {Map<string, Function | null>}
   */
  classes = new Map();
  /** The number of instances for each prototype. @type {Map<object, number>} */
  counts = new Map();
  /** The rows of the last save. @type {import("../serialize/row-table.cjs").Numbering | undefined} */
  numbering;
  #number = ++origins;

  /** @param {any} value @param {number} label @param {import("../serialize/classes.cjs").Info} info */
  add(value, label, { Class, chain }) {
    this.labels.set(value, label);
    this.twins.set(label, value);
    if ((firstSeen.get(value) ?? this.#number) === this.#number) firstSeen.set(value, this.#number);
    else common.add(value);
    for (const { prototype } of chain) this.counts.set(prototype, (this.counts.get(prototype) ?? 0) + 1);
    if (chain.length > 0)
      this.classes.set(
        Class.name,
        !this.classes.has(Class.name) || this.classes.get(Class.name) === Class ? Class : null,
      );
  }

  /** Like `isCommon`, also for an object that this room has not recorded yet. @param {object} value */
  isOfOthers(value) {
    return common.has(value) || (firstSeen.get(value) ?? this.#number) !== this.#number;
  }

  /** Returns whether another room was created with the same object. @param {object} value */
  isCommon(value) {
    return common.has(value);
  }
}

exports.Origin = Origin;
exports.labelOf = labelOf;
