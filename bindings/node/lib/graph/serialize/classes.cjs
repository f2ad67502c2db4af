// Caches what saving and restoring need to know about each class: its serializer (`Kind`), and its public and private
// fields. `Classes` also owns the other analyses of one room type's code.
"use strict";

const { Closures } = require("../analyze/closures.cjs");
const { Facts } = require("../analyze/facts.cjs");
const { fieldsOf } = require("../analyze/fields.cjs");
const { packedFactsOf } = require("../analyze/function-facts.cjs");
const { FUNCTION } = require("./functions.cjs");
const { GameCode } = require("../analyze/game-code.cjs");
const { Home } = require("../reflect/home.cjs");
const { Identities } = require("../analyze/identity.cjs");
const { hiddenOf, setPrivate } = require("../../internals/node/inspector.cjs");
const { KINDS, OBJECT } = require("./kinds.cjs");
const { Outside } = require("../analyze/module-data.cjs");
const { usesOf } = require("../analyze/module-variables.cjs");
const {
  INHERITING_ARRAY,
  INHERITING_OBJECT,
  hasForeignMethod,
  inheritingKindOf,
  isOfFunction,
} = require("./prototypes.cjs");
const { digestOf, isNative, textOf } = require("../reflect/source.cjs");

/** @typedef {import("./kinds.cjs").Kind} Kind */
/**
 * @typedef {object} Traits
 * @property {Function[]} chain the class and its parents, as far as they are written in JavaScript
 * @property {string[]} privates the private fields, methods and accessors
 * @property {string[]} privateFields only the fields, in the order in which an instance gets them
 * @property {any[]} tables weak collections in which the class keeps fields
 * @property {Map<string, import("../analyze/fields.cjs").Field>} fields the fields that a new instance gets
 * @property {Set<string>} written the names in `fields`, and the fields that the game's methods set
 * @property {Set<string>} used all fields of `this` that the game's code mentions
 * @property {Omit<import("./writer.cjs").SavedClass, "kind" | "where">} saved
 * @property {boolean} isUnreadable
 */
/** @typedef {Traits & { kind: Kind, Class: any, isBuiltIn: boolean, isOpaque: boolean }} Info */

/**
 * Does all that `Classes` needs of one function's syntax tree, so that the tree can be freed.
 *
 * @param {Home} home
 * @param {import("../analyze/program.cjs").Program} program
 * @param {boolean} hasCacheHooks whether the room saves itself, and so needs only the index
 */
function analyzeFunction(home, program, hasCacheHooks) {
  try {
    const game = GameCode.of(program);
    game.keyOf(home);
    if (hasCacheHooks) return;
    home.formOf();
    packedFactsOf(home, game);
    usesOf(home, game);
  } catch {
    // `Classes` meets the same error, and records it.
  }
}

class Classes {
  /** @type {WeakMap<object, Info>} */
  #infos = new WeakMap();
  /** The last entry that was found in `#infos`. @type {object | undefined} */
  #lastPrototype;
  /** @type {Info | undefined} */
  #lastInfo;
  /** @type {WeakMap<object, Traits>} */
  #traits = new WeakMap();
  /** Whether each prototype without a `constructor` is data. @type {WeakMap<object, boolean>} */
  #areData = new WeakMap();
  /** @type {Facts | undefined} */
  #facts;
  /** @type {Outside | undefined} */
  #outside;
  #like;

  /**
   * @param {import("../analyze/program.cjs").Program} program
   * @param {Kind[]} [kinds] kinds beside the built-in ones
   * @param {Classes} [like] the analysis of the same code and data, whose `facts` and `outside` this one shares
   */
  constructor(program, kinds = [], like) {
    this.#like = like;
    if (!program.isRead) program.read();
    this.program = program;
    this.closures = new Closures(program);
    this.identities = new Identities(program);
    this.kinds = [FUNCTION, ...kinds, ...KINDS, OBJECT, INHERITING_OBJECT, INHERITING_ARRAY];
    /** A digest of the game's script files. It changes even if only minified names differ. */
    this.build = digestOf([...new Set(program.gameHomes.map(({ script }) => script.hash))].join());
  }

