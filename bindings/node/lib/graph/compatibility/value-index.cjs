// Indexes the values in a restored room by field or variable name, for the compatibility checks in `fit.cjs`. The
// elements of a container `name` are under `name[]`, and its keys under `key of name[]`.
"use strict";

const { partsOf } = require("../serialize/compare.cjs");
const { hasIdentity, isRecord, listAt } = require("../reflect/values.cjs");

/** Matches a path segment from `partsOf` that is a field (`.name`) or a captured variable (`.<name>`). */
const NAMED = /^\.<?(#?[\p{ID_Continue}$]+)>?$/u;
/** The maximum number of distinct values that are indexed for one typed array. */
const DISTINCT_MAX = 256;

/** @typedef {{ value: any, holder: any, path: string }} Held */

class Holdings {
  /** @type {Map<string, Held[]>} */
  #byName = new Map();
  /** @type {Map<unknown, string>} */
  #paths = new Map();

  /**
   * @param {Pick<import("../serialize/reader.cjs").Reader, "classes" | "host" | "origin">} reader
   * @param {Map<string, unknown>} roots
   * @param {Set<string>} [fields] the field names in the code of the release that wrote the save
   */
  constructor(reader, roots, fields = new Set()) {
    const { classes, host, origin } = reader;
    const anchors = new Set(host.anchors.values());
    /** @type {Array<[any, string]>} */
    const queue = [];
    /** @param {Held} held @param {string} name */
    const note = (held, name) => {
      const { value, path } = held;
      listAt(this.#byName, name).push(held);
      if (!hasIdentity(value) || typeof value === "symbol" || this.#paths.has(value)) return;
      if (classes.program.names.has(value) || anchors.has(value) || origin.services.has(value)) return;
      this.#paths.set(value, host.titleOf?.(value) ?? path);
      queue.push([value, name]);
    };
    for (const [path, value] of roots)
      note(
        { value, holder: host.self, path },
        path === "this.state" ? "state" : /^entry /.test(path) ? `${path.split(/[ .]/).at(-1)}[]` : "",
      );
    for (const [holder, name] of queue) {
      const path = this.pathOf(holder);
      if (ArrayBuffer.isView(holder)) {
        const distinct = [...new Set(/** @type {any} */ (holder).values?.())].slice(0, DISTINCT_MAX);
        for (const value of distinct) note({ value, holder, path: `an element of ${path}` }, `${name}[]`);
        continue;
      }
      for (const [step, value] of partsOf(classes, { host }, holder)) {
        const key = NAMED.exec(step)?.[1];
        // Treat a plain object's key as a map key, not as a field, if the game's code never mentions it.
        const isElement = key === undefined || (isRecord(holder) && !fields.has(key));
        if (step === ".length" || step === ".toString()" || step === ".progress") continue;
        note(
          { value, holder, path: path + step },
          step.startsWith(".keys()") ? `key of ${name}[]` : isElement ? `${name}[]` : key,
        );
        if (isElement && key !== undefined) {
          listAt(this.#byName, key).push({ value, holder, path: path + step });
          note({ value: /^\d+$/.test(key) ? Number(key) : key, holder, path: `a key of ${path}` }, `key of ${name}[]`);
        }
      }
    }
  }

  /** @param {unknown} object */
  pathOf(object) {
    return this.#paths.get(object) ?? "the room";
  }

  /** Returns the objects that the room holds, without functions. @returns {any[]} */
  objects() {
    return [...this.#paths.keys()].filter((value) => typeof value === "object");
  }

  /** @param {string} name */
  valuesOf(name) {
    return (name && this.#byName.get(name)) || [];
  }

  all() {
    return [...this.#byName.values()].flat();
  }

  primitives() {
    return this.all().filter(({ value }) => !hasIdentity(value));
  }
}

exports.Holdings = Holdings;
