// Records the `this` of arrow functions that a room's helper objects pass to timers and handlers, as in
// `clock.setTimeout(() => this.next())`.
//
// Restoring such a callback needs its `this`, which the inspector does not expose. So each game method that contains
// such a call is wrapped to record its `this`: in a variable if it passes each callback on before it returns, and
// otherwise in the async context, which is slower.
"use strict";

const { scopes } = require("./scopes.cjs");
const { calleeOf } = require("../../graph/reflect/expressions.cjs");
const { remember } = require("../../graph/reflect/memo.cjs");
const { digestOf, isNative, textOf, wrapped } = require("../../graph/reflect/source.cjs");
const { Syntax, enclosing, isFunction } = require("../../graph/reflect/syntax.cjs");

const STARTS_TIMER = /^set(Timeout|Interval)$/;
const STARTS_TASK = /^(setTimeout|setInterval|setSimulationInterval|set(Fixed)?Timestep|onMessage|subscribe|on|once)$/;
const MAY_START_TASK = new RegExp(`\\b${STARTS_TASK.source.slice(1, -1)}\\b`);

/** @typedef {import("../../graph/analyze/program.cjs").Program} Program */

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
 * @param {string} text
 */
function mayGiveAwayThis(text) {
  const { nodes } = new Syntax(text);
  const isInArrow = (/** @type {import("../../graph/reflect/syntax.cjs").Node} */ node) =>
    enclosing(node, isFunction)?.type === "ArrowFunctionExpression";
  return (
    nodes.some((node) => STARTS_TASK.test(calleeOf(node))) &&
    nodes.some((node) => node.type === "ThisExpression" && isInArrow(node))
  );
}

/** Returns the kind of wrapper that a method needs, if any. @param {Function} method */
function wrapperFor(method) {
  const text = textOf(method);
  // Most methods need no parsing.
  if (isNative(text) || !text.includes("=>") || !MAY_START_TASK.test(text)) return "";
  const choose = () => (!mayGiveAwayThis(text) ? "" : startsTimersAtOnce(text) ? "plain" : "lasting");
  return remember(`receiver ${digestOf(text)}`, choose);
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
  const wrapper = wrapperFor(method) === "plain" ? plain : lasting;
  wrapped.set(wrapper, method);
  return Object.defineProperties(wrapper, { name: { value: method.name }, length: { value: method.length } });
}

/** @type {WeakMap<Program, ReturnType<typeof findReceivers>>} */
const receivers = new WeakMap();

/** Returns the methods that need a wrapper. @param {Program} program @param {Function} Room whose subclasses need none */
function receiversIn(program, Room) {
  if (!receivers.has(program)) receivers.set(program, findReceivers(program, Room));
  return receivers.get(program) ?? [];
}

/** @param {Program} program @param {Function} Room */
function findReceivers(program, Room) {
  return (program.unreadable ? [] : program.gameHomes).flatMap(({ Class, code }) => {
    const { prototype } = Class;
    if (!prototype || code !== Class || prototype instanceof Room) return [];
    return Object.entries(Object.getOwnPropertyDescriptors(prototype))
      .filter(([name, { value, writable }]) => name !== "constructor" && writable && typeof value === "function")
      .filter(([, { value }]) => wrapperFor(wrapped.get(value) ?? value))
      .map(([name]) => ({ prototype, name }));
  });
}

/** @param {Program} program @param {Function} Room */
function watchReceivers(program, Room) {
  for (const { prototype, name } of receiversIn(program, Room)) {
    if (!wrapped.has(prototype[name])) prototype[name] = noting(prototype[name]);
    program.alias(prototype[name], wrapped.get(prototype[name]));
  }
}

module.exports = { receiversIn, runWithReceiver, thisOf, watchReceivers };
