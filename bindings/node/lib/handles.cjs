// The handles of one node, by their numbers.
//
// A handle that has given up its share in the node can still make calls, and Colyseus takes it into use again when a server
// restarts. So the node must find it for as long as the program has it, but must not keep it, or its presence, after that.
"use strict";

/** @typedef {import("./handle.cjs").Handle} Handle */

class Handles {
  /** @type {Map<number, WeakRef<Handle>>} */
  #all = new Map();
  /** The handles in use, which receive messages even if the program keeps no reference to them. @type {Map<number, Handle>} */
  #kept = new Map();
  #collected = new FinalizationRegistry((/** @type {number} */ number) => this.#all.delete(number));

  /** @param {Handle} handle */
  add(handle) {
    this.#all.set(handle.number, new WeakRef(handle));
    this.#kept.set(handle.number, handle);
    this.#collected.register(handle, handle.number);
  }

  /** @param {Handle} handle */
  delete(handle) {
    this.#all.delete(handle.number);
    this.#kept.delete(handle.number);
  }

  /** Sets whether the node keeps a handle from being collected. @param {Handle} handle @param {boolean} isKept */
  keep(handle, isKept) {
    if (isKept && this.#all.has(handle.number)) this.#kept.set(handle.number, handle);
    else this.#kept.delete(handle.number);
  }

  /** @param {number} number */
  get(number) {
    return this.#kept.get(number) ?? this.#all.get(number)?.deref();
  }

  *[Symbol.iterator]() {
    for (const reference of this.#all.values()) {
      const handle = reference.deref();
      if (handle) yield handle;
    }
  }
}

exports.Handles = Handles;
