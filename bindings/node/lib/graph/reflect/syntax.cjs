// Parses the source text of one function or class of this process, and resolves its variables.
//
// It uses acorn and eslint-scope, because patterns in the text would match the wrong things after ordinary edits. The
// price is two dependencies of the npm package, which only `quorate/colyseus` loads.
//
// Invariant: the text is never evaluated here.
"use strict";

const { parse } = require("acorn");
const { analyze } = require("eslint-scope");
const { digestOf } = require("./source.cjs");

/**
 * The prefixes and suffixes that turn a function's source into a parsable program: for an expression, a method, and a
 * private method.
 */
const WRAPPERS = [
  ["(function () { (", "\n) })"],
  ["(function () { ({", "\n}) })"],
  ["(function () { (class {", "\n}) })"],
];
/** @type {import("acorn").Options} */
const OPTIONS = {
  ecmaVersion: "latest",
  ranges: true,
  allowImportExportEverywhere: true,
  allowSuperOutsideMethod: true,
  checkPrivateFields: false,
};

/**
 * A node of ESTree with its position in the tree. `role` is the field of `parent` that holds it, and its descendants are
 * `Syntax.nodes` from `index` to `last`.
 *
 * @typedef {{ type: string, start: number, end: number, parent: Node, role: string, index: number, last: number, [field: string]: any }} Node
 */
/** @typedef {{ name: string, identifiers: any[], defs: any[], references: any[], scope: any }} Binding A declared variable. */

/** @param {Node} node */
const isFunction = ({ type }) =>
  type === "ArrowFunctionExpression" || type === "FunctionExpression" || type === "FunctionDeclaration";

/** @param {Node} node */
const isClass = ({ type }) => type === "ClassExpression" || type === "ClassDeclaration";

/** @param {Node} outer @param {Node} inner */
const contains = (outer, inner) => outer.start <= inner.start && inner.end <= outer.end;

/** Returns the nearest node around `node` that passes a test. @param {Node} node @param {(node: Node) => unknown} test */
function enclosing(node, test) {
  for (let at = node.parent; at; at = at.parent) if (test(at)) return at;
  return undefined;
}

/** Returns the function or class field whose `this` a node sees, or nothing if that lies outside the text. @param {Node} node */
const thisScopeOf = (node) =>
  enclosing(node, ({ type }) => /^(Function(Expression|Declaration)|PropertyDefinition|StaticBlock)$/.test(type));

/** Returns what tells nodes of one type apart, other than names and children. @param {Node} node */
const detailsOf = (node) =>
  `${node.operator ?? ""},${node.kind ?? ""},${node.computed ?? ""},${node.async ?? ""},${node.generator ?? ""},${node.static ?? ""},${node.optional ?? ""},${node.prefix ?? ""}`;

/** @param {string} text */
function parseText(text) {
  let firstError;
  for (const [before, after] of WRAPPERS) {
    try {
      return { program: parse(before + text + after, OPTIONS), offset: before.length };
    } catch (error) {
      firstError ??= error;
    }
  }
  throw new Error(`its syntax is newer than the installed acorn: ${/** @type {Error} */ (firstError).message}`);
}

class Syntax {
  /** All nodes of the text, each before its descendants. @type {Node[]} */
  nodes = [];
  /** Each identifier that names a variable, with its declaration if that is in the text. @type {Map<Node, Binding | undefined>} */
  bindings = new Map();
  /** The identifiers that are assigned to, other than by their declaration. @type {Set<Node>} */
  assigned = new Set();
  #offset;
  /** The result of `freeIn` for the whole text. @type {readonly Node[] | undefined} */
  #free;

  /** Throws if the text cannot be parsed. @param {string} text */
  constructor(text) {
    const { program, offset } = parseText(text);
    this.text = text;
    this.#offset = offset;
    const options = { ecmaVersion: 2022, fallback: "iteration", optimistic: true, ignoreEval: true };
    const { scopes } = analyze(/** @type {any} */ (program), /** @type {any} */ (options));
    const { expression } = /** @type {any} */ (program).body[0].expression.body.body[0];
    const isWrapped = expression.start < offset;
    /** @type {Node} */
    this.root = isWrapped ? (expression.properties ?? expression.body.body)[0] : expression;
    this.#list(this.root);
    // Whoever holds a node then holds this object too, which `FunctionSource` relies on.
    this.root.syntax = this;
    // The first two scopes are those of the wrapper.
    for (const scope of /** @type {any[]} */ (scopes.slice(2))) {
      for (const binding of scope.variables) for (const name of binding.identifiers) this.bindings.set(name, binding);
      for (const reference of scope.references) {
        this.bindings.set(reference.identifier, reference.resolved?.defs.length > 0 ? reference.resolved : undefined);
        if (reference.isWrite() && !reference.init) this.assigned.add(reference.identifier);
      }
    }
  }

