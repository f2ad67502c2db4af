// Checks whether a room saved by another release of the game is compatible with this release's code.
//
// It compares the static analyses of both releases (`facts.cjs`) against the room's actual data, so edits that affect
// none of that data pass. It cannot detect a change of meaning alone, such as from seconds to milliseconds. The
// `version` option covers that.
//
// Data is identified by the names of its fields, because JavaScript has no types to compare. Where a name is unclear,
// the room stays where it is. So some harmless edits need `migrate`.
"use strict";

const { checkJoins, checkNewFields, checkRecords, checkRenames } = require("./fit-fields.cjs");
const { checkCodes, checkFirstValues, checkKinds, checkLibraries } = require("./fit-values.cjs");
const { Holdings } = require("./value-index.cjs");
const { listAt } = require("../reflect/values.cjs");

/** @typedef {import("../../../colyseus.js").Difference} Difference */

/** The shared context of the checks: the analyses of both releases, the restored data, and the differences found. */
class Fit {
  /** @type {Map<string, Difference>} */
  #found = new Map();

  /** @param {import("../serialize/reader.cjs").Reader} reader one that has restored a save of another release @param {Map<string, unknown>} roots */
  constructor(reader, roots) {
    this.reader = reader;
    this.before = /** @type {import("../analyze/facts.cjs").SavedFacts} */ (reader.before);
    this.facts = reader.classes.facts;
    this.oldNames = new Set(this.before.names);
    this.oldWritten = new Set(this.before.written.map((name) => name.replace(/^this\./, "")));
    this.restored = reader.restored().filter(({ type }) => !reader.losses.has(type.Class));
    this.holdings = new Holdings(reader, roots, this.oldNames);
    /** The restored objects by their saved class. @type {Map<ReturnType<import("../serialize/reader.cjs").Reader["typeOf"]>, any[]>} */
    this.instances = new Map();
    for (const { type, value } of this.restored) listAt(this.instances, type).push(value);
    /**
     * The functions reachable from those that the old release also had. Their work may already have happened before the
     * move, unlike that of a new handler.
     */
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
 * Returns the incompatibilities between a restored room and this release. Only losses can occur if the same build wrote
 * the save.
 *
 * @param {import("../serialize/reader.cjs").Reader} reader one that has restored the room
 * @param {Map<string, unknown>} roots the result of `reader.read()`
 * @param {boolean} hasPlayers
 */
const misfits = (reader, roots, hasPlayers) => [
  ...(reader.losses.all.length > 0 ? reader.losses.heldIn(new Holdings(reader, roots)) : []),
  ...(reader.before ? new Fit(reader, roots).check(hasPlayers) : []),
];

exports.Fit = Fit;
exports.misfits = misfits;
