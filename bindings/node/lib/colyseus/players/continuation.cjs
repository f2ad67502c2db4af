// Reads from its source what a hook does after its wait for a reconnection. A suspended function cannot be saved, so a
// move runs the hook again up to that wait. The second run can take another path, or get other values.
//
// Invariant: in doubt, a hook counts as having code after its wait, which needs the values of its first run.
"use strict";

const { isNative, textOf } = require("../../graph/reflect/source.cjs");
const { Syntax, enclosing, isFunction } = require("../../graph/reflect/syntax.cjs");

/** A function without statements. It may have comments. */
const EMPTY_FUNCTION = /^(\w+\s*=>|\(\w*\)\s*=>|function\s*\(\w*\))\s*\{(\s|\/\/.*\n|\/\*([^*]|\*(?!\/))*\*\/)*\}$/;
const UNKNOWN = { goesOn: true, endsWithWait: false, usesLocals: true };
const NOTHING = { goesOn: false, endsWithWait: false, usesLocals: false };

/** @typedef {import("../../graph/reflect/syntax.cjs").Node} Node */

/** @type {WeakMap<Function, typeof UNKNOWN>} */
const continuations = new WeakMap();

/** @param {Node} block @returns {Node[]} */
const statementsOf = (block) => block.body.filter((/** @type {Node} */ { type }) => type !== "EmptyStatement");

/** Returns whether no code of its function runs after `statement`, even if that throws. @param {Node} statement @returns {boolean} */
function isLast(statement) {
  const { parent } = statement;
  if (isFunction(parent)) return true;
  if (parent.type === "BlockStatement") return statementsOf(parent).at(-1) === statement && isLast(parent);
  if (parent.type !== "TryStatement") return parent.type === "IfStatement" && isLast(parent);
  return !parent.finalizer && statementsOf(parent.handler.body).length === 0 && isLast(parent);
}

/** Returns whether a variable is the object of a plain assignment, as in `player.isAway = true`. @param {Node} name */
const isWrittenThrough = ({ parent, role }) =>
  role === "object" && parent.role === "left" && parent.parent.operator === "=";

/**
 * Returns whether the code after a hook's waits may read an object that a variable has got before them.
 *
 * @param {Syntax} syntax
 * @param {Node} hook
 * @param {Node[]} waits
 */
function usesLocals(syntax, hook, waits) {
  const [first, last] = [waits[0], waits[waits.length - 1]];
  const isParameter = (/** @type {Node} */ name) => syntax.bindings.get(name)?.defs[0].node === hook;
  return [...new Set(syntax.bindings.values())].some((binding) => {
    if (!binding || isParameter(binding.identifiers[0]) || binding.defs[0].node.end > last.start) return false;
    /** @type {Node[]} */
    const uses = binding.references.map(({ identifier }) => identifier);
    const later = uses.filter(({ start }) => start > first.end);
    const { init } = binding.defs[0].node;
    const isSessionId = init?.property?.name === "sessionId" && isParameter(init.object);
    if (later.length === 0 || (isSessionId && !uses.some((use) => syntax.assigned.has(use)))) return false;
    // If the second run finds no such object, it fails at the earlier assignment, which refuses the move.
    return !later.every(isWrittenThrough) || !uses.some((use) => use.start < first.start && isWrittenThrough(use));
  });
}

/** @param {string} text the source of a hook */
function analyze(text) {
  const syntax = new Syntax(text);
  const hook = /** @type {Node} */ (syntax.nodes.find(isFunction));
  const waits = syntax.nodes.filter(({ type }) => type === "AwaitExpression");
  const isSimple = (/** @type {Node} */ wait) =>
    wait.argument.callee?.property?.name === "allowReconnection" &&
    enclosing(wait, (node) => isFunction(node) || /^(For|While|DoWhile)/.test(node.type)) === hook;
  if (waits.length === 0 || !waits.every(isSimple)) return UNKNOWN;
  const endsWithWait = waits.every(({ parent }) => parent.type === "ExpressionStatement" && isLast(parent));
  return { goesOn: !endsWithWait, endsWithWait, usesLocals: usesLocals(syntax, hook, waits) };
}

/** @param {Function} hook */
function continuationOfHook(hook) {
  try {
    if (!continuations.has(hook)) continuations.set(hook, analyze(textOf(hook)));
  } catch {
    // The parser does not know the hook's syntax.
    continuations.set(hook, UNKNOWN);
  }
  return continuations.get(hook) ?? UNKNOWN;
}

/**
 * Describes the game's code behind a `then` or `catch` on the result of `allowReconnection`.
 *
 * @param {any[]} handlers the arguments of that call, which are native functions for an `await`
 * @param {Function | undefined} hook the `onDrop` or `onLeave` of the game's class
 */
function continuationOf(handlers, hook) {
  const texts = handlers.filter((handler) => typeof handler === "function").map(textOf);
  if (texts.every((text) => EMPTY_FUNCTION.test(text))) return NOTHING;
  return hook && texts.every(isNative) ? continuationOfHook(hook) : UNKNOWN;
}

/** Does what is left of a hook that ends with its wait. @param {unknown} reconnection */
async function waitFor(reconnection) {
  try {
    await reconnection;
  } catch {
    // The seat has expired.
  }
}

/**
 * Returns whether the state has lost an object without getting an equal one. Some games rebuild their state at each change,
 * and a second run of their hook finds the copy.
 *
 * @param {Set<object>} before
 * @param {Set<object>} after
 */
function hasLost(before, after) {
  const describe = (/** @type {object} */ object) => `${object.constructor.name} ${JSON.stringify(object)}`;
  const removed = [...before].filter((object) => !after.has(object));
  if (removed.length === 0) return false;
  try {
    const added = new Set([...after].filter((object) => !before.has(object)).map(describe));
    return removed.some((object) => !added.has(describe(object)));
  } catch {
    // An object has no JSON, as with a cycle.
    return true;
  }
}

module.exports = { continuationOf, hasLost, waitFor };
