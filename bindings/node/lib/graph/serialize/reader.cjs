// Restores an object graph that `writer.cjs` has serialized, into a room whose `onCreate` has just run.
//
// A row is one saved object. Its twin is the object that `onCreate` created at the same path in this process (see
// `origin.cjs`). A "release" here is a deployed version of the game.
//
// Invariants: anything missing or ambiguous in this process causes an error, or is recorded in `losses`. Of the objects
// that belong to the process, only id counters are changed.
"use strict";

const { Additions } = require("./additions.cjs");
const { comparable } = require("./package-owners.cjs");
const { Facts } = require("../analyze/facts.cjs");
const { FUNCTION, versionOf } = require("./functions.cjs");
const { Losses } = require("./missing-code.cjs");
const { Variables } = require("./captured-variables.cjs");
const { addCounters, needsCounters } = require("../../internals/node/listeners.cjs");
const { hasIdentity } = require("../reflect/values.cjs");
const { identityOf, leftOutOf } = require("./writer.cjs");

/** @typedef {import("./writer.cjs").Row} Row */

/** @type {Record<string, (value: object) => unknown>} */
const LOCKS = { freeze: Object.freeze, seal: Object.seal, preventExtensions: Object.preventExtensions };

class Reader {
  /**
   * The newly added fields that could not be initialized reliably, because they depend on constructor arguments or
   * other fields. Each entry has the object and the field's name.
   *
   * @type {Array<[object, string]>}
   */
  unknownFields = [];
  /**
   * The number of functions that `onCreate` has put into lists and that the release which wrote the save did not have.
   */
  newInLists = 0;
  /**
   * The saved fields that this release leaves out.
   *
   * @type {Array<{ object: object, name: string, reference: any }>}
   */
  skippedFields = [];
  losses = new Losses();
  /** @type {any[]} */
  #made;
  /**
   * The indexes of the rows that the current `read` has visited.
   *
   * @type {Set<number>}
   */
  #reached = new Set();
  /**
   * The work queue of `finish`: the indexes of rows whose objects still need filling, and the callbacks from `later`.
   *
   * @type {Array<number | (() => void)>}
   */
  #pending = [];
  /** @type {Map<string, unknown>} */
  #found = new Map();
  #graph;
  /** @type {Array<ReturnType<Reader["typeOf"]>>} */
  #types = [];

  /**
   * @param {import("./classes.cjs").Classes} classes
   * @param {import("../analyze/origin.cjs").Origin} origin
   * @param {import("./writer.cjs").Host} host
   * @param {import("./writer.cjs").Graph} graph
   */
  constructor(classes, origin, host, graph) {
    [classes, graph] = comparable(classes, graph);
    this.classes = classes;
    this.origin = origin;
    this.host = host;
    const { code } = graph;
    this.isOtherRelease = isOtherRelease(classes, graph);
    if (this.isOtherRelease && !code)
      throw new Error(
        "quorate 0.4 has saved it with other game code, and such a save cannot be checked. Upgrade quorate and the game in separate deploys",
      );
    /** Whether this exact build wrote the save, so that its names for classes and constants can be used directly. */
    this.isSameBuild = !this.isOtherRelease && (code?.build ?? classes.build) === classes.build;
    /** The static analysis of the build that wrote the save. Undefined if that is this build. */
    this.before = code && !this.isSameBuild ? Facts.unpack(code.facts) : undefined;
    this.#graph = graph;
    this.#made = new Array(graph.rows.length);
    /** @type {Variables} */
    this.variables = new Variables(this);
    /** @type {Additions} */
    this.additions = new Additions(this);
    if (this.before) this.#pairTwins();
  }

