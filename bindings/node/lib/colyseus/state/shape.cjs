// Describes the schema classes of a room's state. Also converts the state to plain data and back, for rooms that have
// `onCacheRoom` or `onRestoreRoom`.
//
// Invariant: each object is restored under its old id, so that clients keep their objects and listeners.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { matchClasses } = require("./evolution.cjs");
const { COLLECTIONS } = require("../../internals/colyseus/schema.cjs");

/** @typedef {import("../../internals/colyseus/schema.cjs").Trees} Trees */

/** @type {WeakMap<object, Shape>} */
const shapes = new WeakMap();

/** The schema classes that one root state class uses, with their fields. */
class Shape {
  /** @type {Map<string, import("./evolution.cjs").Counterpart[]>} */
  #matches = new Map();
  /** The `readerOf` each class, by its number. @type {Array<(ref: any) => any[]>} */
  #readers = [];

  /** @param {Trees} trees @param {any} State */
  static of(trees, State) {
    if (!shapes.has(State ?? trees)) shapes.set(State ?? trees, new Shape(trees, State));
    return /** @type {Shape} */ (shapes.get(State ?? trees));
  }

  /**
   * @param {Trees} trees
   * @param {any} State
   */
  constructor(trees, State) {
    this.trees = trees;
    this.classes = State ? trees.classes(State) : [];
    this.numbers = new Map(this.classes.map(([Class], number) => [Class, number]));
    /** @type {import("./evolution.cjs").Described[]} */
    const described = this.classes.map(([Class, fields]) => ({
      name: Class.name,
      parent: this.numbers.get(Object.getPrototypeOf(Class)),
      fields: fields.map(({ name, type, tag }) => [name, this.#describe(name, type), tag]),
    }));
    /** The names, types and tags of all fields, as JSON. Clients and saves depend on these. */
    this.fingerprint = JSON.stringify(described.map(({ fields }) => fields));
    /**
     * Like `fingerprint`, plus the class names and parents that another release of the game needs to match its own
     * classes.
     */
    this.description = JSON.stringify(described);
  }

  /**
   * Maps each schema class in another release's `description` to a current one. Throws if only one of them has a
   * schema.
   *
   * @param {string} description
   */
  match(description = this.description) {
    let found = this.#matches.get(description);
    if (!found)
      this.#matches.set(description, (found = matchClasses(JSON.parse(description), JSON.parse(this.description))));
    return found;
  }

  /**
   * Returns the changes since another release, each with its class and the fields that this class has gained.
   *
   * @param {string | undefined} description
   */
  changesSince(description) {
    return this.match(description).flatMap(({ number, changes, added }) =>
      changes.map((change) => ({ ...change, added, Class: this.classes[number][0] })),
    );
  }

  /** Returns the names of the fields that are new since another release, also in new classes. @param {string} description */
  addedSince(description) {
    const counterparts = this.match(description);
    return this.classes.flatMap(
      ([, fields], at) => counterparts.find(({ number }) => number === at)?.added ?? fields.map(({ name }) => name),
    );
  }

  /**
   * Gives the fields that this release has added the values that `onCreate` has given them, in the state and in the
   * schema objects that its fields hold.
   *
   * @param {any} created
   * @param {any} restored
   * @param {import("./evolution.cjs").Counterpart[]} counterparts
   */
  copyAdded(created, restored, counterparts, seen = new Set()) {
    const number = this.numbers.get(restored?.constructor);
    if (number === undefined || created?.constructor !== restored.constructor || seen.has(restored)) return;
    seen.add(restored);
    const added = counterparts.find((one) => one.number === number)?.added ?? [];
    for (const { name, deprecated } of this.classes[number][1]) {
      if (deprecated) continue;
      const value = created[name];
      // A copy has no id yet. Those of `created` belong to other objects now.
      if (added.includes(name)) restored[name] = value?.clone?.() ?? value;
      else this.copyAdded(value, restored[name], counterparts, seen);
    }
  }

  /** @param {string} name @param {any} type @returns {unknown} */
  #describe(name, type) {
    if (typeof type === "function") return this.numbers.get(type);
    if (typeof type === "string" || type.quantized) return type;
    const [[kind, element]] = Object.entries(type);
    if (kind in COLLECTIONS && !type.stream) return [kind, this.#describe(name, element)];
    throw new QuorateError(
      "CONFIG",
      `the field '${name}' cannot move: its type is none of schema, ${Object.keys(COLLECTIONS).join(", ")}`,
    );
  }

  /**
   * Converts a state value to plain data. An object becomes `[id, kind, contents]`, and a repeated reference becomes
   * `[id]`.
   *
   * @param {any} value
   * @param {Set<number>} seen
   * @returns {unknown}
   */
  save(value, seen = new Set()) {
    if (typeof value !== "object" || value === null) return value;
    const { trees } = this;
    const id = trees.idOf(value);
    if (seen.has(id)) return [id];
    seen.add(id);
    const number = this.numbers.get(value.constructor);
    return number === undefined
      ? this.#saveCollection(id, value, seen)
      : [id, number, this.#saveFields(number, value, seen)];
  }

  /** @param {number} number that of the object's class @param {any} value @param {Set<number>} seen */
  #saveFields(number, value, seen) {
    this.#readers[number] ??= this.trees.readerOf(
      Array.from(this.classes[number][1], (field) => (field?.deprecated ? undefined : field?.name)),
    );
    const fields = this.#readers[number](value).slice(2);
    for (let at = 0; at < fields.length; at++)
      if (typeof fields[at] === "object") fields[at] = this.save(fields[at], seen);
    return fields;
  }

  /** @param {number} id @param {any} value @param {Set<number>} seen */
  #saveCollection(id, value, seen) {
    const { trees } = this;
    const save = (/** @type {unknown} */ child) => this.save(child, seen);
    const { MapSchema, ArraySchema, SetSchema, CollectionSchema } = trees.schema;
    if (value instanceof MapSchema) {
      const entries = [];
      for (const [key, child] of value) entries.push([key, save(child)]);
      return [id, "map", entries, trees.mapIndexes(value)];
    }
    if (value instanceof ArraySchema) return [id, "array", Array.from(value, save)];
    if (!(value instanceof SetSchema || value instanceof CollectionSchema))
      throw new TypeError(`the state holds a ${value.constructor?.name}, which its schema does not know`);
    const { entries, next } = trees.indexed(value);
    return [
      id,
      value instanceof SetSchema ? "set" : "collection",
      entries.map(([index, child]) => [index, save(child)]),
      next,
    ];
  }

