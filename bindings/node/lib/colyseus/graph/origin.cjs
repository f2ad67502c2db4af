// The objects that a room had right after `onCreate`, each under a label for the path on which it was found.
// `onCreate` runs again in the next process. The object with the same label there is the *twin*. A save is restored into twins,
// so that the closures of `onCreate` go on with the right objects.
"use strict";

/** A number for the first origin that has seen each object. @type {WeakMap<object, number>} */
const firstSeen = new WeakMap();
/** Objects that several rooms were created with. @type {WeakSet<object>} */
const common = new WeakSet();
let origins = 0;

/** Returns a hash of 52 bits. @param {number} parent @param {unknown} key */
function labelOf(parent, key) {
  let [low, high] = [(parent >>> 0) ^ 0x9e3779b9, Math.floor(parent / 2 ** 32) ^ 0x7f4a7c15];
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
  /** Objects that were found through a position in a list, which a release may give to another one. @type {WeakSet<object>} */
  positional = new WeakSet();
  /** Objects that a closure has captured. @type {WeakSet<object>} */
  captured = new WeakSet();
  /** Objects that each process has for itself. @type {WeakSet<object>} */
  services = new WeakSet();
  /** The first keys of the plain objects that are in no list. @type {WeakMap<object, string[]>} */
  records = new WeakMap();
  /** The classes by their names; null for a name that two have. @type {Map<string, Function | null>} */
  classes = new Map();
  /** The number of instances for each prototype. @type {Map<object, number>} */
  counts = new Map();
  /** The row that each object had in its last save. @type {WeakMap<object, number>} */
  rows = new WeakMap();
  #number = ++origins;

  /** @param {any} value @param {number} label @param {import("./classes.cjs").Info} info */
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

  /** Returns whether another room was created with the same object. @param {object} value */
  isCommon(value) {
    return common.has(value);
  }
}

module.exports = { Origin, labelOf };
