// What the text of one function or class says, whatever values its variables have.
//
// A large game's syntax trees take more memory than all the rest of it. So a tree lives only while one of its nodes is
// in use, and what each start needs of it is kept as an `Outline`.
"use strict";

const { inner, isChecked, keyOf } = require("./expressions.cjs");
const { remember } = require("./memo.cjs");
const { digestOf, textOf } = require("./source.cjs");
const { Syntax } = require("./syntax.cjs");

/** @typedef {import("./syntax.cjs").Node} Node */
/**
 * An outer variable and the keys that follow it, as in `Phase.Playing`, with line breaks between them. It begins with
 * `=` if the variable is the function's own name.
 *
 * @typedef {string} Path
 */
/**
 * @typedef {object} Outline
 * @property {boolean} hasLongLocal whether a parameter or local variable has a name that no minifier would choose
 * @property {string[]} variables the outer variables that the code uses
 * @property {string[]} assigned those that it assigns
 * @property {string[]} overwritten those that it assigns, and never checks for a missing value
 * @property {Path[]} paths
 */

/** Returns the path that an expression is, if any. @param {Syntax} syntax @param {Node} expression @returns {Path | undefined} */
function pathOf(syntax, expression) {
  const node = inner(expression);
  if (node.type === "Identifier") {
    const definition = syntax.bindings.get(node)?.defs[0];
    if (!definition) return node.name;
    return definition.node === syntax.root && definition.type !== "Parameter" ? `=${node.name}` : undefined;
  }
  const holder = node.type === "MemberExpression" ? pathOf(syntax, node.object) : undefined;
  const key = holder && keyOf(node);
  return key === undefined || key.includes("\n") ? undefined : `${holder}\n${key}`;
}

/** @param {Node} node */
const mayBePath = ({ type, role, parent }) =>
  type === "MemberExpression" || (type === "Identifier" && (parent?.computed || !["key", "property"].includes(role)));

/** @param {Syntax} syntax @returns {Outline} */
function outlineOf(syntax) {
  const namesOf = (/** @type {readonly Node[]} */ nodes) => [...new Set(nodes.map(({ name }) => name))];
  const free = syntax.freeIn();
  const assigned = namesOf(free.filter((use) => syntax.assigned.has(use)));
  return {
    hasLongLocal: [...syntax.bindings.values()].some(
      (binding) => binding && binding.name.length > 3 && ["Parameter", "Variable"].includes(binding.defs[0].type),
    ),
    variables: namesOf(free),
    assigned,
    overwritten: assigned.filter((name) => !free.some((use) => use.name === name && isChecked(syntax, use))),
    paths: [...new Set(syntax.nodes.filter(mayBePath).flatMap((node) => pathOf(syntax, node) ?? []))],
  };
}

/** @type {WeakMap<Function, FunctionSource>} */
const sources = new WeakMap();

class FunctionSource {
  /** @type {WeakRef<Syntax> | undefined} */
  #syntax;
  /** @type {string | undefined} */
  #digest;
  /** @type {Outline | undefined} */
  #outline;

  /** @param {Function} code */
  static of(code) {
    if (!sources.has(code)) sources.set(code, new FunctionSource(textOf(code)));
    return /** @type {FunctionSource} */ (sources.get(code));
  }

  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }

  get digest() {
    return (this.#digest ??= digestOf(this.text));
  }

  /** Throws if the text cannot be parsed. */
  get syntax() {
    let syntax = this.#syntax?.deref();
    if (!syntax) this.#syntax = new WeakRef((syntax = new Syntax(this.text)));
    return syntax;
  }

  /** Throws if the text cannot be parsed. */
  get outline() {
    return (this.#outline ??= remember(`outline ${this.digest}`, () => outlineOf(this.syntax)));
  }
}

exports.FunctionSource = FunctionSource;
exports.pathOf = pathOf;
