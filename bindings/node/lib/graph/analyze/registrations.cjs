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

// Several room types may share one list, so these belong to the process.
/** What an `onCreate` has registered. @type {WeakSet<object>} */
const registered = new WeakSet();
/** The records among those values, as `onCreate` has left them. @type {WeakMap<object, ShallowCopy>} */
const records = new WeakMap();
/** The rooms that are saved automatically. No other room loses anything in a move. @type {WeakSet<object>} */
const savedRooms = new WeakSet();
/** For each `onCreate` that is running, the function that notes what it has registered so far. @type {Set<() => void>} */
const creations = new Set();

/** Copies a list, and the lists that `onCreate` has put into it. @param {object} list @returns {ShallowCopy[]} */
function copiesOf(list, depth = 0) {
  const copy = new ShallowCopy(list);
  const inner = depth < DEPTH_MAX ? copy.values.filter((part) => registered.has(part) && isCollection(part)) : [];
  return [copy, ...inner.flatMap((part) => copiesOf(part, depth + 1))];
}

class Registrations {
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
    if (program.isRoom(value)) return savedRooms.has(value);
    return partsOf(value, depth).some((part) => this.leadsToRoom(part, depth + 1));
  }

  /** Returns whether a value has only rooms, callbacks, and the texts and flags beside them. @param {any} value @returns {boolean} */
  isLink(value, depth = 0) {
    if (!hasIdentity(value)) return depth > 0 && typeof value !== "number";
    if (this.#isRoomOrCallback(value)) return true;
    const parts = partsOf(value, depth);
    return parts.some(hasIdentity) && parts.every((part) => this.isLink(part, depth + 1));
  }

  /**
   * Begins to watch what a room's `onCreate` adds to some lists. Returns the function to call when it has ended.
   *
   * @param {object | undefined} room
   * @param {ShallowCopy[]} lists as they were before play
   */
  watch(room, lists) {
    if (room) savedRooms.add(room);
    const copies = lists.flatMap((copy) => (copy.isCurrent ? copy : copiesOf(copy.object)));
    const note = () => {
      for (const copy of copies) {
        const changes = copy.changes();
        // An element changes its position when an earlier one is removed.
        const known = new Set(changes.map(({ before }) => before));
        for (const { after } of changes) if (!known.has(after)) this.#register(after);
      }
    };
    creations.add(note);
    return () => void (creations.delete(note) && note());
  }

  /** Notes what the rooms that are still in their `onCreate` have registered. */
  update() {
    for (const note of creations) note();
  }

  /** @param {any} value */
  #register(value) {
    if (registered.has(value) || !this.isLink(value)) return;
    registered.add(value);
    if (isCollection(value)) for (const part of partsOf(value, 0)) this.#register(part);
    else if (!this.#isRoomOrCallback(value)) records.set(value, new ShallowCopy(value));
  }

  /** Returns whether a value has nothing but what `onCreate` has registered. @param {any} value @returns {boolean} */
  isByOnCreate(value, depth = 0) {
    if (!registered.has(value) || depth >= DEPTH_MAX) return false;
    // A list of listeners changes with each room.
    if (isCollection(value)) return partsOf(value, depth).every((part) => this.isByOnCreate(part, depth + 1));
    return records.get(value)?.isCurrent ?? true;
  }
}

exports.Registrations = Registrations;
