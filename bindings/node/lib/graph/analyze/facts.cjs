// Static analysis of how the game's code uses its data. The results are called facts. Each save includes the facts of
// the game release that wrote it, and `fit.cjs` compares them with the facts of the restoring release to detect
// incompatible changes.
//
// The facts are the names, kinds and codes that the game uses. They travel in the save so that the next release can
// also check it after a crash, when no old process is left to ask. The price is some kilobytes in a room's first save.
// Later saves replicate only their differences.
//
// Invariant: saved facts contain names and digests, but no source text.
"use strict";

const { deflateRawSync, inflateRawSync } = require("node:zlib");
const { codesOf } = require("./enum-codes.cjs");
const { storeOf } = require("../reflect/expressions.cjs");
const { packedFactsOf, tagIn, tagOf } = require("./function-facts.cjs");
const { GameCode } = require("./game-code.cjs");
const { digestOf } = require("../reflect/source.cjs");
const { isRecord, kindOf, listAt } = require("../reflect/values.cjs");

const TAGS_MAX = 5_000;
const CONSTANT_RECORDS_MAX = 200;
const FACTS_BYTES_MAX = 64 * 1024 * 1024;

/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("./function-facts.cjs").FunctionFacts} FunctionFacts */
/**
 * @typedef {object} SavedFacts
 * @property {string[]} names the names of all fields that the code mentions
 * @property {string[]} written the fields that it sets, as `this.name` or `name`, and the containers that it fills,
 *   as `name[]`
 * @property {string[]} joined the fields and containers that are set when a player joins
 * @property {string[]} members the property reads on named fields and variables, as `object.field`
 * @property {string[]} kinds the kinds of value that it gives to each name, as `name:kind`. `Inference.sourcesOf` has
 *   the forms.
 * @property {Array<[target: string, keys: string[]]>} records the keys of each object literal and constant
 * @property {string[]} tags the hashes of its strings that are single words, such as the names of phases and the ids
 *   of items
 * @property {Array<[use: string, tags: string[]]>} [tagsByUse] those tags by the hash of the field or constant that
 *   they are used with; missing in saves up to quorate 0.5
 * @property {string[]} places the names of its functions and message handlers, as `placeOf` returns them
 * @property {string[]} forms the digests of its classes, functions and closures
 * @property {string[]} callbacks the digests or names of the callbacks that it passes to timers and listeners
 * @property {import("./enum-codes.cjs").Codes} codes
 * @property {Array<[name: string, version: string]>} libraries the installed packages that it uses
 */
/** @typedef {{ place: string, isChecked: boolean, fallback?: string }} Read `fallback` is the text of the default that follows it. */

/** A `Store` of `expressions.cjs` in a function of the game. Its nodes need the syntax tree, so read them last. */
class Write {
  #index;

  /** @param {Home} home @param {import("./function-facts.cjs").FunctionFacts["writes"][number]} write */
  constructor(home, [index, name, place, isOwn, isUpdate]) {
    this.#index = index;
    this.home = home;
    this.name = name;
    this.place = place;
    this.isOwn = isOwn;
    this.isUpdate = isUpdate;
  }

