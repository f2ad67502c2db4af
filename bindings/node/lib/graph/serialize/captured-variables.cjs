// Restores the variables that closures have captured. Each is stored in a cell, which recreated closures can share.
//
// Between releases of the game, the closures of `onCreate` may have changed, so their variables must be matched to
// saved ones. Two variables match if they have the same name, and either corresponding closures capture them, or the
// same function declares them and there is no other candidate.
"use strict";

const { listAt } = require("../reflect/values.cjs");

/** @typedef {import("../analyze/closures.cjs").Cell} Cell */
/** @typedef {import("../analyze/closures.cjs").Closure} Closure */
/** @typedef {import("../analyze/closures.cjs").Variable} Variable */
/** @typedef {import("./functions.cjs").Saved} Saved */
/**
 * A saved captured variable. `number` identifies a mutable one across closures. `Declaration` in `closure-site.cjs` explains
 * `id`.
 *
 * @typedef {[name: string, value: any, number?: number, id?: string]} SavedVariable
 */

/**
 * Returns a map key for a saved variable. Constants with the same name and value are interchangeable, and share a key.
 *
 * @param {SavedVariable} variable
 */
const keyOfSaved = ([name, value, number]) =>
  number === undefined ? `${name} ${typeof value} ${String(value)}` : String(number);

class Variables {
  /**
   * The variables of this release's `onCreate` that match no saved variable.
   *
   * @type {Variable[]}
   */
  added = [];
  /** The names of the variables that could not be matched one to one with saved variables. @type {Set<string>} */
  ambiguous = new Set();
  /** The cells of the variables of `onCreate`, by name. @type {Map<string, Cell[]>} */
  cellsByName = new Map();
  /** The saved variables of `onCreate`. @type {Map<string, SavedVariable>} */
  saved = new Map();
  /**
   * The keys in `saved` that have been matched to a variable in this process.
   *
   * @type {Set<string>}
   */
  #taken = new Set();
  /** @type {Map<string, SavedVariable>} */
  #links = new Map();
  /** @type {Map<string, Cell>} */
  #cells = new Map();
  /** @type {Map<unknown, number>} */
  #numbers = new Map();

  /** @param {import("./reader.cjs").Reader} reader */
  constructor(reader) {
    this.reader = reader;
  }

  /**
   * Returns a map key for a variable in this process. The inspector returns only copies of scopes, so two scopes with
   * equal contents are assumed to be the same.
   *
   * @param {Variable} variable
   * @param {Closure} closure
   */
  #keyOf({ name, position, scope }, { home }) {
    const parts = [home, name, position, scope?.description, ...Object.entries(scope?.object ?? {}).flat()];
    for (const part of parts) if (!this.#numbers.has(part)) this.#numbers.set(part, this.#numbers.size);
    return `own ${parts.map((part) => this.#numbers.get(part))}`;
  }