  /**
   * Matches the saved rows to the objects from this build's `onCreate`, and the saved variables to those that its
   * closures capture.
   */
  #pairTwins() {
    const { rows, layouts, classes } = this.#graph;
    /** @type {Parameters<Variables["link"]>[0]} */
    const born = [];
    const isNew = (/** @type {any} */ twin) =>
      typeof twin === "function" && this.origin.positional.has(twin) && this.additions.isNewCode(twin);
    this.newInLists = [...this.origin.twins.values()].filter(isNew).length;
    rows.forEach((row, at) => {
      const twin = row && this.origin.twins.get(row[1]);
      const kind = row?.[1] ? classes[layouts[row[0]][0]].kind : undefined;
      const own = kind === FUNCTION.name ? versionOf(row[2], twin, this) : undefined;
      if (kind === FUNCTION.name) born.push({ saved: row[2], own });
      if (own || (twin && kind !== FUNCTION.name && this.classes.infoOf(twin).kind.name === kind))
        this.additions.rowOfTwin.set(twin, at);
    });
    this.variables.link(born);
    this.additions.findEntries();
  }

  /** @param {Row} row */
  #typeOfRow([layout]) {
    const [number] = this.#graph.layouts[layout];
    return (this.#types[number] ??= this.typeOf(this.#graph.classes[number]));
  }

  /**
   * Resolves a saved class to this process' class, and lists the fields that were added to it since the save.
   *
   * @param {import("./writer.cjs").SavedClass} saved
   */
  typeOf(saved) {
    const { kind: name, where, declared, fieldCount, tables = Infinity } = saved;
    const kind = this.classes.kinds.find((one) => one.name === name);
    if (!kind) throw new Error(`this process knows no ${name}`);
    const { Class, added = [] } = (where?.[0] === "host" && this.host.classOfNumber?.(where[1], this.losses)) || {
      Class: this.get(where) ?? kind.Base,
    };
    const traits = this.classes.traitsOf(Class, kind);
    const old = declared.slice(0, fieldCount);
    const fields = this.isOtherRelease ? [...traits.fields.keys()].filter((field) => !old.includes(field)) : [];
    return {
      kind,
      Class,
      saved,
      hasPrivates: traits.privates.length > 0 || traits.tables.length > tables,
      added: [...new Set([...added, ...fields])],
    };
  }

  /** Returns each restored object with its saved class and fields. */
  restored() {
    return Array.from(this.#reached, (at) => {
      const row = this.#graph.rows[at];
      return { value: this.#made[at], names: this.#graph.layouts[row[0]][1], type: this.#typeOfRow(row) };
    });
  }

  /**
   * Restores the graph, and returns its roots by name. A second call resets the same objects to their saved contents.
   *
   * @returns {Map<string, any>}
   */
  read() {
    this.#reached.clear();
    // It has copies of the labels, which may change now.
    this.origin.numbering = undefined;
    // Raise the id counters to their saved values, so that new objects do not reuse the ids of restored ones.
    for (const [name, count] of this.#graph.ids) {
      const key = name.slice(name.lastIndexOf(".") + 1);
      const [holder] = this.#candidates(name.slice(0, -key.length - 1));
      if (holder?.[key] < count) Reflect.set(holder, key, count);
    }
    const roots = new Map(this.#graph.roots.map(([name, value]) => [name, this.get(value)]));
    this.finish();
    this.additions.insertEntries();
    this.finish();
    // If the rest of the room holds the saved value of a skipped field too, both must keep sharing one object.
    for (const { object, name, reference } of this.skippedFields) {
      const shared = Array.isArray(reference) && this.madeFor(reference[0]);
      if (shared) Reflect.set(object, name, shared);
    }
    return roots;
  }

  /** Fills the objects that `get` has returned. */
  finish() {
    const late = [];
    while (this.#pending.length + late.length > 0) {
      if (this.#pending.length === 0) late.shift()?.();
      for (const work of this.#pending.splice(0)) {
        if (typeof work === "number") this.#fill(this.#made[work], this.#graph.rows[work]);
        else late.push(work);
      }
    }
  }

  /** Runs `work` when all objects that are known so far are filled. @param {() => void} work */
  later(work) {
    this.#pending.push(work);
  }

  /** Returns the object of a row, if it was restored. @param {number | undefined} at */
  madeFor(at = -1) {
    return this.#reached.has(at) ? this.#made[at] : undefined;
  }

  /** Returns the values of this process that a name in the save may stand for. @param {string} name */
  #candidates(name) {
    const { program, identities } = this.classes;
    const own = program.values.get(name);
    const { known } = this.#graph.code ?? {};
    // Check a list element's content even within one build. It may come from a data file, which the build's digest does
    // not cover.
    if (
      !known ||
      (this.isSameBuild && own && (!name.includes("[") || identities.contentOf(own) === known.get(name)?.[1]))
    )
      return own ? [own] : [];
    return identities.candidates(name, known);
  }

  /** @param {string} name */
  #valueOfProgram(name) {
    if (!this.#found.has(name)) this.#found.set(name, this.#find(name));
    return this.#found.get(name);
  }

  /** @param {string} name */
  #find(name) {
    const found = this.#candidates(name);
    const [shown] = name.split("~");
    if (found.length === 1) return found[0];
    if (found.length > 1)
      return this.losses.add(
        shown,
        `the room holds ${shown}, and two values of this release fit it (change such a value and its namesake in separate releases)`,
      );
    const remedy = /^[\w$]{3}/.test(shown)
      ? "rename, move and edit it in separate releases"
      : "build the game without minifying names";
    return this.losses.add(
      shown,
      `the room holds ${shown}, which this release lacks or cannot tell from another (${remedy})`,
    );
  }

  /** Like `get` for a value of the program, but throws if this release lacks it. @param {string} name */
  require(name) {
    const value = this.#valueOfProgram(name);
    if (this.losses.has(value))
      throw new Error(
        `the room has data in ${name.split("~")[0]}, which this release lacks or cannot tell from another`,
      );
    return value;
  }

  /** @param {number} at */
  #reach(at) {
    const row = this.#graph.rows[at];
    const value = (this.#made[at] ??= this.#make(row));
    if (this.#reached.has(at)) return value;
    this.#typeOfRow(row).kind.clear?.(value, row[2], this);
    this.#reached.add(at);
    this.#pending.push(at);
    return value;
  }

  /** Returns the value for a reference. Its fields may not be set yet. @param {any} reference @returns {any} */
  get(reference) {
    if (!Array.isArray(reference)) return reference;
    const [where, name, path, identity] = reference;
    if (typeof where === "number") return this.#reach(where);
    if (where === "symbol") return Symbol.for(name);
    if (where === "inherited") return Reflect.get({}, name);
    if (where === "program") return this.#valueOfProgram(name);
    if (where === "logger") return this.get(name).child(JSON.parse(path));
    if (where === "origin") return this.#localClass(name, path);
    const value = where === "anchor" ? this.host.anchors.get(name) : this.origin.twins.get(name);
    if (!value) throw new Error(`the room holds ${path ?? name}, which this process lacks`);
    if (identity !== undefined && identity !== identityOf(value))
      throw new Error(
        `${path} is shared with other rooms, and onCreate has chosen another here. Keep its name in the field instead`,
      );
    return value;
  }

  /**
   * Returns a class that is not reachable through module variables, but of which `onCreate` has created an instance.
   *
   * @param {string} name
   * @param {string} content
   */
  #localClass(name, content) {
    const Class = this.origin.classes.get(name);
    if (Class && (this.isSameBuild || name.length > 2 || this.classes.identities.contentOf(Class) === content))
      return Class;
    return this.losses.add(name, `the room holds a ${name}, which this release lacks (add the class to 'classes')`);
  }

  /**
   * Returns the serializer, saved data and twin of a referenced row, without restoring it.
   *
   * @param {any} reference
   */
  peek(reference) {
    const row =
      Array.isArray(reference) && typeof reference[0] === "number" ? this.#graph.rows[reference[0]] : undefined;
    return (
      row && {
        kind: this.classes.kinds.find(({ name }) => name === this.#graph.classes[this.#graph.layouts[row[0]][0]].kind),
        data: row[2],
        twin: this.origin.twins.get(row[1]),
      }
    );
  }

  /** @param {Row} row */
  #make(row) {
    const { origin } = this;
    const [, label, data, extras] = row;
    const { kind, Class, hasPrivates, added } = this.#typeOfRow(row);
    const twin = origin.twins.get(label);
    const info = twin && this.classes.infoOf(twin);
    const isShared = origin.isCommon(twin) || this.classes.program.names.has(twin);
    const isOwn =
      info &&
      (info.kind === kind || info.kind === kind.plain) &&
      info.Class === Class &&
      Object.isExtensible(twin) &&
      !isShared;
    const { fields } = this.classes.traitsOf(Class, kind);
    const dependent = added.filter((name) => fields.has(name) && !fields.get(name)?.text);
    // Reuse a twin that is a class instance. A built-in object may belong to a process-wide cache, so overwrite it only
    // if a closure has captured it.
    if (!kind.isFinal && isOwn && (!info.isBuiltIn || origin.captured.has(twin))) {
      if (origin.positional.has(twin)) for (const name of dependent) this.unknownFields.push([twin, name]);
      return twin;
    }
    let value = !kind.isFinal && (hasPrivates || added.length > 0) ? this.#construct(Class, hasPrivates) : undefined;
    if (!value) {
      value = kind.make(data, Class, this, twin);
      for (const field of added) this.classes.initialize(value, field);
    }
    for (const name of dependent) this.unknownFields.push([value, name]);
    if (label && value !== twin) {
      origin.labels.delete(twin);
      if (origin.positional.has(twin) && hasIdentity(value)) origin.positional.add(value);
      origin.labels.set(value, label);
    }
    if (extras?.isRecord) origin.records.set(value, origin.records.get(twin) ?? []);
    return value;
  }

  /**
   * Calls a constructor without arguments, to create private fields or initialize new ones. If that is not possible,
   * throws if `isNeeded`, and otherwise returns undefined.
   *
   * @param {any} Class
   * @param {boolean} isNeeded
   */
  #construct(Class, isNeeded) {
    try {
      return Class.length === 0 || isNeeded ? new Class() : undefined;
    } catch (cause) {
      if (isNeeded) throw new Error(`${Class.name} has private fields, and its constructor needs arguments`, { cause });
      return undefined;
    }
  }

  /** @param {any} value @param {Row} row */
  #fill(value, row) {
    const [layout, label, data, extras = {}, ...fields] = row;
    if (extras.lock && Object.isFrozen(value))
      return [...fields, ...(Array.isArray(value) && Array.isArray(data) ? data : [])].forEach((field) =>
        this.get(field),
      );
    const [, names] = this.#graph.layouts[layout];
    const { kind, saved, added } = this.#typeOfRow(row);
    const info = this.classes.infoOf(value);
    if (!this.isSameBuild && saved.minified !== info.saved.minified && extras.hidden)
      throw new Error(
        `a minifier has named the private fields of ${info.Class.name}, whose code has changed. Build the game without minifying names`,
      );
    const twin = this.origin.twins.get(label);
    const isLeftOut = leftOutOf(this.host, value, info);
    const own = (kind.keys ?? Reflect.ownKeys)(value).filter((key) => !isLeftOut(key));
    const news = this.isOtherRelease
      ? this.additions.newFields(info.isBuiltIn ? extras.isRecord && twin : value, names, saved, own)
      : [];
    const firsts = this.before && twin && typeof twin === "object" ? Object.getOwnPropertyDescriptors(twin) : {};
    // The game may have deleted or reordered fields since `onCreate`. Remove them all then, and add them back in the
    // saved order.
    if (own.some((key, at) => key !== names[at] || extras.special))
      for (const key of own) Reflect.deleteProperty(value, key);
    kind.fill?.(value, data, this);
    const special = extras.special ?? [];
    for (let at = 0, next = 0; at <= names.length; at++) {
      for (; special[next]?.[2] === at; next++) {
        const [key, parts] = special[next];
        Object.defineProperty(
          value,
          Array.isArray(key) && key[0] === "program" ? this.require(key[1]) : this.get(key),
          Object.fromEntries(parts.map((/** @type {any[]} */ [part, held]) => [part, this.get(held)])),
        );
      }
      if (at === names.length) break;
      if (isLeftOut(names[at])) {
        this.skippedFields.push({ object: value, name: names[at], reference: fields[at] });
        continue;
      }
      // If this release has turned a function-valued field into a method, skip the saved function, which would shadow
      // it.
      const isMethod =
        this.isOtherRelease && saved.declared.includes(names[at]) && !info.written.has(names[at]) && names[at] in value;
      if (isMethod && this.peek(fields[at])?.kind === FUNCTION) continue;
      const field = this.get(fields[at]);
      this.#set(value, names[at], field, added);
      if (Object.hasOwn(firsts, names[at]))
        this.additions.noteReplaced(value, names[at], firsts[names[at]].value, field);
    }
    for (const [key, field] of news) {
      Object.defineProperty(value, key, field);
      if (field.writable && hasIdentity(field.value))
        this.later(() => Reflect.set(value, key, this.additions.substitute(field.value)));
    }
    for (const [name, field] of extras.hidden ?? [])
      this.classes.setHidden(value, name[0] === "#" ? name : this.require(name), this.get(field));
    if (needsCounters(value)) this.later(() => addCounters(value));
    if (extras.lock) LOCKS[extras.lock](value);
  }

  /**
   * Sets a field without running an inherited setter. Fields in `added` are assigned normally, because one that has
   * become a schema field needs its setter.
   *
   * @param {any} object
   * @param {string} key
   * @param {unknown} value
   * @param {string[]} added
   */
  #set(object, key, value, added) {
    const own = key in object ? Object.getOwnPropertyDescriptor(object, key) : undefined;
    if (!(key in object) || (own?.writable && own.enumerable) || added.includes(key)) object[key] = value;
    else Object.defineProperty(object, key, { value, writable: true, enumerable: true, configurable: true });
  }
}

/** Returns whether a graph was written by a game whose code or constants differ. @param {import("./classes.cjs").Classes} classes @param {import("./writer.cjs").Graph} graph */
const isOtherRelease = ({ program, facts }, { release, code }) =>
  release !== program.digest || (code?.digest ?? facts.digest) !== facts.digest;

exports.Reader = Reader;
exports.isOtherRelease = isOtherRelease;
