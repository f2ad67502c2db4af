// Makes the graph of objects that `writer.cjs` has written, in a room whose `onCreate` has just run.
// Invariant: it throws if anything is missing in this process, and of the process' own objects it changes only counters of ids.
"use strict";

const { identityOf, leftOutOf } = require("./writer.cjs");

/** @typedef {import("./writer.cjs").Row} Row */

/** @type {Record<string, (value: object) => unknown>} */
const LOCKS = { freeze: Object.freeze, seal: Object.seal, preventExtensions: Object.preventExtensions };

class Reader {
  /** The cells that have replaced variables of `onCreate`, by scope and name. @type {Map<string, import("./closures.cjs").Cell>} */
  moved = new Map();
  /** @type {any[]} */
  #made;
  /** @type {Map<unknown, import("./closures.cjs").Cell>} */
  #cells = new Map();
  /** The rows that the present `read` has come to. @type {Set<number>} */
  #reached = new Set();
  #graph;
  #types;

  /**
   * @param {import("./classes.cjs").Classes} classes
   * @param {import("./origin.cjs").Origin} origin
   * @param {import("./writer.cjs").Host} host
   * @param {import("./writer.cjs").Graph} graph
   */
  constructor(classes, origin, host, graph) {
    this.classes = classes;
    this.origin = origin;
    this.host = host;
    this.isOtherRelease = graph.release !== classes.program.digest;
    this.#graph = graph;
    this.#made = new Array(graph.rows.length);
    this.#types = graph.classes.map((saved) => this.#typeOf(saved));
  }