  /**
   * Rebuilds a state value from the result of `save`.
   *
   * @param {any} saved
   * @param {number} gap how many set indexes to skip, because clients may have seen some that were assigned after the
   *   save
   * @param {import("./evolution.cjs").Counterpart[]} classes
   * @param {Map<number, unknown>} made
   * @returns {any}
   */
  restore(saved, gap, classes, made = new Map()) {
    if (!Array.isArray(saved)) return saved;
    const [id, kind, contents, next] = saved;
    if (kind === undefined) return made.get(id);
    const { trees } = this;
    const restore = (/** @type {unknown} */ child) => this.restore(child, gap, classes, made);
    if (typeof kind === "number" && classes[kind].number < 0)
      throw new Error(`its state holds a ${classes[kind].name}, which the next release's schema lacks`);
    const [Class, fields] =
      typeof kind === "number"
        ? this.classes[classes[kind].number]
        : [trees.schema[COLLECTIONS[/** @type {keyof typeof COLLECTIONS} */ (kind)]]];
    const value = new Class();
    trees.setId(value, id);
    made.set(id, value);
    if (fields) {
      for (const [old, index] of classes[kind].indexes.entries())
        if (!fields[index].deprecated) value[fields[index].name] = restore(contents[old]);
    } else if (kind === "map") {
      trees.fillMap(
        value,
        Array.from(contents, ([key, child]) => [key, restore(child)]),
        next,
        gap > 0,
      );
    } else if (kind === "array") {
      trees.fillArray(value, Array.from(contents, restore), gap > 0);
    } else {
      for (const [index, child] of contents) {
        trees.setNextIndex(value, index);
        value.add(restore(child));
      }
      trees.setNextIndex(value, next, gap);
    }
    return value;
  }
}

exports.Shape = Shape;