  get node() {
    return this.home.syntax.nodes[this.#index];
  }

  get value() {
    return storeOf(this.home.syntax, this.node)?.value;
  }

  get object() {
    return storeOf(this.home.syntax, this.node)?.object;
  }
}

/**
 * Returns the reads of each field, and the lookups in each container.
 *
 * @param {import("./function-facts.cjs").FunctionFacts[]} functions
 */
function readsIn(functions) {
  /** @type {Map<string, Read[]>} */
  const reads = new Map();
  /** The entries of `reads` that are not known to be checked, by `place field`. @type {Map<string, Read[]>} */
  const unchecked = new Map();
  for (const facts of functions) {
    for (const [place, , field, isChecked, , fallback] of facts.reads) {
      const read = { place, isChecked, fallback };
      listAt(reads, field).push(read);
      if (!isChecked) listAt(unchecked, `${place} ${field}`).push(read);
    }
    for (const [place, , field, , isProvided] of facts.reads)
      for (const read of (isProvided && unchecked.get(`${place} ${field}`)?.splice(0)) || []) read.isChecked = true;
  }
  return reads;
}

/** @param {Array<[Home, Pick<FunctionFacts, "writes">]>} functions @param {(place: string) => boolean} isWanted */
const writesIn = (functions, isWanted) =>
  functions.flatMap(([home, { writes }]) =>
    writes.filter(([, , place]) => isWanted(place)).map((write) => new Write(home, write)),
  );

class Facts {
  /**
   * The identifiers and fields that each function mentions. This serves as an approximate call graph.
   *
   * @type {Map<string, string[]>}
   */
  #mentions = new Map();
  /** @type {Map<string, string[]>} */
  #tagsByUse = new Map();
  /** Each function's facts, as JSON. @type {Array<[Home, string]>} */
  #packed;
  // Only the comparison with another release needs these.
  /** @type {Write[] | undefined} */
  #writes;
  /** @type {Map<string, Read[]> | undefined} */
  #reads;
  /** @type {Map<string, string[]> | undefined} */
  #firstValues;
  /** @type {Set<string> | undefined} */
  #variables;
  /** @type {string[][] | undefined} */
  #needs;

