// Lists the module variables and static fields that a room type's code mentions, and whether it reads them.
//
// Invariant: a mention counts as a read unless its own syntax shows that the value goes nowhere. The results are
// remembered for each function, so that a later start needs no syntax tree.
"use strict";

const { scopeWith } = require("../../internals/node/inspector.cjs");
const { calleeOf, keyOf, outer } = require("../reflect/expressions.cjs");
const { pathOf } = require("../reflect/function-source.cjs");
const { remember } = require("../reflect/memo.cjs");
const { enclosing, isFunction } = require("../reflect/syntax.cjs");

/** The flags for what the code does with a variable. The higher a flag, the more of its data matters. */
const USE = {
  /** It gives the variable another value. */
  ASSIGNS: 1,
  /** It calls a method, which only a built-in collection is known to answer with a mere write. */
  CALLS: 2,
  READS: 4,
  /** It uses a result without awaiting it. A library's object that is only called or awaited keeps its data elsewhere. */
  READS_AT_ONCE: 8,
};
const GLOBAL = /^global(This)?$/;
const WRITING_METHODS = new Set(["push", "unshift", "add", "set", "delete", "clear"]);

/** @typedef {import("./game-code.cjs").GameCode} GameCode */
/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/**
 * @typedef {object} Variable
 * @property {string} name
 * @property {any} first its value at the start
 * @property {number} uses flags of `USE`
 * @property {Home} [home] a function that mentions it. An option of `define` has none, nor has a whole class.
 * @property {string[]} path leads from a variable of `home` to the value
 * @property {Set<string>} [named] the static fields of a class that are variables of their own
 */

/** Returns whether nothing gets the value of an expression. @param {Node} expression @returns {boolean} */
function isUnused(expression) {
  const { parent, role } = outer(expression);
  if (parent.type === "LogicalExpression" || parent.type === "ConditionalExpression")
    return role !== "left" && role !== "test" && isUnused(parent);
  return /^(ExpressionStatement|SequenceExpression)$/.test(parent.type) || parent.operator === "void";
}

/** Returns the largest expression that only computes a number or a text from a value. @param {Node} node @returns {Node} */
function formulaAround(node) {
  const { parent, role } = outer(node);
  const hasDefault = role === "left" && parent.type === "LogicalExpression" && parent.right.type === "Literal";
  return hasDefault || /^(Binary|Update|TemplateLiteral)/.test(parent.type) ? formulaAround(parent) : outer(node);
}

/** Returns whether a value goes only to the console or back into its variable. @param {Home} home @param {Node} node @param {string} path */
function staysOutOfPlay({ syntax }, node, path) {
  const { parent, role } = formulaAround(node);
  let holder = role === "arguments" ? parent.callee.object : role === "right" && parent.operator === "=" && parent.left;
  if (!holder || !isUnused(parent)) return false;
  if (role === "arguments" && calleeOf(parent) !== "set") return pathOf(syntax, holder) === "console";
  while (holder && pathOf(syntax, holder) !== path) holder = holder.object;
  return Boolean(holder);
}

/** Returns the flags of one mention, with the accesses and calls that follow it. @param {Home} home @param {Node} start @param {string} path */
function useOf(home, start, path) {
  let node = outer(start);
  /** @type {string[]} */
  const methods = [];
  while (node.role === "object" || (node.role === "callee" && node.parent.type === "CallExpression")) {
    if (node.role === "callee") methods.push(calleeOf(node.parent));
    node = outer(node.parent);
  }
  const { parent, role } = node;
  const isTarget =
    (role === "left" && parent.type === "AssignmentExpression") || /^(\+\+|--|delete)$/.test(parent.operator ?? "");
  const isDropped = isUnused(isTarget ? parent : node);
  const isRead = isDropped
    ? !methods.every((name) => WRITING_METHODS.has(name))
    : !(methods.every((name) => name === "get") && staysOutOfPlay(home, node, path));
  const isReturned = role === "body" || parent.type === "ReturnStatement";
  const isAwaited =
    parent.type === "AwaitExpression" ||
    methods.some((name) => name === "then" || name === "catch") ||
    (isReturned && methods.length > 0 && enclosing(node, isFunction)?.async);
  return (
    (isRead ? USE.READS : 0) |
    (isRead && !isDropped && !isAwaited ? USE.READS_AT_ONCE : 0) |
    (home.syntax.assigned.has(start) || (isTarget && node === outer(start)) ? USE.ASSIGNS : 0) |
    (methods.length > 0 ? USE.CALLS : 0)
  );
}

