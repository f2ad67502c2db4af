// Checks whether the data of a room that another release has saved still fits the code of this one.
// It compares the facts of both releases with what the room really holds, so an edit that touches none of its data is no obstacle.
// It cannot see a change of meaning alone, such as from seconds to milliseconds. The option `version` is for that.
"use strict";

const { checkJoins, checkNewFields, checkRecords, checkRenames } = require("./fit-fields.cjs");
const { checkCodes, checkFirstValues, checkKinds, checkLibraries } = require("./fit-values.cjs");
const { Holdings } = require("./holdings.cjs");
const { listAt } = require("./values.cjs");

/** @typedef {import("../../../colyseus.js").Difference} Difference */

/** What the checks compare, and what they have found. */
class Fit {
  /** @type {Map<string, Difference>} */
  #found = new Map();

  /** @param {import("./reader.cjs").Reader} reader one that has restored a save of another release @param {Map<string, unknown>} roots */
  constructor(reader, roots) {
    this.reader = reader;
    this.before = /** @type {import("./facts.cjs").SavedFacts} */ (reader.before);
    this.facts = reader.classes.facts;
    this.oldNames = new Set(this.before.names);
    this.oldWritten = new Set(this.before.written.map((name) => name.replace(/^this\./, "")));
    this.restored = reader.restored();
    this.holdings = new Holdings(reader, roots, this.oldNames);
    /** The restored objects by their saved class. @type {Map<ReturnType<import("./reader.cjs").Reader["typeOf"]>, any[]>} */
    this.instances = new Map();
    for (const { type, value } of this.restored) listAt(this.instances, type).push(value);
    /** The functions that may have run in the old release, in their old form. A new handler has not. */
    this.mayHaveRun = this.facts.reachedFrom(this.before.places);
  }

  /** @param {boolean} hasPlayers */
  check(hasPlayers) {
    const ofFields = [checkRenames, checkRecords, checkNewFields, ...(hasPlayers ? [checkJoins] : [])];
    for (const check of [...ofFields, checkKinds, checkFirstValues, checkCodes, checkLibraries]) check(this);
    return [...this.#found.values()];
  }

  /** @param {Difference["kind"]} kind @param {string} name @param {any[]} objects @param {(path: string) => string} describe */
  report(kind, name, objects, describe) {
    const key = `${kind} ${name}`;
    const other = this.#found.get(key);
    if (other) other.objects = [...new Set([...other.objects, ...objects])];
    else this.#found.set(key, { kind, name, objects, message: describe(this.holdings.pathOf(objects[0])) });
  }
}

/**
 * Returns all that keeps a restored room from fitting this release.
 *
 * @param {import("./reader.cjs").Reader} reader one that has restored the room
 * @param {Map<string, unknown>} roots what it has returned
 * @param {boolean} hasPlayers
 */
const misfits = (reader, roots, hasPlayers) => (reader.before ? new Fit(reader, roots).check(hasPlayers) : []);

module.exports = { Fit, misfits };
