// Infers the coarse type of an expression where the syntax makes it obvious. The types, called kinds, are those of
// `kindOf` in `values.cjs`.
"use strict";

const { calleeOf, inner, keyOf, nameOf, valueOf } = require("../reflect/expressions.cjs");
const { pathOf } = require("../reflect/function-source.cjs");
const { hash } = require("./identity.cjs");
const { enclosing, isFunction } = require("../reflect/syntax.cjs");
const { kindOf } = require("../reflect/values.cjs");

const CALLS_MAX = 3;
const KINDS_OF_CALLS = new Map(
  [
    ...["Number", "parseInt", "parseFloat", "getTime", "indexOf", "findIndex"].map((name) => [name, "number"]),
    ...["String", "toString", "toISOString", "toFixed", "join"].map((name) => [name, "string"]),
    ...["map", "filter", "split", "from"].map((name) => [name, "array"]),
  ].map(([name, kind]) => /** @type {[string, string]} */ ([name, kind])),
);

/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/** @typedef {{ home: Home, node: Node }} Expression */
/** @typedef {import("./game-code.cjs").GameCode} GameCode */
/**
 * The calls through which an inference has looked into other functions. `caller` is 0 for the function itself, and
 * otherwise counts these entries from 1. `key` is that of the callee, and `earlier` its first such number, or -1.
 *
 * @typedef {Array<[caller: number, path: string, key: string, earlier: number]>} Followed
 */

/**
 * Returns the expression that a synchronous function returns, unless it has several `return` statements.
 *
 * @param {Home} home
 * @param {Node} callback
 * @returns {Node | undefined}
 */
function resultOf({ syntax }, callback) {
  if (!isFunction(callback) || callback.async) return undefined;
  if (callback.body.type !== "BlockStatement") return callback.body;
  const returns = syntax
    .within(callback)
    .filter((one) => one.type === "ReturnStatement" && enclosing(one, isFunction) === callback);
  return returns.length === 1 ? (returns[0].argument ?? undefined) : undefined;
}

class Inference {
  /** @type {Followed} */
  followed = [];
  #game;
  /** The first function, and then those of `followed`. */
  #homes;

  /** @param {GameCode} game @param {Home} home the function whose expressions are asked for */
  constructor(game, home) {
    this.#game = game;
    this.#homes = [home];
  }

  /** Returns whether the calls that an earlier inference has followed still lead to alike functions. @param {GameCode} game @param {Home} home @param {Followed} followed */
  static wouldFollow(game, home, followed) {
    const homes = [home];
    return followed.every(([caller, path, key, earlier]) => {
      const callee = game.homeOf(homes[caller].lookUp(path)?.value);
      if (!callee || game.keyOf(callee) !== key || homes.indexOf(callee) !== earlier) return false;
      homes.push(callee);
      return true;
    });
  }

  /** Follows variables and calls of the game's functions to the expression that makes a value. @param {Home} home @param {Node} expression @returns {Expression} */
  #origin(home, expression, depth = 0) {
    const node = valueOf(home.syntax, expression);
    const path = node.type === "CallExpression" && depth < CALLS_MAX && pathOf(home.syntax, node.callee);
    const callee = path && this.#game.homeOf(home.lookUp(path)?.value);
    const result = callee && resultOf(callee, callee.syntax.root);
    if (!path || !callee || !result) return { home, node };
    const caller = this.#homes.indexOf(home);
    if (!this.followed.some((one) => one[0] === caller && one[1] === path)) {
      this.followed.push([caller, path, this.#game.keyOf(callee), this.#homes.indexOf(callee)]);
      this.#homes.push(callee);
    }
    return this.#origin(callee, result, depth + 1);
  }

  /**
   * Returns the type of an expression, such as "number" or "Map", or "" if it cannot be inferred.
   *
   * @param {Home} user
   * @param {Node} expression
   * @returns {string}
   */
  kindOf(user, expression, depth = 0) {
    const { home, node } = this.#origin(user, expression);
    const { type, operator, callee } = node;
    if (type === "ArrayExpression") return "array";
    if (type === "ObjectExpression") return "record";
    if (type === "TemplateLiteral") return "string";
    if (type === "Literal") return node.regex ? "" : kindOf(node.value) || "null";
    if (type === "UnaryExpression") return { "!": "boolean", "-": "number" }[String(operator)] ?? "";
    if (type === "UpdateExpression" || (type === "BinaryExpression" && /^[-*/%]/.test(operator))) return "number";
    if (operator === "+" && depth < CALLS_MAX) {
      const kinds = [node.left, node.right].map((side) => this.kindOf(home, side, depth + 1));
      return ["string", "number"].find((kind) => kinds.includes(kind)) ?? "";
    }
    if (type === "NewExpression") {
      const { name = "" } = callee;
      return name === "Array" ? "array" : ["Map", "Set", "Date"].includes(name) ? name : "class instance";
    }
    if (callee?.object?.name === "Date" || callee?.object?.name === "Math") return "number";
    return KINDS_OF_CALLS.get(calleeOf(node)) ?? kindOf(home.resolve(node)?.value);
  }

  /** Returns the expressions that make the elements of a list, as in `[a, b]` or `ranks.map(…)`. @param {Home} user @param {Node} expression @returns {Expression[]} */
  elementsOf(user, expression) {
    const { home, node } = this.#origin(user, expression);
    const maker = ["map", "from"].includes(calleeOf(node)) && node.arguments.at(-1);
    const elements = maker ? [resultOf(home, maker)] : (node.elements ?? []);
    return elements
      .filter((/** @type {Node | undefined} */ one) => one && one.type !== "SpreadElement")
      .map((/** @type {Node} */ one) => ({ home, node: one }));
  }

  /**
   * Describes an assigned value, for comparison between releases. The first string is its type if known, else the
   * `.field` or `@variable` that it is read from, else `?`. A second string, starting with `~`, gives a tuple's length
   * or the hash of a key's template literal.
   *
   * @param {Home} home
   * @param {Node} expression
   * @param {string} name under which it is stored
   */
  sourcesOf(home, expression, name) {
    const node = valueOf(home.syntax, expression);
    const variable = nameOf(home.syntax, expression) || inner(expression).name;
    const sources = [this.kindOf(home, expression) || (variable ? `${keyOf(node) ? "." : "@"}${variable}` : "?")];
    const isTuple =
      name.endsWith("[]") &&
      node.elements?.length > 1 &&
      node.elements.every((/** @type {Node} */ one) => one?.type !== "SpreadElement");
    if (isTuple) sources.push(`~${node.elements.length}`);
    if (node.quasis && name.startsWith("key of "))
      sources.push(`~${hash(node.quasis.map((/** @type {Node} */ one) => one.value.raw).join("\n"))}`);
    return sources;
  }
}

exports.Inference = Inference;
