// Gives the variables of restored closures their saved values.
// In another release, the closures of `onCreate` are new code. A variable of theirs is a saved one if it has the same name, and
// either a closure has captured it in both releases, or the same function declares it and no other could be meant.
"use strict";

const { listAt } = require("./values.cjs");

/** @typedef {import("./closures.cjs").Cell} Cell */
/** @typedef {import("./closures.cjs").Closure} Closure */
/** @typedef {import("./closures.cjs").Variable} Variable */
/** @typedef {import("./functions.cjs").Saved} Saved */
/** @typedef {[name: string, value: any, number?: number, id?: string]} SavedVariable It has a number if it can change. `Declaration` explains the id. */

/** Returns the same text for the same saved variable. Two constants with the same value can take each other's place. @param {SavedVariable} variable */
const keyOfSaved = ([name, value, number]) =>
  number === undefined ? `${name} ${typeof value} ${String(value)}` : String(number);

class Variables {
  /** The variables of `onCreate` that no saved one belongs to. @type {Variable[]} */
  added = [];
  /** The names that fit several variables. @type {Set<string>} */
  ambiguous = new Set();
  /** The cells of the variables of `onCreate`, by name. @type {Map<string, Cell[]>} */
  cellsByName = new Map();
  /** The saved variables of `onCreate`. @type {Map<string, SavedVariable>} */
  saved = new Map();
  /** Those of them that a closure has got. @type {Set<string>} */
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

  /** Returns the same text for the same variable. Scopes have no identity, so two with the same contents count as one. @param {Variable} variable @param {Closure} closure */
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

  /** Pairs the variables of this release's `onCreate` with the saved ones. @param {Array<{ saved: Saved, own?: Closure }>} born each saved function of `onCreate`, with its twin */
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

  /** Returns the saved variable that a variable of this process is. @param {Variable} variable @param {Closure | undefined} closure that has captured it @param {Saved} [saved] what that closure was */
  savedFor(variable, closure, saved) {
    const old = saved?.variables.find((one) => this.#isNamesake(one, variable));
    return (
      old ??
      (closure && this.#links.size > 0 && variable.scope ? this.#links.get(this.#keyOf(variable, closure)) : undefined)
    );
  }

  /** Returns whether a new constant can keep its value. After a rename, `migrate` must be able to set it. @param {Variable} variable */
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

  /** Returns the names of the saved variables whose data nothing in this release has taken. Throws if names mean nothing. */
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

module.exports = { Variables };