  /** @param {import("./program.cjs").Program} program @param {import("./identity.cjs").Identities} identities */
  constructor(program, identities) {
    const game = GameCode.of(program);
    this.#packed = game.homes.map((home) => [home, packedFactsOf(home, game).json]);
    /** @type {SavedFacts} */
    const saved = {
      names: [],
      written: [],
      joined: [],
      members: [],
      kinds: [],
      records: [],
      tags: [],
      places: [],
      forms: [],
      callbacks: [],
      codes: /** @type {any} */ (undefined),
      libraries: [],
    };
    this.saved = saved;
    const keys = /** @type {const} */ (["names", "written", "members", "kinds", "forms", "callbacks"]);
    const found = keys.map(() => new Set());
    /** @type {Array<[Home, Pick<FunctionFacts, "codes" | "writes">]>} */
    const parts = [];
    for (const [home, facts] of this.#functions()) {
      parts.push([home, { codes: facts.codes, writes: facts.writes }]);
      for (const [at, key] of keys.entries()) for (const one of facts[key]) found[at].add(one);
      for (const record of facts.records) saved.records.push(record);
      for (const [tag, use] of facts.tags) this.#noteTag(tag, use);
      for (const [place, words] of facts.mentions) listAt(this.#mentions, place).push(...words);
    }
    saved.codes = codesOf(program, identities, parts);
    this.#readConstants(program);
    const joining = this.reachedFrom(["onJoin", "onAuth"]);
    /** The writes that may run when a player joins, other than by constructors. */
    this.joinWrites = writesIn(parts, (place) => place !== "constructor" && joining.has(place));
    saved.joined = this.joinWrites.map(({ name }) => name);
    saved.places = [...this.#mentions.keys()];
    const libraries = [...program.homes.values()].flatMap(({ library }) => library ?? []);
    saved.libraries = [
      ...new Map(libraries.filter(({ version }) => /^\d/.test(version)).map(({ name, version }) => [name, version])),
    ];
    for (const [at, key] of keys.entries()) saved[key] = [...new Set([...saved[key], ...found[at]])].sort();
    for (const key of /** @type {const} */ (["joined", "tags"])) saved[key] = [...new Set(saved[key])].sort();
    this.written = new Set(saved.written);
    // Stored saves have this digest. If it covered more, an upgrade of quorate would look like a new release of the game.
    this.digest = digestOf(JSON.stringify(saved));
    saved.tagsByUse = Array.from(this.#tagsByUse, ([use, tags]) => [tagOf(use), [...new Set(tags)]]);
    this.bytes = deflateRawSync(JSON.stringify(saved));
  }

  /** @param {Uint8Array} bytes @returns {SavedFacts} */
  static unpack(bytes) {
    return JSON.parse(inflateRawSync(bytes, { maxOutputLength: FACTS_BYTES_MAX }).toString());
  }

  /** Unpacks one function's facts at a time. @returns {Generator<[Home, FunctionFacts]>} */
  *#functions() {
    for (const [home, json] of this.#packed) yield [home, JSON.parse(json)];
  }

  /** @template T @param {(entry: [Home, FunctionFacts]) => T[]} pick */
  #collect(pick) {
    return Array.from(this.#functions(), pick).flat();
  }

  get writes() {
    return (this.#writes ??= writesIn([...this.#functions()], () => true));
  }

  /** The reads of each field, and the lookups in each container. */
  get reads() {
    return (this.#reads ??= readsIn(Array.from(this.#functions(), ([, facts]) => facts)));
  }

  /**
   * The properties that the code assumes to exist: a function reads them without checking or setting them. Each entry
   * has the object's name and the property's.
   */
  get needs() {
    return (this.#needs ??= this.#collect(([, { reads }]) =>
      reads.filter(([, holder, , , isProvided]) => holder && !isProvided).map(([, holder, field]) => [holder, field]),
    ));
  }

  /** For each key, the source text of the values that it has in object literals. */
  get firstValues() {
    if (this.#firstValues) return this.#firstValues;
    this.#firstValues = new Map();
    for (const [, facts] of this.#functions())
      for (const [key, text] of facts.firstValues) listAt(this.#firstValues, key).push(text);
    return this.#firstValues;
  }

  /** The variables of modules that the code names. */
  get variables() {
    return (this.#variables ??= new Set(this.#packed.flatMap(([{ source }]) => source.outline.variables)));
  }

  /**
   * Returns the names of all functions reachable from `places`. Mentioning a name counts as calling every function with
   * that name.
   *
   * @param {string[]} places
   */
  reachedFrom(places) {
    const reached = new Set(places);
    for (const place of reached)
      for (const name of [`${place}>`, ...(this.#mentions.get(place) ?? [])])
        if (this.#mentions.has(name)) reached.add(name);
    return reached;
  }

  /** Returns the fields and variables that the functions with these names mention. @param {Iterable<string>} places */
  mentionedIn(places) {
    return new Set([...places].flatMap((place) => this.#mentions.get(place) ?? []));
  }

  /** @param {string | undefined} tag @param {string} use the name of the field or constant that it belongs to, or "" */
  #noteTag(tag, use) {
    if (!tag || this.saved.tags.length >= TAGS_MAX) return;
    this.saved.tags.push(tag);
    if (use) listAt(this.#tagsByUse, use).push(tag);
  }

  /**
   * Records the keys and strings of the game's constant objects, because rooms copy them, as in `{ ...DEFAULTS }`.
   *
   * @param {import("./program.cjs").Program} program
   */
  #readConstants({ routes, firstEntries, names }) {
    const owned = new Set();
    const seen = new Set();
    for (const [value, all] of routes) {
      if (!all.some(({ user, parent }) => (user && !user.library) || owned.has(parent))) continue;
      const entries = firstEntries.get(value) ?? [];
      const isData = entries.every(([, field]) => typeof field !== "function") && kindOf(value) !== "class instance";
      if (isData) owned.add(value);
      if (isData) for (const part of entries.flat()) this.#noteTag(tagIn(part), String(names.get(value)));
      // A list of strings may supply the keys of a plain object, as in `Object.fromEntries(RESOURCES.map(…))`.
      const isWords =
        Array.isArray(value) && entries.length > 1 && entries.every(([, word]) => typeof word === "string");
      const keys = entries.map(([key, word]) => (isWords ? word : key));
      if (
        !isData ||
        !(isRecord(value) || isWords) ||
        seen.size >= CONSTANT_RECORDS_MAX ||
        keys.some((key) => /^\d/.test(key))
      )
        continue;
      if (keys.length === 0 || keys.length > CONSTANT_RECORDS_MAX || seen.has(keys.join())) continue;
      seen.add(keys.join());
      this.saved.records.push(["", keys.sort()]);
      if (isWords) continue;
      this.saved.names.push(...keys);
      this.saved.written.push(...keys);
      for (const [key, field] of entries) if (kindOf(field)) this.saved.kinds.push(`${key}:${kindOf(field)}`);
    }
  }
}

exports.Facts = Facts;
exports.Write = Write;
