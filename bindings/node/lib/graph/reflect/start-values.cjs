// The values of the game's module variables and objects before its first room. Each is read once, for all room types.
//
// A game may still set a variable while its server starts to listen. `reread` finds that out.
// Invariant: a value that was read never changes here, and the only getters that run are those of module exports.
"use strict";

const { types } = require("node:util");
const { FunctionSource } = require("./function-source.cjs");
const { firstScopesOf, refreshScopes, scopeWith } = require("../../internals/node/inspector.cjs");
const { loadedModules } = require("../../internals/node/process.cjs");
const { bareWordsIn, digestOf, methodsOf, textOf, wordsIn } = require("./source.cjs");
const { dataOf, entriesOf, hasIdentity, kindOf } = require("./values.cjs");

const MODULE_DEPTH_MAX = 8;

/** @typedef {{ value: any, name: string, isModule: boolean }} Found `name` leaves out the module. */
/** @typedef {[variable: string, value: any, isModule: boolean, depth: number]} Used The exports of a module follow it, one level deeper. */

/** Returns whether a value holds the exports of a module. @param {any} value @param {string} variable the name under which it is used */
const isModule = (value, variable) =>
  typeof value === "object" &&
  value !== null &&
  !types.isProxy(value) &&
  (types.isModuleNamespaceObject(value) ||
    Object.hasOwn(value, "__esModule") ||
    /^import_|_exports\d*$/.test(variable));

/** @param {Found} holder @param {string} key @returns {Found | undefined} */
function memberOf(holder, key) {
  if (Object(holder.value) !== holder.value || types.isProxy(holder.value)) return undefined;
  try {
    const field = Object.getOwnPropertyDescriptor(holder.value, key);
    if (!field || (field.get && !holder.isModule)) return undefined;
    const value = holder.value[key];
    return { value, name: holder.isModule ? key : `${holder.name}.${key}`, isModule: isModule(value, key) };
  } catch {
    // The module has not initialized this export yet.
    return undefined;
  }
}

/** Returns what a path in a function's text leads to now. @param {Function} code @param {import("./function-source.cjs").Path} path */
function lookUp(code, path) {
  const [name, ...keys] = path.split("\n");
  const scope = scopeWith(firstScopesOf(code).scopes, name);
  /** @type {Found | undefined} */
  let found = scope && { value: scope.object[name], name, isModule: isModule(scope.object[name], name) };
  if (name[0] === "=") found = { value: code, name: name.slice(1), isModule: false };
  for (const key of keys) found &&= memberOf(found, key);
  return found;
}

/** Returns all that the analysis of one function can learn from a lookup. @param {Found | undefined} found */
function describe(found) {
  if (!found) return "";
  const { value } = found;
  if (typeof value === "function") return `function ${FunctionSource.of(value).digest}`;
  if (types.isProxy(value)) return "proxy";
  return `${kindOf(value)} ${hasIdentity(value) && typeof value !== "symbol" ? found.isModule : String(value)}`;
}

/** @type {WeakMap<Function, string[]>} */
const variables = new WeakMap();

/** Returns the variables in a function's scopes that its text mentions. @param {Function} code */
function variablesOf(code) {
  const { scopes } = firstScopesOf(code);
  // The module loader is left out, because it leads to every loaded module.
  const isUsed = (/** @type {string} */ word) => word !== "require" && word !== "module" && scopeWith(scopes, word);
  if (!variables.has(code)) variables.set(code, [...bareWordsIn(textOf(code))].filter(isUsed));
  return /** @type {string[]} */ (variables.get(code));
}

/** Returns the values of the variables that a function may use. Of a module, it lists the exports that the text mentions. @param {Function} code */
function usedBy(code) {
  const { scopes } = firstScopesOf(code);
  /** @type {Used[]} */
  const used = [];
  /** @type {Set<string> | undefined} */
  let words;
  /** @param {any} value @param {string} variable @param {number} depth */
  const add = (value, variable, depth) => {
    if (!hasIdentity(value)) return;
    const isOfModule = isModule(value, variable);
    used.push([variable, value, isOfModule, depth]);
    if (!isOfModule || depth > MODULE_DEPTH_MAX) return;
    for (const key of Object.getOwnPropertyNames(value).filter((word) => (words ??= wordsIn(textOf(code))).has(word))) {
      try {
        add(value[key], key === "default" ? `default of ${variable}.` : key, depth + 1);
      } catch {
        // The module has not initialized this export yet.
      }
    }
  };
  for (const variable of variablesOf(code)) add(scopeWith(scopes, variable)?.object[variable], variable, 0);
  return used;
}

/** @param {unknown[]} one @param {unknown[]} other */
const areSame = (one, other) => one.length === other.length && one.every((part, at) => Object.is(part, other[at]));

/**
 * One kind of value, as it was when it was first read.
 *
 * @template K, V
 */
class Readings {
  /** @type {Map<K, V>} */
  all = new Map();

  /** @param {(key: K) => V} read @param {(value: V) => unknown[]} partsOf lists what decides whether two readings are equal */
  constructor(read, partsOf) {
    this.read = read;
    this.partsOf = partsOf;
  }

  /** @param {K} key */
  of(key) {
    if (!this.all.has(key)) this.all.set(key, this.read(key));
    return /** @type {V} */ (this.all.get(key));
  }

  areCurrent() {
    return [...this.all].every(([key, value]) => areSame(this.partsOf(value), this.partsOf(this.read(key))));
  }
}

class StartValues {
  /** The entries of each object. */
  entries = new Readings(entriesOf, (entries) => entries.flat());
  /** The variables that each function may use. */
  used = new Readings(usedBy, (used) => used.flat());
  /** The parent, the methods and the static members of each function or class. */
  members = new Readings(
    (/** @type {Function} */ code) => ({
      parent: Object.getPrototypeOf(code),
      methods: methodsOf(code.prototype),
      statics: dataOf(code),
      staticMethods: methodsOf(code),
    }),
    ({ parent, methods, statics, staticMethods }) => [parent, ...[...methods, ...statics, ...staticMethods].flat()],
  );
  /** What each path in a function's text leads to, and a digest of that and of the text. */
  lookups = new Readings(
    (/** @type {Function} */ code) => {
      const { digest, outline } = FunctionSource.of(code);
      const found = new Map(outline.paths.map((path) => [path, lookUp(code, path)]));
      const functions = [...found.values()].flatMap((one) => (typeof one?.value === "function" ? [one.value] : []));
      const facts = [digest, String(code.name), ...Array.from(found.values(), describe)];
      return { found, functions, digest: digestOf(JSON.stringify(facts)) };
    },
    ({ found, digest }) => [digest, ...Array.from(found.values(), (one) => one?.value)],
  );
  /** @type {unknown[] | undefined} */
  #builtIns;

  /** The loaded modules of Node.js, and what they export. */
  get builtIns() {
    return (this.#builtIns ??= loadedModules().flatMap((exported) => [
      exported,
      ...dataOf(exported).map(([, value]) => value),
    ]));
  }

  /** Returns this object if all that it has read is unchanged, and otherwise an empty one. */
  reread() {
    refreshScopes([...this.used.all.keys()]);
    try {
      if ([this.entries, this.used, this.members, this.lookups].every((one) => one.areCurrent())) return this;
    } catch {
      // An object that could be read before has changed.
    }
    return new StartValues();
  }
}

exports.StartValues = StartValues;
exports.lookUp = lookUp;
