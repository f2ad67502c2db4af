// Tracks the rooms and callbacks that a game puts into module-level data, such as a set of rooms that one interval ticks.
// What `onCreate` has put there is no loss in a move, because `onCreate` runs again in the next process.
"use strict";

const { types } = require("node:util");
const { textOf } = require("../reflect/source.cjs");
const { entriesOf, hasIdentity, isCollection } = require("../reflect/values.cjs");
const { ShallowCopy } = require("./shallow-copy.cjs");

const DEPTH_MAX = 4;

/** @param {any} value @param {number} depth */
const partsOf = (value, depth) =>
  depth < DEPTH_MAX && hasIdentity(value) && !types.isProxy(value) ? entriesOf(value).map(([, part]) => part) : [];

class Registrations {
  /** Whether `onCreate` has registered each value. @type {WeakMap<object, boolean>} */
  #areByOnCreate = new WeakMap();
  /** The records among those values, as `onCreate` has left them. @type {WeakMap<object, ShallowCopy>} */
  #copies = new WeakMap();

  /** @param {import("../serialize/classes.cjs").Classes} classes */
  constructor(classes) {
    this.classes = classes;
  }

  /** @param {any} value */
  #isRoomOrCallback(value) {
    return typeof value === "function" || this.classes.program.isRoom(value);
  }

  /** Returns whether a value is, or holds, a room or a closure of the game. @param {any} value @returns {boolean} */
  leadsToRoom(value, depth = 0) {
    const { program, closures } = this.classes;
    if (program.names.has(value)) return false;
    if (typeof value === "function") return closures.siteOf(textOf(value)).homes.some(({ library }) => !library);
    return program.isRoom(value) || partsOf(value, depth).some((part) => this.leadsToRoom(part, depth + 1));
  }

  /** Returns whether a value has only rooms, callbacks, and the texts and flags beside them. @param {any} value @returns {boolean} */
  isLink(value, depth = 0) {
    if (!hasIdentity(value)) return depth > 0 && typeof value !== "number";
    if (this.#isRoomOrCallback(value)) return true;
    const parts = partsOf(value, depth);
    return parts.some(hasIdentity) && parts.every((part) => this.isLink(part, depth + 1));
  }

  /** Notes a value that is in module-level data now. The first note counts. @param {any} value @param {boolean} isAfterOnCreate */
  note(value, isAfterOnCreate) {
    if (!this.isLink(value)) return;
    if (isCollection(value)) for (const part of partsOf(value, 0)) this.note(part, isAfterOnCreate);
    if (this.#areByOnCreate.has(value)) return;
    this.#areByOnCreate.set(value, isAfterOnCreate);
    if (!isCollection(value) && !this.#isRoomOrCallback(value)) this.#copies.set(value, new ShallowCopy(value));
  }

  /** Returns whether a value has nothing but what `onCreate` has registered. @param {any} value @returns {boolean} */
  isByOnCreate(value, depth = 0) {
    if (!this.#areByOnCreate.get(value) || depth >= DEPTH_MAX) return false;
    // A list of listeners changes with each room.
    if (isCollection(value)) return partsOf(value, depth).every((part) => this.isByOnCreate(part, depth + 1));
    return this.#copies.get(value)?.isCurrent ?? true;
  }
}

module.exports = { Registrations };
