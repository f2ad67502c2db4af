// A `Home` is a function or class that a room's code can reach through module variables, and in which closures may be
// defined. It provides the source text, the syntax tree, the script, and the package that the code comes from.
"use strict";

const { FunctionSource, pathOf } = require("./function-source.cjs");
const { firstScopesOf, scriptOf, sourceOfScript } = require("../../internals/node/inspector.cjs");
const { remember } = require("./memo.cjs");
const { packageOfFile } = require("./packages.cjs");
const { lookUp } = require("./start-values.cjs");

/**
 * Above this many variables in one scope, three-letter names may be minified too. Smaller scopes need only two letters.
 */
const MANY_VARIABLES = 1_000;
/** A script with fewer characters is not searched for bundled libraries. */
const BUNDLE_MIN = 40_000;

/** @typedef {import("./syntax.cjs").Node} Node */

/**
 * For each script, the bundler's comments that mark the start of a source file: line number and path, in
 * reverse order.
 *
 * @type {Map<string, Array<{ line: number, file: string }>>}
 */
const sections = new Map();

/**
 * Returns the file from which a line of a bundle came. esbuild and Rolldown mark each source file with a comment.
 *
 * @param {string} scriptId
 * @param {number} line
 */
function bundledAt(scriptId, line) {
  if (!sections.has(scriptId)) {
    const source = scriptOf(scriptId).length < BUNDLE_MIN ? "" : sourceOfScript(scriptId);
    const notes = source.split("\n").flatMap((text, at) => {
      const file = /^\s*\/\/(?:#region)? (\S+\.[cm]?[jt]s(?:x|on)?)$/.exec(text)?.[1];
      return file ? [{ line: at, file }] : [];
    });
    sections.set(scriptId, notes.reverse());
  }
  return sections.get(scriptId)?.find((section) => section.line <= line)?.file;
}

/**
 * Returns the package that defines a function, as `packageOfFile` does. A bundle has no package versions, so a digest of
 * the function is used there.
 *
 * @param {Function} code
 * @returns {import("./packages.cjs").Package | undefined}
 */
function packageOf(code) {
  const { location } = firstScopesOf(code);
  if (!location) return undefined;
  const { url } = scriptOf(location.scriptId);
  if (url.startsWith("node:")) return { name: "node", version: "", isOfGame: false };
  const own = packageOfFile(url);
  if (own && !own.isOfGame) return own;
  const bundled = packageOfFile(bundledAt(location.scriptId, location.lineNumber) ?? "");
  return bundled ? { ...bundled, version: `code ${FunctionSource.of(code).digest.slice(0, 6)}` } : own;
}

/** Returns the library that defines a function, or undefined for the game's own code. @param {Function} code */
function libraryOf(code) {
  const found = packageOf(code);
  return found?.isOfGame ? undefined : found;
}

/** Whether each scope has more than `MANY_VARIABLES`. @type {WeakMap<object, boolean>} */
const areLarge = new WeakMap();

/** @param {import("../../internals/node/inspector.cjs").Scope} scope */
function isLarge({ object }) {
  if (!areLarge.has(object)) areLarge.set(object, Object.keys(object).length > MANY_VARIABLES);
  return areLarge.get(object);
}

/**
 * What a home needs of the index that it belongs to.
 *
 * @typedef {object} Index
 * @property {import("./start-values.cjs").StartValues} startValues
 * @property {(script: import("../../internals/node/inspector.cjs").Script) => boolean} isUnminified
 */

class Home {
  /**
   * The weak collections that the code refers to. Compilers use these to implement private fields.
   *
   * @type {Array<WeakMap<object, any> | WeakSet<object>>}
   */
  tables = [];
  #index;
  /** @type {number | undefined} */
  #shortMax;

  /**
   * @param {Function} code
   * @param {string} name its name in the index
   * @param {Function} Class the class of `this` in it
   * @param {Index} [index]
   */
  constructor(code, name, Class, index) {
    const { scopes, location } = firstScopesOf(code);
    this.#index = index;
    this.code = code;
    this.name = name;
    this.Class = Class;
    this.source = FunctionSource.of(code);
    this.text = this.source.text;
    this.scopes = scopes;
    this.script = scriptOf(location?.scriptId ?? "");
    this.package = packageOf(code);
    this.library = this.package?.isOfGame ? undefined : this.package;
  }

  /** Throws if the text cannot be parsed. */
  get syntax() {
    return this.source.syntax;
  }

  /** The length up to which a name may come from a minifier. It is 0 if the script is known to keep the author's names. */
  get shortMax() {
    return (this.#shortMax ??= this.#index?.isUnminified(this.script) ? 0 : this.scopes.some(isLarge) ? 3 : 2);
  }

  /**
   * Returns whether a name can identify something across releases. A short name may come from a minifier, which
   * reassigns names in each build.
   *
   * @param {string} name
   */
  isStable(name) {
    return this.shortMax === 0 || name.length > this.shortMax;
  }

  /**
   * Returns a digest of a node's code that ignores formatting, comments, and local or minified variable names.
   *
   * @param {Node} [node] the whole function by default
   * @returns {string}
   */
  formOf(node) {
    if (!node) return remember(`form ${this.source.digest} ${this.shortMax}`, () => this.formOf(this.syntax.root));
    const forms = (node.forms ??= {});
    return (forms[this.shortMax] ??= this.syntax.formOf(node, (name) => this.isStable(name)));
  }

  /** Returns what a path leads to. In the game's own code, that is its value at the start. @param {import("./function-source.cjs").Path} path */
  lookUp(path) {
    const found = this.library ? undefined : this.#index?.startValues.lookups.of(this.code).found;
    return found?.has(path) ? found.get(path) : lookUp(this.code, path);
  }

  /**
   * Evaluates a reference to a module variable or one of its properties, such as `Phase.Playing`.
   *
   * @param {Node} expression
   */
  resolve(expression) {
    const path = pathOf(this.syntax, expression);
    return path === undefined ? undefined : this.lookUp(path);
  }
}

exports.Home = Home;
exports.libraryOf = libraryOf;