  /** @param {SavedVariable} saved @param {Variable} variable */
  #isNamesake([name, , , id = ""], variable) {
    return !this.reader.isSameBuild && (id[0] === "~" || variable.id[0] === "~")
      ? id === variable.id
      : name === variable.name;
  }

  /**
   * Pairs the variables of this release's `onCreate` with the saved ones.
   *
   * @param {Array<{ saved: Saved, own?: Closure }>} born each saved function of `onCreate`, with the matching closure
   *   in this process
   */
  link(born) {
    const { origin, classes } = this.reader;
    for (const { saved } of born)
      for (const variable of saved.variables) this.saved.set(keyOfSaved(variable), variable);
    /** The variable of this release that each saved one has become. @type {Map<string, string>} */
    const owners = new Map();
    const pair = (/** @type {string} */ key, /** @type {SavedVariable} */ old) => {
      const isMerged = keyOfSaved(this.#links.get(key) ?? old) !== keyOfSaved(old);
      const isSplit = (owners.get(keyOfSaved(old)) ?? key) !== key;
      if (old[2] !== undefined && (isMerged || isSplit)) this.ambiguous.add(old[0]);
      this.#links.set(key, old);
      owners.set(keyOfSaved(old), key);
    };
    for (const { saved, own } of born) {
      for (const variable of own?.variables ?? []) {
        const old = saved.variables.find((one) => this.#isNamesake(one, variable));
        if (old && own && !own.home?.library) pair(this.#keyOf(variable, own), old);
      }
    }
    const closures = [...origin.twins.values()]
      .filter((value) => typeof value === "function")
      .map((one) => classes.closures.describe(one));
    const all = closures.flatMap((closure) =>
      closure.home?.library
        ? []
        : closure.variables.map((variable) => ({ variable, key: this.#keyOf(variable, closure) })),
    );
    const open = new Map(all.filter(({ key }) => !this.#links.has(key)).map(({ key, variable }) => [key, variable]));
    const free = [...this.saved.values()].filter((old) => !owners.has(keyOfSaved(old)));
    for (const [key, variable] of open) {
      const fitting = free.filter((old) => this.#isNamesake(old, variable) && old[3] === variable.id);
      if (fitting.length === 0) this.added.push(variable);
      for (const old of fitting) pair(key, old);
      if (fitting.length > 1) this.ambiguous.add(variable.name);
    }
    for (const { saved, own } of born)
      if (own?.home?.library) for (const old of saved.variables) owners.set(keyOfSaved(old), "");
    this.#taken = new Set(owners.keys());
  }

  /**
   * Returns the saved variable that matches a variable in this process, if any.
   *
   * @param {Variable} variable
   * @param {Closure | undefined} closure the closure that captures the variable
   * @param {Saved} [saved] the saved version of that closure
   */
  savedFor(variable, closure, saved) {
    const old = saved?.variables.find((one) => this.#isNamesake(one, variable));
    return (
      old ??
      (closure && this.#links.size > 0 && variable.scope ? this.#links.get(this.#keyOf(variable, closure)) : undefined)
    );
  }

  /**
   * Returns whether a captured constant without a saved value can stay as it is. It cannot if it refers to a replaced
   * object, or if it may be a renamed variable that `migrate` must be able to set.
   *
   * @param {Variable} variable
   */
  isUntouched({ value }) {
    const mayBeRenamed =
      typeof value !== "function" && this.#taken.size < this.saved.size && this.reader.host.hasMigrate;
    return !mayBeRenamed && Object.is(this.reader.additions.substitute(value), value);
  }

  /** Returns the cell that all closures share for a variable, and a function that returns its value. @param {Variable} variable @param {Closure} closure @param {Saved} [saved] @returns {[Cell, () => unknown]} */
  cellFor(variable, closure, saved) {
    const old = this.savedFor(variable, closure, saved);
    const isShared = old?.[2] !== undefined || (variable.scope && (variable.isMutable || !old));
    const key = old?.[2] !== undefined ? keyOfSaved(old) : this.#keyOf(variable, closure);
    const cell = (isShared && this.#cells.get(key)) || { value: variable.value };
    if (isShared) this.#cells.set(key, cell);
    if (old) this.#taken.add(keyOfSaved(old));
    if (variable.scope) listAt(this.cellsByName, variable.name).push(cell);
    return [cell, () => (old ? this.reader.get(old[1]) : this.reader.additions.substitute(variable.value))];
  }

  /**
   * Returns the names of the saved variables whose data this release would lose. Throws if one has a minified name, by
   * which `migrate` could not identify it.
   */
  dropped() {
    const { reader } = this;
    const isLost = (/** @type {SavedVariable} */ [, value, number]) => {
      if (Array.isArray(value) && typeof value[0] === "number")
        return reader.peek(value)?.kind?.name !== "function" && (number !== undefined || !reader.madeFor(value[0]));
      // A constant that was only renamed has the same value here.
      return number !== undefined || (!Array.isArray(value) && !this.added.some((one) => Object.is(one.value, value)));
    };
    const lost = [...this.saved].filter(([key, old]) => !this.#taken.has(key) && isLost(old)).map(([, old]) => old);
    if (lost.some(([, , , id]) => id?.[0] === "~"))
      throw new Error(
        "this release has changed a function whose variables the room holds, and a minifier has named them. Build the game without minifying names",
      );
    return lost.map(([name]) => name);
  }
}

exports.Variables = Variables;
