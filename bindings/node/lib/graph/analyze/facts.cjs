// Static analysis of how the game's code uses its data. The results are called facts. Each save includes the facts of
// the game release that wrote it, and `fit.cjs` compares them with the facts of the restoring release to detect
// incompatible changes.
//
// Invariant: saved facts contain names and digests, but no source text.
"use strict";

const { deflateRawSync, inflateRawSync } = require("node:zlib");
const { codesOf, partnerOf } = require("./enum-codes.cjs");
const {
  calleeOf,
  inner,
  isChecked,
  isDiscarded,
  hasDefault,
  keyOf,
  nameOf,
  outer,
  storeOf,
  targetOf,
  valueOf,
} = require("../reflect/expressions.cjs");
const { hash } = require("./identity.cjs");
const { Inference } = require("./inference.cjs");
const { digestOf } = require("../reflect/source.cjs");
const { enclosing, isFunction } = require("../reflect/syntax.cjs");
const { isRecord, kindOf, listAt } = require("../reflect/values.cjs");

/** Matches the functions that send or log their arguments. Literals passed to them are not counted as room data. */
const SINKS =
  /^(send|sendBytes|broadcast|publish|stringify|json|log|debug|info|warn|error|setMetadata|setMatchmaking)$/;
const STARTS_TASK =
  /^(set(Timeout|Interval|SimulationInterval|(Fixed)?Timestep)|after|every|onMessage(Bytes)?|subscribe|on|once|addListener)$/;
/** These accept a missing timer. */
const CLEARS_TIMER = /^clear(Timeout|Interval|Immediate)$/;
const TAG = /^[\w.:-]{1,40}$/;
const TAGS_MAX = 5_000;
const CONSTANT_RECORDS_MAX = 200;
const FACTS_BYTES_MAX = 64 * 1024 * 1024;

/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../reflect/syntax.cjs").Node} Node */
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
 *   they are used with; missing up to quorate 0.5
 * @property {string[]} places the names of its functions and message handlers, as `placeOf` returns them
 * @property {string[]} forms the digests of its classes, functions and closures
 * @property {string[]} callbacks the digests or names of the callbacks that it passes to timers and listeners
 * @property {import("./enum-codes.cjs").Codes} codes
 * @property {Array<[name: string, version: string]>} libraries the installed packages that it uses
 */
/** @typedef {import("../reflect/expressions.cjs").Store & { home: Home, place: string }} Write */
/** @typedef {{ place: string, isChecked: boolean, fallback?: string }} Read `fallback` is the text of the default that follows it. */

/** Caches the place of each function's node. @type {WeakMap<Node, string>} */
const knownPlaces = new WeakMap();

/**
 * Returns the name of the function that contains a node, which this analysis calls its place. A message handler is
 * named `on TYPE`. An anonymous closure gets the enclosing function's name followed by `>`.
 *
 * @param {Home} home
 * @param {Node} node
 * @returns {string}
 */
function placeOf(home, node) {
  const inside = enclosing(node, isFunction);
  if (!inside) return "constructor";
  if (!knownPlaces.has(inside)) knownPlaces.set(inside, placeOfFunction(home, inside));
  return /** @type {string} */ (knownPlaces.get(inside));
}

/** @param {Home} home @param {Node} inside @returns {string} */
function placeOfFunction(home, inside) {
  const { parent } = outer(inside);
  if (!parent) return home.code.name;
  const isHandler = parent.type === "Property" && parent.parent && targetOf(home.syntax, parent.parent) === "messages";
  if (isHandler) return `on ${keyOf(parent)}`;
  if (calleeOf(parent).startsWith("onMessage")) {
    const [type] = parent.arguments;
    return `on ${String(type.value ?? home.resolve(type)?.value ?? "")}`;
  }
  return inside.id?.name ?? (targetOf(home.syntax, inside) || parent.id?.name || `${placeOf(home, inside)}>`);
}

/**
 * Returns an identifier for a callback argument: the digest of a closure, or the name of a method or function.
 *
 * @param {Home} home
 * @param {Node} argument
 */
function callbackOf(home, argument) {
  const node = valueOf(home.syntax, argument);
  if (isFunction(node)) return home.formOf(node);
  if (calleeOf(node) === "bind") return keyOf(inner(node.callee).object);
  return typeof node.value === "string" ? node.value : (keyOf(node) ?? node.name);
}

/**
 * Returns the short hash under which a string constant is saved. The string itself could be a password.
 *
 * @param {string} text
 */
const tagOf = (text) => hash(text).slice(-6);

/** Returns whether a literal is only sent or logged, or is the type of a message. @param {Node} literal @returns {boolean} */
function isSent(literal) {
  const { parent } = outer(literal);
  if (["Property", "ObjectExpression", "ArrayExpression"].includes(parent?.type)) return isSent(parent);
  return SINKS.test(calleeOf(parent)) || (STARTS_TASK.test(calleeOf(parent)) && parent.arguments[0] === literal);
}

