// Reads the private fields for one save in batches, because an inspector call costs as much as saving a hundred objects.
// The writer goes breadth first, so it has queued all elements of a collection by the time that it writes the first.
"use strict";

const { types } = require("node:util");
const { getPrivates } = require("../../internals/node/inspector.cjs");

class PrivateFields {
  #queue;
  /** How many objects at the start of the queue have been written, or sorted into `#waiting`. */
  #sorted = 0;
  /** The queued objects that have not been in a batch, by their prototype. @type {Map<object | null, object[]>} */
  #waiting = new Map();
  /** The results of the batches: undefined for an object that was not read. @type {Map<object, unknown[] | undefined>} */
  #results = new Map();

  /** @param {object[]} queue the writer's objects, to which it goes on adding */
  constructor(queue) {
    this.#queue = queue;
  }

  /**
   * Returns the values of the private fields of a queued object, or undefined if they must be read in another way.
   *
   * @param {number} at the object's index in the queue, which must grow from call to call
   * @param {string[]} names the private fields of its class
   */
  read(at, names) {
    if (names.length === 0) return undefined;
    const object = this.#queue[at];
    if (!this.#results.has(object)) {
      this.#sortFrom(at);
      const batch = this.#waiting.get(Object.getPrototypeOf(object))?.splice(0) ?? [];
      const rows = getPrivates(batch, names);
      batch.forEach((one, index) => this.#results.set(one, rows[index]));
    }
    return this.#results.get(object);
  }

  /** @param {number} at */
  #sortFrom(at) {
    for (const object of this.#queue.slice(Math.max(at, this.#sorted))) {
      // A proxy could run the game's code here, and has no private fields.
      if (types.isProxy(object)) continue;
      const prototype = Object.getPrototypeOf(object);
      const alike = this.#waiting.get(prototype);
      if (alike) alike.push(object);
      else this.#waiting.set(prototype, [object]);
    }
    this.#sorted = this.#queue.length;
  }
}

exports.PrivateFields = PrivateFields;
