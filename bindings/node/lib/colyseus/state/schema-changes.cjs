// Restores the schema fields of a room that another release of the game has saved, and reports those that need
// `migrate`. `evolution.cjs` finds the changes.
"use strict";

const { Facts } = require("../../graph/analyze/facts.cjs");
const { successorOf } = require("../../graph/compatibility/fit-removals.cjs");

/** @typedef {import("../../../colyseus.js").Difference} Difference */

class SchemaChanges {
  /** @type {Array<{ Class: Function, added: string[], difference: Difference }>} */
  #changes;
  /** The ordinary fields that hold old values for `migrate`. @type {Array<[object, string]>} */
  #lent = [];
  /** Whether `migrate` has read one of the old values. */
  isRead = false;
  #facts;
  /** The fields that this release has added, in the schema or outside it. @type {string[]} */
  #added = [];

  /**
   * @param {import("./shape.cjs").Shape} shape
   * @param {string} description that of the saved schema
   * @param {Facts} facts
   * @param {Uint8Array | undefined} savedFacts
   */
  constructor(shape, description, facts, savedFacts) {
    this.shape = shape;
    this.counterparts = shape.match(description);
    this.#facts = facts;
    this.#changes = shape
      .changesSince(description)
      .map(({ Class, added, ...change }) => ({ Class, added, difference: { ...change, objects: [] } }));
    if (this.#changes.length === 0) return;
    const old = new Set(savedFacts ? Facts.unpack(savedFacts).written : []);
    this.#added = [...shape.addedSince(description), ...facts.saved.written.filter((name) => !old.has(name))];
    // These values are not even read, so their classes may be gone too.
    if (this.#added.length === 0) this.#changes = this.#changes.filter(({ difference }) => !this.#isUnused(difference));
  }

  /** @param {Difference} difference */
  #isUnused({ kind, name }) {
    return kind === "removed" && !this.#facts.saved.names.includes(name);
  }

  /**
   * Drops the removed fields whose restored values can have no new place in this release.
   *
   * @param {import("../../graph/compatibility/value-index.cjs").Holdings} holdings
   */
  dropObsolete(holdings) {
    for (const { difference, added } of this.#changes) {
      if (added.length > 0 || !this.#isUnused(difference)) continue;
      const { name, objects } = difference;
      if (successorOf({ facts: this.#facts, holdings }, name, objects, this.#added)) continue;
      const owners = new Set(objects);
      for (const ref of owners) Reflect.deleteProperty(ref, name);
      this.#lent = this.#lent.filter(([ref, key]) => key !== name || !owners.has(ref));
      this.#changes = this.#changes.filter((change) => change.difference !== difference);
    }
  }

  get differences() {
    return this.#changes.map(({ difference }) => difference);
  }

  /**
   * Returns the class of this release for a saved class' number, and the fields that were added to it.
   *
   * @param {number} old
   * @param {import("../../graph/serialize/missing-code.cjs").Losses} losses
   */
  classOf(old, losses) {
    const { name, number, added } = this.counterparts[old];
    if (number >= 0) return { Class: this.shape.classes[number][0], added };
    const message = `the room holds a ${name}, which this release's schema lacks or cannot tell from another class`;
    return { Class: losses.add(name, message, class extends this.shape.trees.schema.Schema {}), added };
  }

  /** Returns the difference that concerns a field of an object, if any. @param {object} ref @param {string} name */
  differenceOf(ref, name) {
    return this.#changes.find(({ Class, difference }) => difference.name === name && ref instanceof Class)?.difference;
  }

  /**
   * Keeps the saved value of a changed field for `migrate`. A removed field keeps its name. One whose type has changed
   * gets the suffix `Before`.
   *
   * @param {Difference} difference
   * @param {object} ref
   * @param {unknown} value
   */
  lend({ kind, name, objects }, ref, value) {
    const key = kind === "type" ? `${name}Before` : name;
    if (!objects.includes(ref)) objects.push(ref);
    Object.defineProperty(ref, key, { value, writable: true, enumerable: true, configurable: true });
    this.#lent.push([ref, key]);
  }

  /** Begins to note whether the old values are read. */
  watch() {
    for (const [ref, key] of this.#lent) {
      let value = Reflect.get(ref, key);
      const get = () => ((this.isRead = true), value);
      Object.defineProperty(ref, key, {
        get,
        set(other) {
          value = other;
        },
      });
    }
  }

  /** Deletes the old values, except those that are ordinary fields now. @param {(ref: object, key: string) => boolean} isDeclared */
  finish(isDeclared) {
    for (const [ref, key] of this.#lent.splice(0)) {
      if (isDeclared(ref, key)) Object.defineProperty(ref, key, { value: Reflect.get(ref, key), writable: true });
      else Reflect.deleteProperty(ref, key);
    }
  }
}

exports.SchemaChanges = SchemaChanges;
