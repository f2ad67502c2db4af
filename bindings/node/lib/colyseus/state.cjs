// A schema state as plain data and back, and the fingerprint of its classes.
// Owns: the shape of that data. Does not own: private fields (`internals`). Invariant: each object comes back under the id by which
// clients know it, so that they keep their objects and listeners.
"use strict";

const { QuorateError } = require("../error.cjs");

const COLLECTIONS = { map: "MapSchema", array: "ArraySchema", set: "SetSchema", collection: "CollectionSchema" };

/** @typedef {import("./internals.cjs").Internals} Internals */

/** The classes of one state. */
class Shape {
  /**
   * @param {Internals} internals
   * @param {any} State
   */
  constructor(internals, State) {
    this.internals = internals;
    this.classes = State ? internals.classes(State) : [];
    this.numbers = new Map(this.classes.map(([Class], number) => [Class, number]));
    /** What clients and saves rely on. */
    this.fingerprint = JSON.stringify(this.classes.map(([, fields]) => fields.map(({ name, type, tag }) => [name, this.#describe(name, type), tag])));
  }

  /** @param {string} name @param {any} type @returns {unknown} */
  #describe(name, type) {
    if (typeof type === "function") return this.numbers.get(type);
    if (typeof type === "string" || type.quantized) return type;
    const [[kind, element]] = Object.entries(type);
    if (kind in COLLECTIONS && !type.stream) return [kind, this.#describe(name, element)];
    throw new QuorateError("CONFIG", `the field '${name}' cannot move: its type is none of schema, ${Object.keys(COLLECTIONS).join(", ")}`);
  }

  /**
   * An object becomes `[id, kind, contents]`, and `[id]` where it occurs again.
   *
   * @param {any} value
   * @param {Set<number>} seen
   * @returns {unknown}
   */
  save(value, seen = new Set()) {
    if (typeof value !== "object" || value === null) return value;
    const { internals } = this;
    const id = internals.idOf(value);
    if (seen.has(id)) return [id];
    seen.add(id);
    const save = (/** @type {unknown} */ child) => this.save(child, seen);
    const number = this.numbers.get(value.constructor);
    if (number !== undefined) return [id, number, this.classes[number][1].map((field) => (field.deprecated ? undefined : save(value[field.name])))];
    const { MapSchema, ArraySchema, SetSchema, CollectionSchema } = internals.schema;
    if (value instanceof MapSchema) return [id, "map", Array.from(value, ([key, child]) => [key, save(child)])];
    if (value instanceof ArraySchema) return [id, "array", Array.from(value, save)];
    if (!(value instanceof SetSchema || value instanceof CollectionSchema)) throw new TypeError(`the state holds a ${value.constructor?.name}, which its schema does not know`);
    const { entries, next } = internals.indexed(value);
    return [id, value instanceof SetSchema ? "set" : "collection", entries.map(([index, child]) => [index, save(child)]), next];
  }

  /**
   * @param {any} saved
   * @param {number} gap how many indexes of sets clients may know beyond the save
   * @param {Map<number, unknown>} made
   * @returns {any}
   */
  restore(saved, gap, made = new Map()) {
    if (!Array.isArray(saved)) return saved;
    const [id, kind, contents, next] = saved;
    if (kind === undefined) return made.get(id);
    const { internals } = this;
    const restore = (/** @type {unknown} */ child) => this.restore(child, gap, made);
    const [Class, fields] = typeof kind === "number" ? this.classes[kind] : [internals.schema[COLLECTIONS[/** @type {keyof COLLECTIONS} */ (kind)]]];
    const value = new Class();
    internals.setId(value, id);
    made.set(id, value);
    if (fields) {
      fields.forEach((field, index) => field.deprecated || (value[field.name] = restore(contents[index])));
    } else if (kind === "map") {
      for (const [key, child] of contents) value.set(key, restore(child));
    } else if (kind === "array") {
      for (const child of contents) value.push(restore(child));
    } else {
      for (const [index, child] of contents) {
        internals.setNextIndex(value, index);
        value.add(restore(child));
      }
      internals.setNextIndex(value, next + gap);
    }
    return value;
  }
}

module.exports = { Shape };
