// Records the `this` of arrow functions that a room's helper objects pass to timers and handlers, as in
// `clock.setTimeout(() => this.next())`.
//
// Restoring such a callback needs its `this`, which the inspector does not expose. So each game method that contains
// such a call is wrapped to record its `this`: in a variable if it passes each callback on before it returns, and
// otherwise in the async context, which is slower.
"use strict";

const { scopes } = require("./scopes.cjs");
const { calleeOf } = require("../../graph/reflect/expressions.cjs");
const { isNative, textOf, wordsIn, wrapped } = require("../../graph/reflect/source.cjs");
const { Syntax, enclosing, isFunction } = require("../../graph/reflect/syntax.cjs");

const STARTS_TIMER = /^set(Timeout|Interval)$/;
const STARTS_TASK = /^(setTimeout|setInterval|setSimulationInterval|set(Fixed)?Timestep|onMessage|subscribe|on|once)$/;

/** The `this` and the source text of the running method that has a plain wrapper. @type {{ self: any, text: string }} */
const current = { self: undefined, text: "" };

/**
 * Runs `code` in an async context whose receiver takes the place of any other.
 *
 * @param {import("./scopes.cjs").Scope} scope
 * @param {() => any} code
 */
function runWithReceiver(scope, code) {
  const { text } = current;
  current.text = "";
  try {
    return scopes.run(scope, code);
  } finally {
    current.text = text;
  }
}

/** Returns the `this` of a callback that the running code has just made, if it is known. @param {Function} callback */
function thisOf(callback) {
  return [current, scopes.getStore()?.receiver].find((one) => one?.text && one.text.includes(textOf(callback)))?.self;
}

/** Returns whether each function in a method that uses `this` goes to a timer before the method returns. @param {string} text */
function startsTimersAtOnce(text) {
  const { nodes, root } = new Syntax(text);
  const method = isFunction(root) ? root : root.value;
  if (!method || method.async || method.generator) return false;
  return nodes.every((node) => {
    if (node.type !== "ThisExpression") return true;
    const outermost = enclosing(node, (one) => isFunction(one) && enclosing(one, isFunction) === method);
    return !outermost || STARTS_TIMER.test(calleeOf(outermost.parent));
  });
}

/**
 * Returns whether a method both registers a timer, handler or listener, and has an arrow function that uses `this`.
 *
 * @param {Function} method
 */
function mayGiveAwayThis(method) {
  const text = textOf(method);
  // Most methods need no parsing.
  if (!text.includes("=>") || ![...wordsIn(text)].some((word) => STARTS_TASK.test(word))) return false;
  const { nodes } = new Syntax(text);
  const isInArrow = (/** @type {import("../../graph/reflect/syntax.cjs").Node} */ node) =>
    enclosing(node, isFunction)?.type === "ArrowFunctionExpression";
  return (
    nodes.some((node) => STARTS_TASK.test(calleeOf(node))) &&
    nodes.some((node) => node.type === "ThisExpression" && isInArrow(node))
  );
}

/** @param {Function} method */
function noting(method) {
  const text = textOf(method);
  /** @this {object} @param {unknown[]} words */
  function plain(...words) {
    const { self: outerSelf, text: outerText } = current;
    current.self = this;
    current.text = text;
    try {
      return method.apply(this, words);
    } finally {
      current.self = outerSelf;
      current.text = outerText;
    }
  }
  /** @this {object} @param {unknown[]} words */
  function lasting(...words) {
    const scope = scopes.getStore();
    return scope
      ? runWithReceiver({ ...scope, receiver: { self: this, text } }, () => method.apply(this, words))
      : method.apply(this, words);
  }
  const wrapper = startsTimersAtOnce(text) ? plain : lasting;
  wrapped.set(wrapper, method);
  return Object.defineProperties(wrapper, { name: { value: method.name }, length: { value: method.length } });
}

/** @param {import("../../graph/analyze/program.cjs").Program} program @param {Function} Room whose subclasses need no wrapping */
function watchReceivers(program, Room) {
  for (const { Class, code } of program.unreadable ? [] : program.gameHomes) {
    const { prototype } = Class;
    if (!prototype || code !== Class || prototype instanceof Room) continue;
    for (const [name, { value, writable }] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
      if (
        name === "constructor" ||
        !writable ||
        typeof value !== "function" ||
        isNative(textOf(value)) ||
        !mayGiveAwayThis(wrapped.get(value) ?? value)
      )
        continue;
      if (!wrapped.has(value)) prototype[name] = noting(value);
      program.alias(prototype[name], wrapped.get(prototype[name]));
    }
  }
}

module.exports = { runWithReceiver, thisOf, watchReceivers };
