// Reads from its source what a hook does after its wait for a reconnection. A suspended function cannot be saved, so a
// move runs the hook again up to that wait. The second run can take another path, or get other values.
//
// Invariant: in doubt, a hook counts as having code after its wait, which needs the values of its first run.
"use strict";

const { isNative, methodsOf, textOf } = require("../../graph/reflect/source.cjs");
const { Syntax, enclosing, isFunction } = require("../../graph/reflect/syntax.cjs");

/** A function without statements. It may have comments. */
const EMPTY_FUNCTION = /^(\w+\s*=>|\(\w*\)\s*=>|function\s*\(\w*\))\s*\{(\s|\/\/.*\n|\/\*([^*]|\*(?!\/))*\*\/)*\}$/;
const BARE_FUNCTION = /^\(?\w*\)?\s*=>\s*\{\s*\}$/;

/** @typedef {import("../../graph/reflect/syntax.cjs").Node} Node */
/**
 * @typedef {object} Continuation
 * @property {boolean} goesOn whether code follows the wait
 * @property {boolean} endsWithWait whether the hook awaits the reconnection, and nothing follows
 * @property {boolean} usesLocals whether that code reads variables from before the wait
 * @property {boolean} namesState whether the hook itself uses `state` before the wait, and so may depend on what it removes
 * @property {boolean} [awaitsCatch] whether it waits for the result of a `catch` or `then` on the reconnection
 */

/** @type {Continuation} */
const UNKNOWN = { goesOn: true, endsWithWait: false, usesLocals: true, namesState: true };
/** @type {Continuation} */
const NOTHING = { goesOn: false, endsWithWait: false, usesLocals: false, namesState: false };

/** @type {WeakMap<Function, Continuation>} */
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

/** @param {Node | undefined} node */
const isReconnection = (node) => node?.callee?.property?.name === "allowReconnection";

/** Returns whether a node awaits or continues `allowReconnection(…).catch(…)`. @param {Node} node */
function isAfterCatch(node) {
  const inner = node.type === "AwaitExpression" ? node.argument : node.object;
  return isReconnection(inner?.callee?.object);
}

/** @param {string} text the source of a hook @param {boolean} isAlone whether no other method can be the one that waits @returns {Continuation} */
function analyze(text, isAlone) {
  const syntax = new Syntax(text);
  const { nodes } = syntax;
  const hook = /** @type {Node} */ (nodes.find(isFunction));
  const waits = nodes.filter(({ type }) => type === "AwaitExpression");
  const isSimple = (/** @type {Node} */ wait) =>
    isReconnection(wait.argument) &&
    enclosing(wait, (node) => isFunction(node) || /^(For|While|DoWhile)/.test(node.type)) === hook;
  const delegates = nodes.some(
    (node) => node.type === "ReturnStatement" && node.argument && enclosing(node, isFunction) === hook,
  );
  if (!isAlone || delegates || waits.length === 0 || !waits.every(isSimple))
    return { ...UNKNOWN, awaitsCatch: nodes.some(isAfterCatch) };
  const endsWithWait = waits.every(({ parent }) => parent.type === "ExpressionStatement" && isLast(parent));
  const namesState = nodes.some(({ name, start }) => name === "state" && start < waits[waits.length - 1].start);
  return { goesOn: !endsWithWait, endsWithWait, usesLocals: usesLocals(syntax, hook, waits), namesState };
}

/** Returns whether no method of a game but its two hooks mentions `allowReconnection`. @param {any} prototype */
function keepsSeatsOnlyInHooks(prototype) {
  for (let at = prototype; at && !Object.hasOwn(at, "allowReconnection"); at = Object.getPrototypeOf(at)) {
    const others = methodsOf(at).filter(([, method]) => method !== prototype.onDrop && method !== prototype.onLeave);
    if (others.some(([, method]) => textOf(method).includes("allowReconnection"))) return false;
  }
  return true;
}

/** @param {any} prototype that of the game's class @param {"onDrop" | "onLeave"} name */
function continuationOfHook(prototype, name) {
  const hook = prototype[name];
  if (!hook) return UNKNOWN;
  try {
    if (!continuations.has(hook)) continuations.set(hook, analyze(textOf(hook), keepsSeatsOnlyInHooks(prototype)));
  } catch {
    // The parser does not know the hook's syntax.
    continuations.set(hook, UNKNOWN);
  }
  return continuations.get(hook) ?? UNKNOWN;
}

/**
 * Describes the game's code behind a `then` or `catch` on the result of `allowReconnection`.
 *
 * @param {any[]} handlers the arguments of that call. An `await` passes native functions without names.
 * @param {any} prototype that of the game's class
 * @param {"onDrop" | "onLeave"} name the running hook
 */
function continuationOf(handlers, prototype, name) {
  const ofHook = continuationOfHook(prototype, name);
  const given = handlers.filter((handler) => typeof handler === "function");
  if (given.length > 0 && given.every((handler) => isNative(textOf(handler)) && !handler.name)) return ofHook;
  const isIdle = (/** @type {string} */ text) =>
    BARE_FUNCTION.test(text) || (EMPTY_FUNCTION.test(text) && String(prototype[name]).includes(text));
  return given.map(textOf).every(isIdle) && !ofHook.awaitsCatch ? NOTHING : UNKNOWN;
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
 * Returns whether a waiting hook may need an object that it has taken out of the state. Some games rebuild their state at
 * each change, and a second run of their hook finds an equal copy.
 *
 * @param {Continuation} continuation
 * @param {Set<object>} before the objects of the state before the hook
 * @param {Set<object>} after those at its wait
 */
function needsRemoved({ namesState, usesLocals }, before, after) {
  const removed = [...before].filter((object) => !after.has(object));
  if (removed.length === 0 || !(namesState || usesLocals)) return false;
  if (namesState) return true;
  const describe = (/** @type {object} */ object) => `${object.constructor.name} ${JSON.stringify(object)}`;
  try {
    const added = new Set([...after].filter((object) => !before.has(object)).map(describe));
    return removed.some((object) => !added.has(describe(object)));
  } catch {
    // An object has no JSON, as with a cycle.
    return true;
  }
}

module.exports = { continuationOf, continuationOfHook, needsRemoved, waitFor };