/** Returns whether a node is a string that is written as a key of a map. @param {Node} node */
function isKeyOfMap({ value, parent, start }) {
  if (typeof value !== "string" || (parent.arguments ?? parent.elements)?.[0]?.start !== start) return false;
  return calleeOf(parent) === "set" || (parent.elements && parent.parent?.parent?.callee?.name === "Map");
}

class Facts {
  /** @type {Write[]} */
  writes = [];
  /** The reads of each field, and the lookups in each container. @type {Map<string, Read[]>} */
  reads = new Map();
  /**
   * The properties that the code assumes to exist: a function reads them without checking or setting them. Each entry
   * has the object's name and the property's.
   *
   * @type {Array<[holder: string, field: string]>}
   */
  needs = [];
  /** For each key, the source text of the values that it has in object literals. @type {Map<string, string[]>} */
  firstValues = new Map();
  /** The variables of modules that the code names. @type {Set<string>} */
  variables = new Set();
  /**
   * The identifiers and fields that each function mentions. This serves as an approximate call graph.
   *
   * @type {Map<string, string[]>}
   */
  #mentions = new Map();
  /** @type {Map<string, string[]>} */
  #tagsByUse = new Map();
  /** The entries of `reads` that are not known to be checked, by `place field`. @type {Map<string, Read[]>} */
  #uncheckedReads = new Map();
  #inference;

