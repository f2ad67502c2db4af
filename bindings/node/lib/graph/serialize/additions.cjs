// Preserves what a new release of the game has added to `onCreate` when an older save is restored over it: new fields,
// listeners, and entries in lists of callbacks.
//
// A row is one saved object. Its twin is the object that `onCreate` created at the same path in this process (see
// `origin.cjs`).
//
// Invariant: nothing that is preserved still refers to an object that the save has replaced.
"use strict";

const { EventEmitter } = require("node:events");
const { types } = require("node:util");
const { boundOf, rebind } = require("./functions.cjs");
const { entriesOf, hasIdentity, isRecord, kindOf } = require("../reflect/values.cjs");

const ENTRY_DEPTH = 2;

/** Returns the listeners of an emitter as lists by event. @param {EventEmitter} emitter @returns {Array<[string | symbol, any[]]>} */
const listenersOf = (emitter) => emitter.eventNames().map((event) => [event, emitter.rawListeners(event)]);

class Additions {
  /**
   * The fields that the restore has overwritten. `first` is the value from `onCreate`, and `value` the restored one.
   *
   * @type {Array<{ holder: object, key: string, first: unknown, value: unknown }>}
   */
  replaced = [];
  /**
   * Maps each object from `onCreate` to the index of the saved row that corresponds to it.
   *
   * @type {Map<unknown, number>}
   */
  rowOfTwin = new Map();
  /** @type {Map<unknown, unknown>} */
  #substitutes = new Map();
  /**
   * The deferred steps of `insertEntries`, one for each container or event with new entries.
   *
   * @type {Array<() => void>}
   */
  #insertions = [];

  /** @param {import("./reader.cjs").Reader} reader */
  constructor(reader) {
    this.reader = reader;
  }

  /**
   * Returns whether a function or class is new: the release of the game that wrote the save did not have it.
   *
   * @param {any} code
   * @returns {boolean}
   */
  isNewCode(code) {
    const { before, classes } = this.reader;
    const [target = code] = boundOf(code) ?? [];
    if (!before || this.rowOfTwin.has(target)) return false;
    if (classes.program.names.has(target)) {
      const home = classes.program.homes.get(target);
      if (target !== code) return !before.callbacks.includes(target.name) && !before.places.includes(target.name);
      return (
        home !== undefined &&
        !home.library &&
        !before.places.includes(target.name) &&
        !before.forms.includes(home.formOf())
      );
    }
    const { home, site } = classes.closures.describe(target);
    return home !== undefined && !home.library && !before.forms.includes(String(site.placeIn(home)?.form));
  }

  /**
   * Returns whether a container entry is a new function, an instance of a new class, or an object whose functions are
   * all new.
   *
   * @param {any} entry
   * @returns {boolean}
   */
  #isNewEntry(entry, depth = 0) {
    if (typeof entry === "function") return this.isNewCode(entry);
    if (typeof entry !== "object" || !entry || !this.reader.origin.labels.has(entry)) return false;
    if (kindOf(entry) === "class instance") return this.isNewCode(entry.constructor);
    const isCode = (/** @type {unknown} */ part) => typeof part === "function" || this.#isNewEntry(part, depth + 1);
    const code =
      depth < ENTRY_DEPTH
        ? entriesOf(entry)
            .map(([, part]) => part)
            .filter(isCode)
        : [];
    return code.length > 0 && code.every((part) => this.#isNewEntry(part, depth + 1));
  }