/** Returns the name of the module variable or static field that a node is, if any. @param {Home} home @param {Node} node @param {GameCode} game */
function variableAt(home, node, game) {
  const key = node.type === "MemberExpression" ? keyOf(node) : undefined;
  if (key === undefined && !(home.syntax.bindings.has(node) && !home.syntax.bindings.get(node))) return undefined;
  const holder = key === undefined ? undefined : home.resolve(node.object);
  if (key && !holder && GLOBAL.test(pathOf(home.syntax, node.object) ?? "")) return `globalThis.${key}`;
  const isStatic = holder !== undefined && game.homeOf(holder.value) && key !== "prototype";
  if (key !== undefined && !holder?.isModule && !isStatic) return undefined;
  const found = home.resolve(node);
  if (!found) return isStatic ? `${holder.name}.${key}` : undefined;
  const isCode = typeof found.value === "function" && !home.syntax.assigned.has(node);
  return found.isModule || isCode ? undefined : found.name;
}

/** Returns whether a node may reach a static field in a way that `variableAt` cannot follow. @param {Node} node */
function hidesStatic(node) {
  if (node.type === "MemberExpression") return keyOf(node) === "constructor" && node.role === "object";
  if (node.type === "ThisExpression") return Boolean(enclosing(node, (outside) => outside.static));
  return Boolean(node.static && keyOf(node)?.startsWith("#"));
}

/** Returns the variables that one function mentions. @param {Home} home @param {GameCode} game */
const usesOf = (home, game) =>
  remember(`uses ${game.keyOf(home)}`, () => {
    /** @type {Map<string, [path: string, name: string, uses: number]>} */
    const found = new Map();
    for (const node of home.syntax.nodes.slice(1)) {
      const name = variableAt(home, node, game);
      const path = name && pathOf(home.syntax, node);
      if (name && path) found.set(path, [path, name, (found.get(path)?.[2] ?? 0) | useOf(home, node, path)]);
    }
    return { mentions: [...found.values()], hidesStatics: home.syntax.nodes.some(hidesStatic) };
  });

/** @param {GameCode} game @returns {Variable[]} */
function variablesOf(game) {
  /** The variables by the scope or class that has them. @type {Map<unknown, Map<string, Variable>>} */
  const owners = new Map();
  for (const home of game.homes) {
    for (const [text, name, uses] of usesOf(home, game).mentions) {
      const path = text.split("\n");
      const owner = path.length > 1 ? home.lookUp(path.slice(0, -1).join("\n"))?.value : scopeWith(home.scopes, text);
      const own = owners.get(owner) ?? new Map();
      const key = path[path.length - 1];
      const first = owner ? home.lookUp(text)?.value : Reflect.get(globalThis, key);
      if (!own.has(key)) own.set(key, { name, first, uses, home, path });
      // The calls of a function are not among the mentions.
      own.get(key).uses |= uses | (typeof own.get(key).first === "function" ? USE.READS : 0);
      owners.set(owner, own);
    }
  }
  // The code can reach any other static field through another name for its class, or through a subclass.
  const classes = game.homes.flatMap((home) => {
    const { code, name, tables, text } = home;
    // A compiler may also hide a static field, in a weak map.
    if (usesOf(home, game).hidesStatics || tables.some((table) => table.has(code)))
      return { name, first: code, uses: USE.READS | USE.READS_AT_ONCE, path: [] };
    if (!text.startsWith("class") && Object.keys(code).length === 0) return [];
    return { name, first: code, uses: USE.READS, path: [], named: new Set(owners.get(code)?.keys()) };
  });
  return [...[...owners.values()].flatMap((own) => [...own.values()]), ...classes];
}

module.exports = { USE, usesOf, variablesOf };
