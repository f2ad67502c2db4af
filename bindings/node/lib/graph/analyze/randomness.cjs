// Finds the data that a room's creation derives from a random value, a time or the room's id, and that is therefore meant
// to differ in each room. It follows values through variables, fields, parameters, results and conditions.
//
// Fields and functions are identified by name alone. So the result may decide about a warning, but never about a move.
"use strict";

const { calleeOf, inner, keyOf, storeOf } = require("../reflect/expressions.cjs");
const { placeOf } = require("./function-facts.cjs");
const { enclosing, isFunction } = require("../reflect/syntax.cjs");
const { listAt } = require("../reflect/values.cjs");

const RANDOM = /random|shuffle|uuid|nanoid|generateId|\bnow\(|new Date\(\)|hrtime|uptime|\.(roomId|currentTime)\b/i;
const MUTATES = /^(push|unshift|add|set|splice|fill|sort)$/;

/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/** @typedef {import("../reflect/syntax.cjs").Syntax} Syntax */
/**
 * Something that holds a value: a local variable's binding or `<name>`, a field's `name`, all below it as `name.*`, a
 * function's result as `name()`, or its parameter as `name(0)`.
 *
 * @typedef {unknown} Slot
 */

/** @param {Node} node */
const calledName = (node) => (node.callee ? (keyOf(inner(node.callee)) ?? inner(node.callee).name) : undefined);

/** Returns the slots that change with an assignment to `target`. @param {Syntax} syntax @param {Node} target @returns {Slot[]} */
function slotsWritten(syntax, target) {
  const parts = target.elements ?? target.properties ?? target.declarations;
  if (parts)
    return parts.flatMap((/** @type {Node} */ one) => (one ? slotsWritten(syntax, one.value ?? one.id ?? one) : []));
  let field;
  let root = inner(target.left ?? target);
  for (; root.object; root = inner(root.object)) field ??= keyOf(root);
  return [field ?? (root.name && `<${root.name}>`), syntax.bindings.get(root)].filter(Boolean);
}

/** Returns the slots that an expression reads. `RANDOM` stands for chance itself. @param {Syntax} syntax @param {Node} expression @returns {Slot[]} */
function slotsRead(syntax, expression) {
  if (RANDOM.test(syntax.textOf(expression))) return [RANDOM];
  return syntax.within(expression).flatMap((node) => {
    if (node.callee) return `${calledName(node)}()`;
    // In `this.state.size`, the other fields of the state do not matter.
    const isPassed = node.role === "object" && keyOf(node.parent) && node.parent.role !== "callee";
    return /** @type {Slot} */ (node.object && !isPassed ? keyOf(node) : syntax.bindings.get(node)) ?? [];
  });
}

class Randomness {
  /** For each slot, the functions that return the slots from which it gets a value. @type {Map<Slot, Array<() => Slot[]>>} */
  #sources = new Map();
  /** The names of the game's own functions and classes. */
  #own;

  /** @param {Pick<import("../serialize/classes.cjs").Classes, "facts">} classes */
  constructor({ facts }) {
    this.#own = new Set(facts.saved.places);
    const creating = facts.reachedFrom(["constructor", "onCreate"]);
    for (const home of facts.homesWith(creating))
      for (const node of home.syntax.nodes) if (creating.has(placeOf(home, node))) this.#read(home, node);
  }

  /** Returns whether chance decides the value at a path, such as `this.state.tiles` or a variable's name. @param {string} path */
  decides(path) {
    const names = path.split(".").map((name, at) => (at === 0 ? `<${name}>` : name));
    /** @type {Set<Slot>} */
    const slots = new Set([names.pop(), ...names.map((name) => `${name}.*`)]);
    for (const slot of slots) {
      for (const source of this.#sources.get(slot) ?? []) for (const other of source()) slots.add(other);
      if (slots.has(RANDOM)) return true;
    }
    return false;
  }

  /** Notes where a node passes values. @param {import("../reflect/home.cjs").Home} home @param {Node} node */
  #read(home, node) {
    const { syntax } = home;
    const flow = (/** @type {Slot[]} */ slots, /** @type {Node[]} */ ...values) => {
      for (let at = node.parent; at && !isFunction(at); at = at.parent) if (at.test) values.push(at.test);
      for (const slot of slots) listAt(this.#sources, slot).push(() => values.flatMap((one) => slotsRead(syntax, one)));
    };
    const assign = (/** @type {Slot[]} */ slots, /** @type {Node} */ value) => {
      flow(slots, value);
      // The code of a library is not followed, so its arguments may decide each field of its result.
      const isForeign = value.callee && !this.#own.has(calledName(value)) && !value.arguments[0]?.properties;
      if (isForeign && typeof slots[0] === "string") flow([`${slots[0]}.*`], value);
    };
    const store = storeOf(syntax, node);
    if (store?.isOwn && store.value) assign([store.name], store.value);
    else if (/^(AssignmentExpression|AssignmentPattern|ForOfStatement)$/.test(node.type))
      assign(slotsWritten(syntax, node.left), node.right);
    else if (node.type === "VariableDeclarator" && node.init) assign(slotsWritten(syntax, node.id), node.init);
    else if (node.parent?.type === "ObjectExpression" && keyOf(node)) assign([keyOf(node)], node.value);
    else if (node.type === "ReturnStatement" && node.argument) flow([`${placeOf(home, node)}()`], node.argument);
    if (node.role === "body" && node.parent.expression) flow([`${placeOf(home, node)}()`], node);
    const around = enclosing(node, isFunction);
    if (around?.params.includes(node)) {
      const name = around.parent?.kind === "constructor" ? home.code.name : placeOf(home, node);
      // A callback, as of `forEach`, gets its arguments from the receiver.
      const receiver = around.parent?.callee?.object;
      const source = () => (receiver ? slotsRead(syntax, receiver) : [`${name}(${around.params.indexOf(node)})`]);
      for (const slot of slotsWritten(syntax, node)) listAt(this.#sources, slot).push(source);
    }
    if (!node.callee) return;
    for (const [at, argument] of node.arguments.entries()) flow([`${calledName(node)}(${at})`], argument);
    const { object } = inner(node.callee);
    if (object && MUTATES.test(calleeOf(node))) flow(slotsWritten(syntax, object), ...node.arguments);
    if (/shuffle/i.test(calleeOf(node)) && node.arguments[0]) flow(slotsWritten(syntax, node.arguments[0]), node);
  }
}

module.exports = { Randomness };