  /** @param {import("./program.cjs").Program} program @param {import("./identity.cjs").Identities} identities */
  constructor(program, identities) {
    this.#inference = new Inference(program);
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
      codes: codesOf(program, identities, placeOf),
      libraries: [],
    };
    this.saved = saved;
    for (const home of program.gameHomes) this.#read(home);
    this.#uncheckedReads.clear();
    this.#readConstants(program);
    const joining = this.reachedFrom(["onJoin", "onAuth"]);
    /** The writes that may run when a player joins, other than by constructors. */
    this.joinWrites = this.writes.filter(({ place }) => place !== "constructor" && joining.has(place));
    saved.joined = this.joinWrites.map(({ name }) => name);
    saved.places = [...this.#mentions.keys()];
    const libraries = [...program.homes.values()].flatMap(({ library }) => library ?? []);
    saved.libraries = [
      ...new Map(libraries.filter(({ version }) => /^\d/.test(version)).map(({ name, version }) => [name, version])),
    ];
    for (const key of /** @type {const} */ ([
      "names",
      "written",
      "joined",
      "members",
      "kinds",
      "tags",
      "forms",
      "callbacks",
    ]))
      saved[key] = [...new Set(saved[key])].sort();
    this.written = new Set(saved.written);
    // The digest covers only what quorate 0.5 had, so that an upgrade of quorate does not look like a new release.
    this.digest = digestOf(JSON.stringify(saved));
    saved.tagsByUse = Array.from(this.#tagsByUse, ([use, tags]) => [tagOf(use), [...new Set(tags)]]);
    this.bytes = deflateRawSync(JSON.stringify(saved));
  }

  /** @param {Uint8Array} bytes @returns {SavedFacts} */
  static unpack(bytes) {
    return JSON.parse(inflateRawSync(bytes, { maxOutputLength: FACTS_BYTES_MAX }).toString());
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

  /** @param {Home} home */
  #read(home) {
    const { syntax } = home;
    const { saved } = this;
    /** @type {Array<[place: string, holder: string, field: string]>} */
    const unchecked = [];
    /** The fields that each function sets or checks, as `place field`. */
    const provided = new Set();
    listAt(this.#mentions, home.code.name);
    for (const { name } of syntax.freeIn()) this.variables.add(name);
    for (const node of syntax.nodes) {
      const store = storeOf(syntax, node);
      if (store?.name) {
        const place = placeOf(home, node);
        this.writes.push({ ...store, home, place });
        saved.written.push(store.isOwn ? `this.${store.name}` : store.name);
        saved.names.push(store.name);
        if (!store.isUpdate) provided.add(`${place} ${store.name}`);
        if (!store.isUpdate && store.value) this.#noteKind(home, store.name, store.value);
      }
      if (isFunction(node) || node === syntax.root) saved.forms.push(home.formOf(node));
      if (isFunction(node)) listAt(this.#mentions, placeOf(home, node.body));
      if (syntax.bindings.has(node)) listAt(this.#mentions, placeOf(home, node)).push(node.name);
      if (STARTS_TASK.test(calleeOf(node)))
        saved.callbacks.push(...node.arguments.flatMap((/** @type {Node} */ one) => callbackOf(home, one) ?? []));
      if (calleeOf(node) === "set" && node.arguments.length === 2 && store?.name)
        this.#noteKind(home, `key of ${store.name}`, node.arguments[0]);
      if (node.role === "left" && node.computed) this.#noteKind(home, `key of ${nameOf(syntax, node)}`, node.property);
      if (isKeyOfMap(node)) this.#noteNames([node.value]);
      if (node.type === "ObjectExpression" && !isSent(node)) this.#readLiteral(home, node);
      if (node.type === "Literal" && !isSent(node))
        this.#noteTag(node.value, partnerOf(home, node).name || targetOf(syntax, node));
      const read = this.#readOf(home, node);
      if (!read) continue;
      const place = placeOf(home, node);
      const checked =
        node.type === "Property"
          ? node.value.type === "AssignmentPattern"
          : isChecked(syntax, node) || CLEARS_TIMER.test(calleeOf(outer(node).parent));
      listAt(this.#mentions, place).push(read.field);
      const fallback = hasDefault(node) ? syntax.textOf(outer(node).parent.right) : undefined;
      const noted = { place, isChecked: checked, fallback };
      listAt(this.reads, read.field).push(noted);
      if (checked) provided.add(`${place} ${read.field}`);
      else listAt(this.#uncheckedReads, `${place} ${read.field}`).push(noted);
      if (read.field === "has") provided.add(`${place} ${read.holder}[]`);
      if (read.holder) saved.members.push(`${read.holder}.${read.field}`);
      unchecked.push([place, read.holder, read.field]);
    }
    for (const [place, holder, field] of unchecked) {
      const key = `${place} ${field}`;
      if (provided.has(key)) for (const one of this.#uncheckedReads.get(key)?.splice(0) ?? []) one.isChecked = true;
      else if (holder) this.needs.push([holder, field]);
    }
  }

  /** Notes the field that a node mentions, and returns it if the node reads it. @param {Home} home @param {Node} node */
  #readOf(home, node) {
    const { syntax } = home;
    if (node.type === "Property" && node.parent?.type === "ObjectPattern" && keyOf(node)) {
      const { init } = node.parent.parent;
      this.saved.names.push(String(keyOf(node)));
      return { holder: init ? nameOf(syntax, init) : "", field: String(keyOf(node)) };
    }
    if (node.type !== "MemberExpression" && calleeOf(node) !== "get") return undefined;
    const field = keyOf(node) ?? nameOf(syntax, node);
    if (!field) return undefined;
    this.saved.names.push(field);
    if (node.role === "left" && node.parent.operator === "=") return undefined;
    // Adding to a container, as in `this.log.push(x)`, does not count as reading it.
    if (
      node.role === "object" &&
      storeOf(syntax, node.parent.parent)?.object === node &&
      isDiscarded(node.parent.parent)
    )
      return undefined;
    return { holder: keyOf(node) && !home.resolve(node.object) ? nameOf(syntax, node.object) : "", field };
  }

  /** @param {Home} home @param {string} name @param {Node} value */
  #noteKind(home, name, value) {
    for (const source of this.#inference.sourcesOf(home, value, name)) this.saved.kinds.push(`${name}:${source}`);
    if (name.endsWith("[][][]")) return;
    for (const element of this.#inference.elementsOf(home, value))
      this.#noteKind(element.home, `${name}[]`, element.node);
  }

  /** @param {Home} home @param {Node} literal */
  #readLiteral(home, literal) {
    const fields = literal.properties.filter((/** @type {Node} */ one) => keyOf(one) !== undefined);
    const keys = fields.map((/** @type {Node} */ one) => String(keyOf(one)));
    for (const [at, { value }] of fields.entries()) {
      this.#noteKind(home, keys[at], value);
      listAt(this.firstValues, keys[at]).push(home.syntax.textOf(value));
    }
    this.#noteRecord(targetOf(home.syntax, literal) || placeOf(home, literal), keys);
  }

  /** @param {string} target @param {string[]} keys */
  #noteRecord(target, keys) {
    this.saved.records.push([target, keys.sort()]);
    this.#noteNames(keys);
  }

  /** @param {unknown} value @param {string} use the name of the field or constant that it belongs to, or "" */
  #noteTag(value, use) {
    if (typeof value !== "string" || !TAG.test(value) || this.saved.tags.length >= TAGS_MAX) return;
    this.saved.tags.push(tagOf(value));
    if (use) listAt(this.#tagsByUse, use).push(tagOf(value));
  }

  /** @param {string[]} keys */
  #noteNames(keys) {
    this.saved.names.push(...keys);
    this.saved.written.push(...keys);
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
      if (isData) for (const part of entries.flat()) this.#noteTag(part, String(names.get(value)));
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
      if (isWords) this.saved.records.push(["", keys.sort()]);
      else this.#noteRecord("", keys);
      for (const [key, field] of isWords ? [] : entries)
        if (kindOf(field)) this.saved.kinds.push(`${key}:${kindOf(field)}`);
    }
  }
}

module.exports = { Facts, placeOf, tagOf };
