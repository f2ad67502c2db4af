// Finds this build's version of a class, function or constant that a save from another build refers to.
//
// Each value has several identifying keys: a digest of its content, and each name by which code refers to it. A key
// counts only if it matches exactly one value in each build, and all such keys must agree. Otherwise the lookup fails,
// and the room does not move.
//
// Invariant: no key depends on traversal order, or on a name that a minifier may have chosen.
"use strict";

const { posix } = require("node:path");
const { types } = require("node:util");
const { firstScopesOf, loadedScripts, scriptOf } = require("../../internals/node/inspector.cjs");
const { onceWrapper } = require("../../internals/node/once.cjs");
const { labelOf } = require("./origin.cjs");
const { methodsOf, textOf } = require("../reflect/source.cjs");
const { hasIdentity, listAt } = require("../reflect/values.cjs");

const CONTENT_DEPTH = 6;
const NEIGHBOURS_MAX = 200;

/** @typedef {import("./program.cjs").Program} Program */
/**
 * The saved description of a class, function or constant. `keys` and `keysInParent` are space-separated hashes.
 *
 * @typedef {[keys: string, content: string, file: string, parent?: string, keysInParent?: string]} Known
 */

/** @typedef {{ size: number, keys: Map<any, string[]>, index: Map<string, any>, parts: Map<any, any[][]> }} Built `parts` has the keys and values under each parent. */

/** @param {string} text */
const hash = (text) => labelOf(0, text).toString(36).slice(-8);

/**
 * Strips the numeric suffix that bundlers add to clashing names. Which of them gets the suffix can change between
 * builds.
 *
 * @param {string} name
 */
const stemOf = (name) => name.replace(/\$?\d+$/, "");

/** Maps each key to its value, or to null if several have it. @param {Iterable<[any, string[]]>} values @returns {Map<string, any>} */
function indexOf(values) {
  const index = new Map();
  for (const [value, keys] of values)
    for (const key of keys) index.set(key, index.has(key) && index.get(key) !== value ? null : value);
  return index;
}

/**
 * Looks up the space-separated `keys`, and returns their values. Skips keys that are unknown or ambiguous.
 *
 * @param {Map<string, any>} index
 * @param {string} keys
 */
const votesOf = (index, keys) =>
  keys
    .split(" ")
    .map((key) => index.get(key))
    .filter(Boolean);

class Identities {
  /** @type {Map<any, string>} */
  #contents = new Map();
  /** The names of each prototype's methods. @type {Map<object | null, string>} */
  #methods = new Map();
  /** @type {Map<any, Known>} */
  #known = new Map();
  /** @type {Map<any, Map<string, any>>} */
  #parts = new Map();
  /** The index of all keys, and the number of values that it was built for. @type {Built | undefined} */
  #built;

  /** @param {Program} program */
  constructor(program) {
    this.program = program;
    /** The script of the room's class. Other files are named relative to it, because each release may have its own folder. */
    this.base = program.homes.values().next().value?.script.url ?? "";
  }