  /**
   * The static analysis of how the game uses its data. Like `outside`, it is built lazily, because rooms with
   * `onCacheRoom` or `onRestoreRoom` do not need it.
   *
   * @returns {Facts}
   */
  get facts() {
    return (this.#facts ??= this.#analyze(() => this.#like?.facts ?? new Facts(this.program, this.identities)));
  }

  /** @returns {Outside} */
  get outside() {
    return (this.#outside ??= this.#analyze(() => this.#like?.outside ?? new Outside(this)));
  }

  /**
   * Runs an analysis. If it throws, records the error and reruns it without the game's code, so that rooms still work
   * but cannot move.
   *
   * @template T
   * @param {() => T} work
   */
  #analyze(work) {
    try {
      const result = work();
      this.program.unreadable ??= this.#like?.program.unreadable;
      return result;
    } catch (error) {
      this.program.unreadable ??= `has code that quorate cannot analyze: ${/** @type {Error} */ (error).stack}`;
      this.program.gameHomes = [];
      return work();
    }
  }

  /** @param {any} Class @param {Kind} kind @returns {Traits} */
  traitsOf(Class, kind) {
    let traits = this.#traits.get(Class ?? Object);
    if (traits) return traits;
    const chain = [];
    for (
      let at = Class?.prototype;
      typeof at?.constructor === "function" && at.constructor !== kind.Base;
      at = Object.getPrototypeOf(at)
    ) {
      if (!isNative(textOf(at.constructor))) chain.push(at.constructor);
    }
    const tables = chain
      .flatMap((one) => this.program.homes.get(one)?.tables ?? [])
      .filter((table) => this.program.names.has(table));
    const homes = chain.map((one) => this.program.homes.get(one) ?? new Home(one, one.name, one));
    const { saved, ...fields } = fieldsOf(homes);
    traits = { ...fields, chain, tables, saved: { ...saved, tables: tables.length } };
    this.#traits.set(Class ?? Object, traits);
    return traits;
  }

  /** @param {any} value @returns {Info} */
  infoOf(value) {
    const prototype = Object.getPrototypeOf(value);
    return prototype === this.#lastPrototype ? /** @type {Info} */ (this.#lastInfo) : this.#findInfo(value, prototype);
  }

  /** @param {any} value @param {any} prototype @returns {Info} */
  #findInfo(value, prototype) {
    let info = this.#infos.get(prototype ?? OBJECT);
    if (!prototype && Array.isArray(value)) return this.#inheritingInfo(INHERITING_ARRAY);
    if (info && prototype) {
      this.#lastPrototype = prototype;
      this.#lastInfo = info;
    }
    if (info) return info;
    const Class = prototype?.constructor;
    const isClass =
      typeof Class === "function" &&
      (Class.prototype === prototype || this.kinds.some(({ standsForClass }) => standsForClass?.(prototype)));
    const inheriting = prototype && !isClass && inheritingKindOf(value);
    if (inheriting && this.#isData(prototype)) return this.#inheritingInfo(inheriting);
    const kind = /** @type {Kind} */ (this.kinds.find(({ test }) => test(value)));
    const traits = this.traitsOf(isClass && (kind.Base || !kind.isFinal) ? Class : undefined, kind);
    const base = traits.chain.length > 0 ? Object.getPrototypeOf(traits.chain.at(-1)?.prototype) : prototype;
    const hasSlots = kind === OBJECT && base !== null && Object.getPrototypeOf(base) !== null;
    // These properties identify wasm-bindgen and Emscripten wrappers, which only hold a pointer into WebAssembly
    // memory.
    const isAddress =
      kind === OBJECT &&
      traits.chain.length > 0 &&
      ("__destroy_into_raw" in prototype || "__destroy__" in prototype || ("$$" in value && "delete" in prototype));
    const isOpaque = kind.isFinal
      ? kind.classNames !== undefined &&
        (!kind.classNames.includes(Class?.name) || Object.getPrototypeOf(Class).name === Class.name)
      : prototype !== null && (!isClass || hasSlots || isAddress || traits.isUnreadable);
    info = { ...traits, kind, Class, isOpaque, isBuiltIn: !prototype || (isClass && isNative(textOf(Class))) };
    // Do not cache an unreadable object's result. A proxy of a `Map` shares its prototype with real maps, which would
    // then be refused too.
    if (!isOpaque) this.#infos.set(prototype ?? OBJECT, info);
    return info;
  }

  /** @param {object} prototype one that has no `constructor` */
  #isData(prototype) {
    if (!this.#areData.has(prototype)) {
      // An object with a serializer of its own, such as a schema or a client, may have functions of its library.
      const isSpecial = this.kinds.find(({ test }) => test(prototype)) !== OBJECT;
      this.#areData.set(
        prototype,
        !isOfFunction(prototype, this.program) && (isSpecial || !hasForeignMethod(prototype)),
      );
    }
    return this.#areData.get(prototype);
  }

  /** @param {Kind} kind @returns {Info} */
  #inheritingInfo(kind) {
    if (!this.#infos.has(kind)) this.#infos.set(kind, { ...this.infoOf(kind === INHERITING_ARRAY ? [] : {}), kind });
    return /** @type {Info} */ (this.#infos.get(kind));
  }

  /**
   * Returns the private fields of an object, including those that a compiler emulates with a WeakMap or WeakSet.
   *
   * @param {object} value
   * @param {Traits} traits
   * @param {unknown[]} [known] the values of `privateFields`, if the caller has read them
   * @returns {Array<[string, any]>}
   */
  hiddenFields(value, { privateFields, tables }, known) {
    /** @type {Array<[string, any]>} */
    const fields =
      known || privateFields.length === 0
        ? privateFields.map((name, at) => [name, known?.[at]])
        : Object.entries(hiddenOf(value, privateFields));
    for (const table of tables)
      if (table.has(value)) fields.push([String(this.program.names.get(table)), table.get?.(value)]);
    return fields;
  }

  /**
   * Sets a private field, unless this release has removed it.
   *
   * @param {object} object
   * @param {any} field a `#name`, or the weak collection that a compiler uses in its place
   * @param {unknown} value
   */
  setHidden(object, field, value) {
    const { privates, tables } = this.infoOf(object);
    // `setPrivate` evaluates the name as code, so take it from this process' source and never from the save.
    const own = privates.find((one) => one === field);
    if (own) setPrivate(object, own, value);
    else if (tables.includes(field)) (field.set ?? field.add).call(field, object, value);
  }

  /**
   * Evaluates the initializer of a newly added field, for an object created without its constructor. Does nothing if
   * the initializer depends on arguments or other fields.
   *
   * @param {any} object
   * @param {string} name
   */
  initialize(object, name) {
    const { home, text } = this.infoOf(object).fields.get(name) ?? {};
    if (home && text) object[name] = this.closures.make(text, home.code, { cells: new Map(), home, self: object });
  }
}

exports.Classes = Classes;
exports.analyzeFunction = analyzeFunction;
