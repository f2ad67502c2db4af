// A `Home` is a function or class that a room's code can reach through module variables, and in which closures may be
// defined. It provides the source text, the syntax tree, the script, and the package that the code comes from.
"use strict";

const { types } = require("node:util");
const { inner, keyOf } = require("./expressions.cjs");
const { firstScopesOf, scopeWith, scriptOf, sourceOfScript } = require("../../internals/node/inspector.cjs");
const { packageOfFile } = require("./packages.cjs");
const { digestOf, textOf } = require("./source.cjs");
const { Syntax } = require("./syntax.cjs");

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
  return bundled ? { ...bundled, version: `code ${digestOf(textOf(code)).slice(0, 6)}` } : own;
}

/** Returns the library that defines a function, or undefined for the game's own code. @param {Function} code */
function libraryOf(code) {
  const found = packageOf(code);
  return found?.isOfGame ? undefined : found;
}

/** Returns whether a value holds the exports of a module. @param {any} value @param {string} variable the name under which it is used */
const isModule = (value, variable) =>
  typeof value === "object" &&
  value !== null &&
  !types.isProxy(value) &&
  (types.isModuleNamespaceObject(value) ||
    Object.hasOwn(value, "__esModule") ||
    /^import_|_exports\d*$/.test(variable));

/**
 * What all types of room share of a function: its syntax tree, and the digests of its nodes. A digest depends on
 * `Home.isUnminified`, which each type finds out for itself.
 *
 * @typedef {{ syntax: Syntax, forms: Map<Node, string>, minifiedForms: Map<Node, string> }} Parsed
 */
/** @type {WeakMap<Function, Parsed>} */
const parsed = new WeakMap();

/** Throws if the function cannot be parsed. @param {Function} code */
function parseOnce(code) {
  if (!parsed.has(code))
    parsed.set(code, { syntax: new Syntax(textOf(code)), forms: new Map(), minifiedForms: new Map() });
  return /** @type {Parsed} */ (parsed.get(code));
}

class Home {
  /**
   * The weak collections that the code refers to. Compilers use these to implement private fields.
   *
   * @type {Array<WeakMap<object, any> | WeakSet<object>>}
   */
  tables = [];
  /** Whether its script is known to keep the names that the author gave to variables. */
  isUnminified = false;
  /** @type {Syntax | undefined} */
  #syntax;
  /** @type {number | undefined} */
  #shortMax;

  /** @param {Function} code @param {string} name its name in the index @param {Function} Class the class of `this` in it */
  constructor(code, name, Class) {
    const { scopes, location } = firstScopesOf(code);
    this.code = code;
    this.name = name;
    this.Class = Class;
    this.text = textOf(code);
    this.scopes = scopes;
    this.script = scriptOf(location?.scriptId ?? "");
    this.package = packageOf(code);
    this.library = this.package?.isOfGame ? undefined : this.package;
  }

  /** Throws if the text cannot be parsed. */
  get syntax() {
    return (this.#syntax ??= parseOnce(this.code).syntax);
  }

  /**
   * Returns whether the code has a parameter or local variable with a long name, which shows that it is not minified.
   */
  hasLongLocal() {
    return [...this.syntax.bindings.values()].some(
      (binding) => binding && binding.name.length > 3 && ["Parameter", "Variable"].includes(binding.defs[0].type),
    );
  }

  /**
   * Returns whether a name can identify something across releases. A short name may come from a minifier, which
   * reassigns names in each build.
   *
   * @param {string} name
   */
  isStable(name) {
    if (this.isUnminified) return true;
    this.#shortMax ??= this.scopes.some(({ object }) => Object.keys(object).length > MANY_VARIABLES) ? 3 : 2;
    return name.length > this.#shortMax;
  }

  /**
   * Returns a cached digest of a node's code that ignores formatting, comments, and local or minified variable names.
   *
   * @param {Node} node
   */
  formOf(node = this.syntax.root) {
    const forms = parseOnce(this.code)[this.isUnminified ? "forms" : "minifiedForms"];
    if (!forms.has(node))
      forms.set(
        node,
        this.syntax.formOf(node, (name) => this.isStable(name)),
      );
    return String(forms.get(node));
  }

  /**
   * Evaluates a reference to a module variable or one of its properties, such as `Phase.Playing`. The only getters that
   * it calls are those of module exports.
   *
   * @param {Node} expression
   * @returns {{ value: any, name: string, isModule: boolean } | undefined} `name` leaves out the module
   */
  resolve(expression) {
    const { syntax } = this;
    const node = inner(expression);
    if (node.type === "Identifier") {
      const binding = syntax.bindings.get(node);
      if (binding)
        return binding.defs[0].node === syntax.root && binding.defs[0].type !== "Parameter"
          ? { value: this.code, name: node.name, isModule: false }
          : undefined;
      const scope = scopeWith(this.scopes, node.name);
      return (
        scope && {
          value: scope.object[node.name],
          name: node.name,
          isModule: isModule(scope.object[node.name], node.name),
        }
      );
    }
    const key = node.type === "MemberExpression" ? keyOf(node) : undefined;
    const holder = key === undefined ? undefined : this.resolve(node.object);
    if (key === undefined || !holder || Object(holder.value) !== holder.value || types.isProxy(holder.value))
      return undefined;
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
}

module.exports = { Home, isModule, libraryOf };
