// Indexes the classes, functions, constants and services (process-wide objects) that a room's code can reach through
// module variables. Every process has its own, so a save refers to them by name.
//
// The names depend on traversal order, and are valid only within one build. For another build, `identity.cjs` finds a
// value from the `Route`s recorded here.
//
// Invariant: the index is built before the first room, and the same code gives the same names and digest in every
// release of quorate, because stored saves have them.
"use strict";

const { EventEmitter } = require("node:events");
const { types } = require("node:util");
const { inspectAll } = require("../reflect/declarations.cjs");
const { Home } = require("../reflect/home.cjs");
const { firstScopesOf, scopeWith, scopesOf, scriptOf } = require("../../internals/node/inspector.cjs");
const { onceWrapper } = require("../../internals/node/once.cjs");
const { packageOfFile } = require("../reflect/packages.cjs");
const { digestOf, isNative, methodsOf, textOf } = require("../reflect/source.cjs");
const { StartValues } = require("../reflect/start-values.cjs");
const { dataOf, hasIdentity, listAt } = require("../reflect/values.cjs");

// Limits of the traversal. It is breadth first, so they tend to cut off code deep inside libraries, not the game's own.
const FUNCTIONS_MAX = 3_000;
const LIBRARY_FUNCTIONS_MAX = 300;
const VALUES_MAX = 100_000;
const DEPTH_MAX = 8;
const ID_FIELD = /^_*((next|last)\w*(Id|ID|_id)|\w*[iI][dD]_?([cC]ounter|COUNTER|[sS]eq))$/;
const LATE_MAX = 16;
const GLOBALS = {
  Math,
  JSON,
  console,
  process,
  globalThis,
  EventEmitter,
  Object,
  Array,
  Map,
  Set,
  Date,
  RegExp,
  Number,
  String,
  Boolean,
  Error,
  TypeError,
  RangeError,
  SyntaxError,
  ReferenceError,
};

/**
 * One edge by which the traversal has reached a value: as a root (`role`), through a `variable` that the code `user`
 * refers to, or as a child of `parent`. A child without a `key` is a list element.
 *
 * @typedef {{ role?: string, variable?: string, user?: Home, parent?: any, key?: string }} Route
 */

/**
 * Derives a list element's name from its contents, not its index, because a new release of the game may reorder the
 * list.
 *
 * @param {any} element
 * @param {StartValues} startValues
 */
function nameOfElement(element, startValues) {
  if (typeof element === "symbol") return String(element);
  if (typeof element === "function") return element.name || digestOf(textOf(element));
  if (types.isProxy(element) || ArrayBuffer.isView(element)) return "";
  const data = types.isMap(element) || types.isSet(element) ? dataOf(element) : startValues.entries.of(element);
  const fields = data.filter(([, value]) => !hasIdentity(value));
  return String(fields.find(([key]) => key === "id")?.[1] ?? digestOf(fields.join()));
}

/** Returns why some code cannot be parsed, if that is so. @param {Home} home */
function faultOf({ source, name }) {
  try {
    return source.outline && undefined;
  } catch (error) {
    return `uses ${name}, which cannot be read: ${/** @type {Error} */ (error).message}`;
  }
}

