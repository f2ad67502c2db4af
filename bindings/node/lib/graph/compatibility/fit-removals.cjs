// Decides whether the data of a field that a release of the game has removed may live on in one that it has added.
//
// Another type is no proof: each player's `isReady` may have become the room's `readyCount`. So the new field must also
// be one that the play so far would have left as it is.
"use strict";

const { calleeOf, inner } = require("../reflect/expressions.cjs");
const { hasIdentity, kindOf } = require("../reflect/values.cjs");

const PRIMITIVES = ["boolean", "number", "string"];
const STARTS_TIMER = /^(setTimeout|setInterval|after|every)$/;

/** @typedef {import("../analyze/facts.cjs").Write} Write */
/** @typedef {Pick<import("./fit.cjs").Fit, "facts" | "holdings">} Context */

/** Returns the value that a write assigns, if that is a constant. @param {Write} write @returns {{ value?: any } | undefined} */
function constantOf(write, value = write.value) {
  if (write.isUpdate) return undefined;
  const node = value && inner(value);
  if (!node || node.name === "undefined" || node.operator === "void") return { value: undefined };
  if (node.type !== "UnaryExpression")
    return node.type === "Literal" ? { value: node.value } : write.home.resolve(node);
  const operand = ["!", "-"].includes(node.operator) ? constantOf(write, node.argument) : undefined;
  return operand && { value: node.operator === "!" ? !operand.value : -operand.value };
}

/** Returns the functions that run only after a player has left or dropped. @param {Context["facts"]} facts */
function placesOfLeaves(facts) {
  const leaving = facts.reachedFrom(["onLeave", "onDrop"]);
  for (const place of facts.reachedFrom(facts.saved.places.filter((one) => !leaving.has(one)))) leaving.delete(place);
  return leaving;
}

/**
 * Returns the first of the `added` fields that may be the new place of the field `key` of `objects`.
 *
 * @param {Context} context
 * @param {string} key
 * @param {any[]} objects
 * @param {string[]} added
 */
function successorOf({ facts, holdings }, key, objects, added) {
  const old = objects[0]?.[key];
  const prototypes = new Set(objects.map((one) => Object.getPrototypeOf(one)));
  const alike = [...objects, ...holdings.objects().filter((one) => prototypes.has(Object.getPrototypeOf(one)))];
  // What tells the objects apart could be kept in any form. A private field cannot be read here.
  if (key[0] === "#" || hasIdentity(old) || alike.some((one) => one[key] !== old)) return added[0];
  // A leave would have set one player's object apart from the others. A field of the whole room gives no such sign.
  const areElements = objects.every((one) => /[[(]/.test(holdings.pathOf(one)));
  const leaving = areElements ? placesOfLeaves(facts) : new Set();
  return added.find((field) => {
    const name = field.replace(/^this\./, "");
    const held = holdings.valuesOf(name);
    const present = held[0]?.value;
    const kinds = PRIMITIVES.filter((one) => one === kindOf(present) || facts.saved.kinds.includes(`${name}:${one}`));
    const writes = facts.writes.filter((write) => write.name === name);
    const isOfSameClass = objects.some(
      (one) => name in one || writes.some(({ isOwn, home }) => isOwn && home.Class === one.constructor),
    );
    const isIdle = (/** @type {Write} */ write) => {
      const constant = constantOf(write);
      if (constant && (constant.value ?? null) === (present ?? null)) return true;
      return leaving.has(write.place) && (kinds.length > 0 || STARTS_TIMER.test(calleeOf(write.value)));
    };
    return (
      isOfSameClass ||
      kinds.includes(kindOf(old)) ||
      name.endsWith("[]") ||
      held.some(({ value }) => hasIdentity(value) || value !== present) ||
      facts.firstValues.get(name)?.some((text) => text !== JSON.stringify(present)) ||
      !writes.every(isIdle)
    );
  });
}

module.exports = { constantOf, successorOf };