  /** @param {Node} node */
  #list(node) {
    const index = this.nodes.push(node) - 1;
    // Only the analysis of scopes needs this array, and a large game has hundreds of thousands of nodes.
    node.range = undefined;
    for (const role in node) {
      const field = node[role];
      if (typeof field !== "object") continue;
      if (Array.isArray(field)) for (const child of field) this.#listChild(child, node, role);
      else this.#listChild(field, node, role);
    }
    node.index = index;
    node.last = this.nodes.length - 1;
  }

  /** @param {any} child any value of the field `role` @param {Node} parent @param {string} role */
  #listChild(child, parent, role) {
    if (typeof child?.type !== "string") return;
    this.#list(child);
    child.parent = parent;
    child.role = role;
  }

  /** Returns a node and its descendants. @param {Node} node */
  within(node) {
    return this.nodes.slice(node.index, node.last + 1);
  }

  /** @param {Node} node @param {number} [end] */
  textOf(node, end = node.end) {
    return this.text.slice(node.start - this.#offset, end - this.#offset);
  }

  /** Returns the text that `toString` gives for the function of a node. That of a method begins with its name. @param {Node} node */
  functionText(node) {
    const { parent } = node;
    const isMethod = parent?.type === "MethodDefinition" || parent?.method || /^[gs]et$/.test(parent?.kind);
    if (!isMethod || node.role !== "value") return this.textOf(node);
    return this.textOf(parent)
      .slice(parent.static ? "static".length : 0)
      .trimStart();
  }

  /** Returns the functions and classes that are written inside the text. */
  functions() {
    return this.nodes.filter((node) => node !== this.root && (isFunction(node) || isClass(node)));
  }

  /** Returns the identifiers in a node whose variables are declared outside of it. @param {Node} [node] @returns {readonly Node[]} */
  freeIn(node) {
    if (!node) return (this.#free ??= this.freeIn(this.root));
    return this.within(node).filter((one) => this.bindings.has(one) && !this.#isDeclaredIn(node, one));
  }

  /** @param {Node} node @param {Node} identifier */
  #isDeclaredIn(node, identifier) {
    const binding = this.bindings.get(identifier);
    return binding !== undefined && contains(node, binding.identifiers[0]);
  }

  /** Returns whether a variable can get another value after its declaration. @param {Binding} binding */
  isMutable(binding) {
    return binding.defs.length > 1 || binding.references.some(({ identifier }) => this.assigned.has(identifier));
  }

  /**
   * Returns a digest of a node's code that ignores layout, comments and the names of its own variables.
   * Two releases give unchanged code the same digest, even if it was indented anew or a minifier chose other names.
   *
   * @param {Node} node
   * @param {(name: string) => boolean} isStable whether the name of an outer variable is the author's, and so counts
   * @param {(node: Node) => boolean} [isIgnored] selects literals whose value does not count
   */
  formOf(node, isStable, isIgnored = () => false) {
    /** @type {Map<unknown, number>} */
    const numbers = new Map();
    const wordOf = (/** @type {Node} */ one) => {
      if (this.bindings.has(one) && (this.#isDeclaredIn(node, one) || !isStable(one.name))) {
        const variable = this.bindings.get(one)?.identifiers[0] ?? one.name;
        if (!numbers.has(variable)) numbers.set(variable, numbers.size);
        return numbers.get(variable);
      }
      if (one.type === "TemplateElement") return one.value.raw;
      if (one.type !== "Literal") return one.name;
      // esbuild repeats the names of functions and classes in calls of `__name`.
      return isIgnored(one) || one.parent?.callee?.name === "__name" ? "" : `${typeof one.value} ${one.value}`;
    };
    const words = this.within(node).map(
      (one) =>
        `${one === node ? "" : one.role},${one.type},${one.last - one.index},${wordOf(one) ?? ""},${detailsOf(one)}`,
    );
    return digestOf(words.join("\n")).slice(0, 10);
  }
}

exports.Syntax = Syntax;
exports.contains = contains;
exports.enclosing = enclosing;
exports.isClass = isClass;
exports.isFunction = isFunction;
exports.thisScopeOf = thisScopeOf;