  /** @param {import("./writer.cjs").SavedClass} saved */
  #typeOf({ kind: name, where, declared }) {
    const kind = this.classes.kinds.find((one) => one.name === name);
    if (!kind) throw new Error(`this process knows no ${name}`);
    const { Class, added = [] } = (where?.[0] === "host" && this.host.classOfNumber?.(where[1])) || {
      Class: this.get(where) ?? kind.Base,
    };
    const traits = this.classes.traitsOf(Class, kind);
    return {
      kind,
      Class,
      hasPrivates: traits.privates.length > 0,
      added: [...new Set([...added, ...traits.declared.filter((field) => !declared.includes(field))])],
    };
  }

  /** Returns the roots. A second call puts the same objects back as they were saved. @returns {Map<string, any>} */
  read() {
    this.#reached.clear();
    // New objects must not get the ids of restored ones.
    for (const [name, count] of this.#graph.ids) {
      const [holder, key = ""] = this.classes.program.idFields.get(name) ?? [];
      if (holder?.[key] < count) Reflect.set(holder, key, count);
    }
    const roots = new Map(this.#graph.roots.map(([name, value]) => [name, this.get(value)]));
    for (const at of this.#reached) this.#fill(this.#made[at], this.#graph.rows[at]);
    return roots;
  }

  /** @param {number} at */
  #reach(at) {
    const row = this.#graph.rows[at];
    const value = (this.#made[at] ??= this.#make(row));
    if (!this.#reached.has(at)) this.#types[this.#graph.layouts[row[0]][0]].kind.clear?.(value, row[2], this);
    this.#reached.add(at);
    return value;
  }

  /** Returns the value for a reference. Its fields may not be set yet. @param {any} reference @returns {any} */
  get(reference) {
    if (!Array.isArray(reference)) return reference;
    const [where, name, path, identity] = reference;
    if (typeof where === "number") return this.#reach(where);
    if (where === "symbol") return Symbol.for(name);
    /** @type {Record<string, Map<any, any>>} */
    const places = {
      anchor: this.host.anchors,
      program: this.classes.program.values,
      twin: this.origin.twins,
      origin: this.origin.classes,
    };
    const value = places[where]?.get(name);
    if (!value) throw new Error(`the room holds ${path ?? name}, which this process lacks`);
    if (identity !== undefined && identity !== identityOf(value))
      throw new Error(
        `${path} is shared with other rooms, and onCreate has chosen another here. Keep its name in the field instead`,
      );
    return value;
  }

  /** Returns what is saved of an object without making it. @param {any} reference */
  peek(reference) {
    const row =
      Array.isArray(reference) && typeof reference[0] === "number" ? this.#graph.rows[reference[0]] : undefined;
    return (
      row && {
        kind: this.#types[this.#graph.layouts[row[0]][0]].kind,
        data: row[2],
        twin: this.origin.twins.get(row[1]),
      }
    );
  }

  /** Returns the variable that closures share under a key. @param {unknown} key @param {unknown} [value] */
  cell(key, value) {
    if (!this.#cells.has(key)) this.#cells.set(key, { value });
    return this.#cells.get(key);
  }

  /** @param {Row} row */
  #make([layout, label, data, extras]) {
    const { origin } = this;
    const { kind, Class, hasPrivates, added } = this.#types[this.#graph.layouts[layout][0]];
    const twin = origin.twins.get(label);
    const info = twin && this.classes.infoOf(twin);
    const isOwn = info?.kind === kind && info.Class === Class && Object.isExtensible(twin) && !origin.isCommon(twin);
    // Plain data may be from a cache of the process, so it is replaced unless a closure holds it.
    if (!kind.isFinal && isOwn && (!info.isBuiltIn || origin.captured.has(twin))) return twin;
    let value = !kind.isFinal && (hasPrivates || added.length > 0) ? this.#construct(Class, hasPrivates) : undefined;
    if (!value) {
      value = kind.make(data, Class, this, twin);
      for (const field of added) this.classes.initialize(value, field);
    }
    if (label && value !== twin) {
      origin.labels.delete(twin);
      origin.labels.set(value, label);
    }
    if (extras?.isRecord) origin.records.set(value, origin.records.get(twin) ?? []);
    return value;
  }

  /** Runs a constructor for the sake of private or new fields. Returns nothing if it needs arguments. @param {any} Class @param {boolean} isNeeded */
  #construct(Class, isNeeded) {
    try {
      return Class.length === 0 || isNeeded ? new Class() : undefined;
    } catch (cause) {
      if (isNeeded) throw new Error(`${Class.name} has private fields, and its constructor needs arguments`, { cause });
      return undefined;
    }
  }

  /** @param {any} value @param {Row} row */
  #fill(value, [layout, label, data, extras = {}, ...fields]) {
    if (extras.lock && Object.isFrozen(value))
      return [...fields, ...(Array.isArray(value) && Array.isArray(data) ? data : [])].forEach((field) =>
        this.get(field),
      );
    const [type, names] = this.#graph.layouts[layout];
    const { kind } = this.#types[type];
    const info = this.classes.infoOf(value);
    const news = extras.isRecord && this.isOtherRelease ? this.#newFields(this.origin.twins.get(label), names) : [];
    const isLeftOut = leftOutOf(this.host, value, info);
    const own = (kind.keys ?? Reflect.ownKeys)(value).filter((key) => !isLeftOut(key));
    // In another release, a field that only the twin has is new. Otherwise the game has deleted it, or changed the order.
    if ((info.isBuiltIn || !this.isOtherRelease) && own.some((key, at) => key !== names[at] || extras.special))
      for (const key of own) Reflect.deleteProperty(value, key);
    kind.fill?.(value, data, this);
    const special = extras.special ?? [];
    for (let at = 0, next = 0; at <= names.length; at++) {
      for (; special[next]?.[2] === at; next++) {
        const [key, parts] = special[next];
        Object.defineProperty(
          value,
          this.get(key),
          Object.fromEntries(parts.map((/** @type {any[]} */ [part, held]) => [part, this.get(held)])),
        );
      }
      if (at < names.length && !isLeftOut(names[at]))
        this.#set(value, names[at], this.get(fields[at]), this.#types[type].added);
    }
    for (const [key, field] of news) this.#set(value, key, field, []);
    for (const [name, field] of extras.hidden ?? []) this.classes.setHidden(value, name, this.get(field));
    if (extras.lock) LOCKS[extras.lock](value);
  }

  /** Sets a field without running an inherited setter, unless this release has given the field a type. @param {any} object @param {string} key @param {unknown} value @param {string[]} added */
  #set(object, key, value, added) {
    const own = key in object ? Object.getOwnPropertyDescriptor(object, key) : undefined;
    if (!(key in object) || (own?.writable && own.enumerable) || added.includes(key)) object[key] = value;
    else Object.defineProperty(object, key, { value, writable: true, enumerable: true, configurable: true });
  }

  /** Returns the fields that this release has added to an object literal of `onCreate`. @param {any} twin @param {string[]} names */
  #newFields(twin, names) {
    const isInSource = (/** @type {string} */ key) =>
      /^[a-z_]/i.test(key) && [...this.classes.program.homes.values()].some(({ text }) => text.includes(`${key}:`));
    return (this.origin.records.get(twin) ?? [])
      .filter((key) => !names.includes(key) && isInSource(key))
      .map((key) => [key, twin[key]]);
  }
}

module.exports = { Reader };
