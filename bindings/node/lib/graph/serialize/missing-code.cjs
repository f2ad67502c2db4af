// Tracks the classes, constants and callbacks that a saved room holds, and that this release of the game lacks.
//
// The restore goes on with a placeholder for each, so that one warning lists them all, and `migrate` can replace them.
// Invariant: the caller refuses a room that still holds a placeholder.
"use strict";

/** @typedef {import("../../../colyseus.js").Difference} Difference */

/** Marks the loss of a callback, which a room may hold only until it is called. */
const IS_CALLBACK = Symbol("isCallback");

/** Returns a new function that stands for a lost value or class. */
const placeholder = () =>
  function () {
    throw new Error("this release of the game lacks that code");
  };

class Losses {
  /** @type {Map<unknown, Omit<Difference, "objects">>} */
  #lost = new Map();

  /**
   * Records a loss, and returns its placeholder.
   *
   * @param {string} name
   * @param {string} message
   * @param {Function} [made] the placeholder, if it must be a particular kind of class
   * @returns {any}
   */
  add(name, message, made = placeholder()) {
    this.#lost.set(made, { kind: "missing", name, message });
    return made;
  }

  /** Like `add`, for a callback. @param {string} name @param {string} message */
  addCallback(name, message) {
    const made = this.add(name, message);
    Object.assign(this.#lost.get(made) ?? {}, { [IS_CALLBACK]: true });
    return made;
  }

  /** Returns whether a value is a placeholder. @param {unknown} value */
  has(value) {
    return this.#lost.has(value);
  }

  get all() {
    return [...this.#lost.values()];
  }

  /**
   * Returns the losses that a room holds. Their `objects` are the instances of a lost class, or else the objects that
   * hold the placeholder.
   *
   * @param {import("../compatibility/value-index.cjs").Holdings} holdings
   * @returns {Difference[]}
   */
  heldIn(holdings) {
    /** @type {Map<string, Difference>} */
    const found = new Map();
    for (const { value, holder } of this.#lost.size > 0 ? holdings.all() : []) {
      const Class = typeof value === "object" && value && Object.getPrototypeOf(value)?.constructor;
      const loss = this.#lost.get(value) ?? this.#lost.get(Class);
      if (!loss) continue;
      const difference = found.get(loss.message) ?? { ...loss, objects: [] };
      const object = this.#lost.has(value) ? holder : value;
      if (!difference.objects.includes(object)) difference.objects.push(object);
      found.set(loss.message, difference);
    }
    return [...found.values()];
  }
}

exports.IS_CALLBACK = IS_CALLBACK;
exports.Losses = Losses;