  /** @param {string} url */
  #relative(url) {
    return url === this.base ? "." : hash(posix.relative(posix.dirname(this.base), url));
  }

  /** Returns the file in which a function is written, or that of the first code that uses a constant. @param {any} value */
  #fileOf(value) {
    // In saves from Node.js 22 it is a function of Node.js, so its own file must not count against a match.
    if (value === onceWrapper) return ".";
    const user = this.program.routes.get(value)?.find((route) => route.user)?.user;
    const script = typeof value === "function" ? scriptOf(firstScopesOf(value).location?.scriptId ?? "") : user?.script;
    return script ? this.#relative(script.url) : ".";
  }

  /**
   * Returns a digest of a function's code, or of an object's contents at startup, before any room could change them.
   *
   * @param {any} value
   * @returns {string}
   */
  contentOf(value, depth = 0) {
    if (!hasIdentity(value) || typeof value === "symbol") return `${typeof value} ${String(value)}`;
    const { homes, firstEntries } = this.program;
    if (typeof value === "function") {
      const home = homes.get(value);
      if (!this.#contents.has(value))
        this.#contents.set(
          value,
          home && !home.library && !this.program.unreadable ? home.formOf() : hash(textOf(value)),
        );
      return String(this.#contents.get(value));
    }
    const entries = firstEntries.get(value);
    if (!entries || depth > CONTENT_DEPTH) return "object";
    // The depth is a part of the key, so that the result does not depend on which value was asked for first.
    const key = `${depth} ${this.program.names.get(value)}`;
    if (!this.#contents.has(key)) {
      const prototype = Object.getPrototypeOf(value);
      const methods = this.#methods.get(prototype) ?? String(methodsOf(prototype).map(([name]) => name));
      this.#methods.set(prototype, methods);
      const parts = entries.flat().map((part) => this.contentOf(part, depth + 1));
      this.#contents.set(
        key,
        hash([...parts, types.isDate(value) || types.isRegExp(value) ? String(value) : methods].join()),
      );
    }
    return String(this.#contents.get(key));
  }

  /**
   * Returns whether a value has enough content to identify it. An empty class or list does not.
   *
   * @param {any} value
   */
  #hasContent(value) {
    if (typeof value === "function") return !/\{\s*(static\s*\{[^}]*\}\s*)?\}$/.test(textOf(value).slice(-80));
    return typeof value === "symbol" || Number(this.program.firstEntries.get(value)?.length) > 0;
  }

  /**
   * Returns the unminified names of a value, each with the class or function that uses the name (`user`) and its
   * script.
   *
   * @param {any} value
   * @returns {Array<{ name: string, user: string, url: string }>}
   */
  #namesOf(value) {
    const { homes, routes } = this.program;
    const [Game] = homes.keys();
    const names = (routes.get(value) ?? []).flatMap(({ variable, user }) => {
      if (!variable || !user?.isStable(variable)) return [];
      const { Class } = user;
      const isOfRoom = Class === Game || (Class.prototype && Game.prototype instanceof Class);
      const owner = isOfRoom ? "the room" : user.isStable(Class.name) ? Class.name : "";
      return [{ name: variable, user: owner, url: user.script.url }];
    });
    const home = homes.get(value);
    if (typeof value?.name === "string" && value.name && home?.Class === value && home?.isStable(value.name))
      names.push({ name: value.name, user: "itself", url: home.script.url });
    return names;
  }

  /** @returns {Built} */
  #build() {
    const { routes } = this.program;
    if (this.#built?.size === routes.size) return this.#built;
    const names = new Map(
      Array.from(routes.keys(), (value) => [
        value,
        types.isProxy(value) && !routes.get(value)?.[0].user ? [] : this.#namesOf(value),
      ]),
    );
    /** @type {Map<string, any[]>} */
    const namesakes = new Map();
    for (const [value, all] of names)
      for (const { name, url } of all) listAt(namesakes, `${stemOf(name)} ${url}`).push(value);
    const keys = new Map();
    const parts = new Map();
    for (const [value, all] of routes) {
      for (const { parent, key } of all) if (parent) listAt(parts, parent).push([key, value]);
      const role = all.find((route) => route.role)?.role;
      const named = (names.get(value) ?? []).flatMap(({ name, user, url }) => {
        const key = `${name} of ${user}, one of ${new Set(namesakes.get(`${stemOf(name)} ${url}`)).size}`;
        return [key, `${key} in ${this.#relative(url)}`];
      });
      // Do not identify a method by its code, because another class may have an identical one.
      const hasContent = !all[0].key?.startsWith("#") && this.#hasContent(value);
      const own = role ? [`role ${role}`] : [...named, ...(hasContent ? [this.contentOf(value)] : [])];
      keys.set(value, [...new Set(own.map(hash))]);
    }
    this.#parts.clear();
    return (this.#built = { size: routes.size, keys, index: indexOf(keys), parts });
  }

  /**
   * Returns a map from identifying keys to the children of `parent`. A property is identified by its name, and a list
   * element by its content, its string fields and its `id`.
   *
   * @param {any} parent
   */
  #partsOf(parent) {
    let index = this.#parts.get(parent);
    if (index) return index;
    const parts = this.#build().parts.get(parent) ?? [];
    /** @type {Map<string, any[]>} */
    const equals = new Map();
    const keysOf = (/** @type {string | undefined} */ key, /** @type {any} */ part) => {
      if (key !== undefined) return [key];
      const content = this.contentOf(part);
      const fields = this.program.firstEntries.get(part) ?? [];
      const texts = fields.filter(([, field]) => typeof field === "string").join();
      const id = fields.filter(([name, field]) => name === "id" && !hasIdentity(field)).join();
      // Identify an element without strings or an id by its siblings, which works as long as only that element is
      // edited.
      const others =
        texts || id || parts.length > NEIGHBOURS_MAX
          ? ""
          : parts.map(([, one]) => (one === part ? "" : this.contentOf(one))).join();
      // Equal elements are interchangeable, so number them in order.
      return [others, `${content} ${listAt(equals, content).push(part)}`, texts && `texts ${texts}`, id].filter(
        Boolean,
      );
    };
    index = indexOf(parts.map(([key, part]) => [part, keysOf(key, part).map(hash)]));
    this.#parts.set(parent, index);
    return index;
  }

  /** Returns what another build needs to find a value. @param {any} value @returns {Known} */
  describe(value) {
    let known = this.#known.get(value);
    if (known) return known;
    const { keys, index } = this.#build();
    const routes = this.program.routes.get(value) ?? [];
    const parent = routes.some(({ role }) => role) ? undefined : routes.find((route) => route.parent)?.parent;
    const unique = (keys.get(value) ?? []).filter((key) => index.get(key) === value);
    known = [unique.join(" "), this.contentOf(value), this.#fileOf(value)];
    if (parent) {
      const inParent = [...this.#partsOf(parent)].filter(([, part]) => part === value).map(([key]) => key);
      known.push(this.program.names.get(parent), inParent.join(" "));
    }
    this.#known.set(value, known);
    return known;
  }

  /**
   * Returns this build's values that match a saved description. The lookup has succeeded if there is exactly one.
   *
   * @param {string} name its name in the save
   * @param {Map<string, Known>} table all descriptions in the save, by name
   * @param {Set<string>} [open] the names already being resolved, to break cycles
   * @returns {any[]}
   */
  candidates(name, table, open = new Set()) {
    const known = table.get(name);
    if (!known || open.has(name)) return [];
    const [keys, content, file, parentName = "", keysInParent = ""] = known;
    const parents = this.candidates(parentName, table, new Set(open).add(name));
    const votes = [
      ...votesOf(this.#build().index, keys),
      ...(parents.length === 1 ? votesOf(this.#partsOf(parents[0]), keysInParent) : []),
    ];
    const found = [...new Set(votes)];
    if (found.length !== 1 || file === "." || this.#fileOf(found[0]) === file || this.contentOf(found[0]) === content)
      return found;
    if (found[0] === onceWrapper) return found;
    // The wrapper of a room's method is this package's code, whose text and file change with its version.
    if (this.program.routes.get(found[0])?.some(({ role }) => role?.startsWith("method "))) return found;
    // Only the name matches; the content and the file differ. If the original file is still loaded, assume an unrelated
    // value with the same name.
    return [...loadedScripts.values()].some(({ url }) => this.#relative(url) === file) ? [] : found;
  }
}

exports.Identities = Identities;
exports.hash = hash;