  /**
   * Finds the entries that this release has added to the collections and emitters that `onCreate` creates. It must run
   * before the restore overwrites them.
   */
  findEntries() {
    const { reader } = this;
    const { origin, classes, before } = reader;
    const emitters = [...this.rowOfTwin.keys()].filter((twin) => twin instanceof EventEmitter);
    const internals = new Set(
      emitters
        .flatMap((one) => Object.values(one).filter(isRecord))
        .flatMap((events) => [events, ...Object.values(events)]),
    );
    for (const emitter of emitters)
      for (const [event, listeners] of listenersOf(emitter)) this.#noteListeners(emitter, event, listeners);
    for (const twin of [...this.rowOfTwin.keys()].filter((one) => !internals.has(one))) {
      const kind = kindOf(twin);
      if (!["array", "Set", "Map", "record"].includes(kind) || !this.rowOfTwin.has(twin)) continue;
      const entries = entriesOf(twin);
      const isNewKey = (/** @type {any} */ key) =>
        kind === "Map" && classes.facts.written.has(key) && !before?.names.includes(key);
      const added = entries.filter(([key, entry]) => isNewKey(key) || this.#isNewEntry(entry));
      // A new entry may have been matched to a saved one only because it has the same index. Undo that match.
      for (const [, entry] of kind === "record" ? [] : added) {
        if (this.rowOfTwin.delete(entry)) origin.twins.delete(Number(origin.labels.get(entry)));
        if (hasIdentity(entry))
          for (const [, part] of entriesOf(entry)) if (origin.positional.has(part)) this.rowOfTwin.delete(part);
      }
      if (added.length > 0)
        this.#insertions.push(() => this.#insert(reader.madeFor(this.rowOfTwin.get(twin)), entries, added));
    }
  }

  /** @param {EventEmitter} emitter @param {string | symbol} event @param {any[]} listeners those that `onCreate` has added */
  #noteListeners(emitter, event, listeners) {
    // `once` adds a wrapper, which has the game's function as its `listener`.
    /** @type {Array<[number, any]>} */
    const entries = listeners.map((one, at) => [at, one.listener ?? one]);
    const added = entries.filter(([, one]) => this.isNewCode(one));
    if (added.length === 0) return;
    this.#insertions.push(() => {
      const all = emitter.rawListeners(event);
      this.#insert(all, entries, added);
      const once = new Set(added.filter(([at]) => listeners[at].listener).map(([, one]) => this.substitute(one)));
      emitter.removeAllListeners(event);
      for (const one of all) emitter[once.has(one) ? "once" : "on"](event, /** @type {any} */ (one));
    });
  }

  /** @param {any} container as restored @param {Array<[any, any]>} entries all that it had after `onCreate` @param {Array<[any, any]>} added */
  #insert(container, entries, added) {
    if (!container || !Object.isExtensible(container)) return;
    for (const [key, entry] of added) {
      const value = this.substitute(entry);
      if (Array.isArray(container)) {
        // Preserve the order from `onCreate`: insert before the first of the later entries that the list still has,
        // compared by source text.
        const textOf = (/** @type {any} */ one) =>
          String(typeof one === "function" ? (one.listener ?? one) : one?.constructor);
        const later = entries.slice(key + 1).map(([, one]) => textOf(one));
        const at = container.findIndex((one) => later.includes(textOf(one)));
        if (!container.includes(value)) container.splice(at < 0 ? container.length : at, 0, value);
      } else if (types.isSet(container)) container.add(value);
      else if (types.isMap(container)) container.set(key, container.has(key) ? container.get(key) : value);
      else if (!Object.hasOwn(container, key)) container[key] = value;
    }
  }

  /** Adds the new entries to the restored containers. */
  insertEntries() {
    for (const insert of this.#insertions) insert();
  }

  /**
   * Returns a value from this release's `onCreate` with its references redirected to the restored objects. For example,
   * a new `this.board = new Scoreboard(this.players)` holds the initial map of players, which the restore replaces.
   * Without this, the scoreboard would use the empty map forever.
   *
   * @param {any} value
   * @returns {any}
   */
  substitute(value) {
    const { reader } = this;
    const { origin, classes } = reader;
    if (!reader.before || !hasIdentity(value)) return value;
    if (this.rowOfTwin.has(value)) return reader.get([this.rowOfTwin.get(value)]);
    if (this.#substitutes.has(value)) return this.#substitutes.get(value);
    const isOfProcess = origin.services.has(value) || origin.isCommon(value) || classes.program.names.has(value);
    if (isOfProcess || !origin.labels.has(value)) return value;
    this.#substitutes.set(value, value);
    const { kind } = classes.infoOf(value);
    if (typeof value === "function") this.#substitutes.set(value, rebind(value, reader));
    else if (!kind.isFinal && !kind.Base) reader.later(() => this.#substituteIn(value));
    return this.#substitutes.get(value);
  }

  /** @param {any} object */
  #substituteIn(object) {
    for (const [key, part] of entriesOf(object)) {
      const other = this.substitute(part);
      if (Object.is(other, part)) continue;
      if (types.isMap(object)) object.set(key, other);
      else if (types.isSet(object)) object.add(other).delete(part);
      else object[key] = other;
    }
  }

  /**
   * Records that the restore has replaced `first`, a field's value from `onCreate`, with the saved `value`.
   *
   * @param {object} holder
   * @param {string} key
   * @param {any} first
   * @param {unknown} value
   */
  noteReplaced(holder, key, first, value) {
    this.replaced.push({ holder, key, first, value });
    // Record the replacement here too. If the release adds a shorter path to an object, its path hash changes, and
    // `rowOfTwin` misses it.
    if (typeof first === "object" && this.reader.origin.labels.has(first) && typeof value === "object" && value)
      this.#substitutes.set(first, value);
  }

  /**
   * Returns the fields that this release has added to an object, which the restore must keep. Other fields that the
   * save lacks were deleted by the game, and must stay deleted.
   *
   * @param {any} object as this release has made it
   * @param {string[]} names its saved fields
   * @param {import("./writer.cjs").SavedClass} saved
   * @param {Array<string | symbol>} own
   * @returns {Array<[string | symbol, PropertyDescriptor]>}
   */
  newFields(object, names, saved, own) {
    const { before, classes, origin } = this.reader;
    if (!object || !before) return [];
    const wasInLiteral = (/** @type {string} */ key) =>
      before.records.some(([, keys]) => keys.includes(key) && keys.every((one) => Object.hasOwn(object, one)));
    const isAddedKey = (/** @type {string} */ key) => classes.facts.written.has(key) && !wasInLiteral(key);
    const isAddedField = (/** @type {any} */ key) => !saved.declared.slice(0, saved.fieldCount).includes(key);
    const keys = isRecord(object) ? (origin.records.get(object) ?? []).filter(isAddedKey) : own.filter(isAddedField);
    return keys
      .filter((key) => !names.includes(/** @type {string} */ (key)) && Object.hasOwn(object, key))
      .map((key) => [key, /** @type {PropertyDescriptor} */ (Object.getOwnPropertyDescriptor(object, key))]);
  }
}

exports.Additions = Additions;