class Program {
  /** @type {Map<any, string>} */
  names = new Map();
  /** @type {Map<string, any>} */
  values = new Map();
  /**
   * The source text and syntax tree of each indexed function or class.
   *
   * @type {Map<Function, Home>}
   */
  homes = new Map();
  /** @type {Map<any, Route[]>} */
  routes = new Map();
  /**
   * A shallow copy of each object's entries from before the first room was created.
   *
   * @type {Map<object, Array<[any, any]>>}
   */
  firstEntries = new Map();
  /**
   * The entries of `homes` that are the game's own code, not a library's.
   *
   * @type {Home[]}
   */
  gameHomes = [];
  /** An error message, set if some of the game's code cannot be parsed or analyzed. @type {string | undefined} */
  unreadable;
  /**
   * The classes that have an instance in module-level data.
   *
   * @type {Set<Function>}
   */
  services = new Set();
  /**
   * The id counters in static fields and module-level objects, as `[object, key]` by name. A restore raises them to
   * their saved values.
   *
   * @type {Map<string, [any, string]>}
   */
  idFields = new Map();
  /** @type {Array<() => void>} */
  #queue = [];
  /** The functions that were queued since the inspector was last asked. @type {Function[]} */
  #queuedCode = [];
  /** @type {Map<string, number>} */
  #repeats = new Map();
  /**
   * The module variables that were still unset when the index was built, and may be initialized lazily.
   *
   * @type {Array<{ variable: string, user: Home }>}
   */
  #late = [];
  /** Whether `read` has run. */
  isRead = false;
  /** The game's homes in each script, or whether they have shown it to be unminified. @type {Map<object, Home[] | boolean>} */
  #scripts = new Map();
  #libraryFunctions = 0;
  #closed;

  /**
   * Builds the index by a breadth-first traversal from `roots`. It parses no code.
   *
   * @param {Array<[name: string, value: unknown, role?: string]>} roots `role` identifies a root across releases; it
   *   defaults to the name, and "" means none
   * @param {unknown[]} [closed] values that get a name, but are not searched
   * @param {(value: object) => boolean} [isRoomData] whether an object can never belong to the process
   * @param {(value: object) => boolean} [isRoom]
   * @param {StartValues} [startValues] those that the indexes of other room types have read
   */
  constructor(roots, closed = [], isRoomData = () => false, isRoom = () => false, startValues = new StartValues()) {
    this.isRoom = isRoom;
    this.startValues = startValues;
    this.#closed = new Set([...closed, ...startValues.builtIns, ...Object.values(GLOBALS)]);
    this.isRoomData = isRoomData;
    for (const [name, value] of Object.entries(GLOBALS)) this.#name(value, `global ${name}`, "");
    for (const [name, method] of [...methodsOf(Math), ...methodsOf(Date)]) this.#name(method, `global ${name}`, "");
    for (const [name, method] of methodsOf(console)) this.#name(method, `console.${name}`, "");
    for (const symbol of [Symbol.iterator, Symbol.toStringTag, ...Object.getOwnPropertySymbols(new EventEmitter())])
      this.#name(symbol, String(symbol), "");
    this.#name(onceWrapper, "global once", "");
    for (const [value, role] of this.names) this.#route(value, { role });
    for (const [name, value, role = name] of roots) this.#add(value, name, "", 1, { role });
    for (const search of this.#queue) {
      try {
        search();
      } catch {
        // Inspecting the object has thrown. It stays in the index, without its remaining children.
      }
    }
    this.#queue = [];
    this.gameHomes = [...this.homes.values()].filter(({ library }) => !library);
    for (const home of this.gameHomes)
      listAt(/** @type {Map<object, Home[]>} */ (this.#scripts), home.script).push(home);
    /** A digest of the source text of all indexed functions, which identifies the game's release. */
    this.digest = digestOf([...this.homes.values()].map((home) => home.text).join());
    this.readsClock = [...this.homes.values()].some(({ text }) => text.includes("elapsedTime"));
  }

  /** Returns whether a script is known to keep the names that its author gave to variables. @param {object} script */
  isUnminified(script) {
    const homes = this.#scripts.get(script) ?? false;
    if (!Array.isArray(homes)) return homes;
    const result = homes.some((home) => !faultOf(home) && home.source.outline.hasLongLocal);
    this.#scripts.set(script, result);
    return result;
  }

  /** Finds the game's code that cannot be parsed, and the variables that may be initialized lazily. */
  read() {
    this.isRead = true;
    for (const home of this.gameHomes) this.unreadable ??= faultOf(home);
    if (this.unreadable) this.gameHomes = this.gameHomes.filter((home) => !faultOf(home));
    // Lazy initialization checks a variable before assigning it. A variable that is assigned unchecked is assumed to
    // hold room data.
    const overwritten = new Set();
    for (const user of this.gameHomes) {
      const { outline } = user.source;
      for (const variable of outline.variables) {
        const found = user.lookUp(variable);
        if (!found || (found.value ?? null) !== null) continue;
        if (outline.overwritten.includes(variable)) overwritten.add(variable);
        this.#late.push({ variable, user });
      }
    }
    this.#late = this.#late.filter(({ variable }) => !overwritten.has(variable)).slice(0, LATE_MAX);
  }

  /** Returns whether a value belongs to Node.js, Colyseus or this package. @param {unknown} value */
  isClosed(value) {
    return this.#closed.has(value);
  }

  /** @param {any} value @param {Route} route */
  #route(value, route) {
    // Most values have one route, and an array that grows takes five times the memory.
    if (this.routes.has(value)) listAt(this.routes, value).push(route);
    else this.routes.set(value, [route]);
  }

  /**
   * Adds the wrapper of an indexed function to the index, so that saves can refer to the wrapper too.
   *
   * @param {Function} wrapper
   * @param {Function | undefined} original
   */
  alias(wrapper, original) {
    if (this.#name(wrapper, `wrapped ${this.names.get(original)}`, ""))
      this.#route(wrapper, { parent: original, key: "wrapped" });
  }

  /** Adds the objects that lazily initialized module variables have received since the index was built. */
  addLateValues() {
    this.#late = this.#late.filter(({ variable, user }) => {
      const value = scopeWith(scopesOf(user.code).scopes, variable)?.object[variable];
      if (typeof value !== "object" || value === null) return (value ?? null) === null;
      if (this.isRoomData(value)) return false;
      this.#name(value, variable, user.name);
      this.#route(value, { variable, user });
      return false;
    });
  }

  /**
   * Gives a value a unique name based on `wish`, and returns it. Returns undefined if the value already has a name.
   *
   * @param {any} value
   * @param {string} wish
   * @param {string} user
   */
  #name(value, wish, user) {
    if (this.names.has(value)) return undefined;
    let name = this.values.has(wish) ? `${wish} of ${user}` : wish;
    if (this.values.has(name)) {
      const repeats = this.#repeats.get(name) ?? 1;
      this.#repeats.set(name, repeats + 1);
      name += ` ${repeats}`;
    }
    this.names.set(value, name);
    this.values.set(name, value);
    return name;
  }

  /** @param {any} value @param {string} wish @param {string} user the name of the code that uses it @param {number} depth @param {Route} route */
  #add(value, wish, user, depth, route) {
    if (this.names.has(value)) return this.#route(value, route);
    if (!hasIdentity(value) || (depth > 1 && this.names.size > VALUES_MAX)) return;
    const isOpen =
      typeof value !== "symbol" && !types.isProxy(value) && !ArrayBuffer.isView(value) && !this.#closed.has(value);
    if (isOpen && this.isRoomData(value)) return;
    if (isOpen && typeof value === "function" && textOf(value).startsWith("class") && typeof value.name === "string")
      wish = value.name || wish;
    // Append a digest of the property names to a short, possibly minified name.
    if (
      isOpen &&
      wish.length <= 2 &&
      (typeof value === "function" || Object.getPrototypeOf(value) === Object.prototype)
    ) {
      wish += `~${digestOf(Object.getOwnPropertyNames(value.prototype ?? value).join())}`;
    }
    const name = /** @type {string} */ (this.#name(value, wish, user));
    this.#route(value, route);
    if (!isOpen || depth > DEPTH_MAX) return;
    for (const key of Array.isArray(value) || types.isModuleNamespaceObject(value) ? [] : Object.keys(value))
      if (ID_FIELD.test(key) && Number.isInteger(Object.getOwnPropertyDescriptor(value, key)?.value))
        this.idFields.set(`${name}.${key}`, [value, key]);
    if (typeof value === "function") this.#queueCode(value, () => this.#searchFunction(value, name));
    else this.#queue.push(() => this.#searchObject(value, name, depth));
  }

  /** Queues the search of a function, which is inspected together with those that are queued until then. @param {Function} code @param {() => void} search */
  #queueCode(code, search) {
    if (this.#queuedCode.length === 0)
      this.#queue.push(() => this.homes.size < FUNCTIONS_MAX && inspectAll(this.#queuedCode.splice(0)));
    if (!isNative(textOf(code))) this.#queuedCode.push(code);
    this.#queue.push(search);
  }

  /** @param {any} object @param {string} name @param {number} depth */
  #searchObject(object, name, depth) {
    const Class = Object.getPrototypeOf(object)?.constructor ?? Object;
    this.services.add(Class);
    this.#add(Class, Class.name ?? "", name, 1, {});
    if (object instanceof EventEmitter || types.isModuleNamespaceObject(object)) return;
    const entries = this.startValues.entries.of(object);
    this.firstEntries.set(object, entries);
    if (Array.isArray(object) || types.isSet(object)) {
      for (const [at, element] of entries)
        if (hasIdentity(element) && Number.isInteger(at) && this.names.size <= VALUES_MAX)
          this.#add(element, `${name}[${nameOfElement(element, this.startValues)}]`, "", depth + 1, { parent: object });
    } else {
      for (const [key, value] of entries)
        if (!hasIdentity(key)) this.#add(value, `${name}.${key}`, "", depth + 1, { parent: object, key: `.${key}` });
    }
  }

  /** @param {Function} code */
  #fileOf(code) {
    return scriptOf(firstScopesOf(code).location?.scriptId ?? "").url;
  }

  /** @param {Function} code @param {string} name */
  #searchFunction(code, name) {
    const text = textOf(code);
    if (isNative(text) || this.homes.size >= FUNCTIONS_MAX || this.#fileOf(code).startsWith("node:")) return;
    this.#searchText(code, name, code);
    const { parent, methods, statics, staticMethods } = this.startValues.members.of(code);
    this.#add(parent, `parent of ${name}`, name, 1, {});
    for (const [key, method] of methods) {
      const own = this.#name(method, `${name}#${key}`, "");
      this.#route(method, { parent: code, key: `#${key}` });
      if (own && !text.includes(textOf(method))) this.#queueCode(method, () => this.#searchText(method, own, code));
    }
    for (const [key, value] of statics)
      if (key[0] !== "~") this.#add(value, `${name}.${key}`, "", 0, { parent: code, key: `.${key}` });
    for (const [key, method] of staticMethods)
      if (this.#name(method, `${name}.${key}`, "")) this.#route(method, { parent: code, key: `.${key}` });
  }

  /** @param {Function} code @param {string} name @param {Function} Class */
  #searchText(code, name, Class) {
    if (this.homes.size >= FUNCTIONS_MAX) return;
    // The game's own packages are never cut off. They count all the same, or the digest in stored saves would change.
    const source = packageOfFile(this.#fileOf(code));
    if (source && ++this.#libraryFunctions > LIBRARY_FUNCTIONS_MAX && !source.isOfGame) return;
    const home = new Home(code, name, Class, this);
    this.homes.set(code, home);
    let closedDepth = Infinity;
    for (const [variable, value, isModule, depth] of this.startValues.used.of(code)) {
      if (depth > closedDepth) continue;
      closedDepth = isModule && this.#closed.has(value) ? depth : Infinity;
      if (depth === 0 && (types.isWeakMap(value) || types.isWeakSet(value))) home.tables.push(value);
      const route = { variable, user: home };
      if (isModule) this.#name(value, `module ${variable}`, name);
      if (isModule) this.#route(value, route);
      else this.#add(value, variable, name, 0, route);
    }
  }
}

exports.Program = Program;
