// Finds the game loops that take their time step from the wall clock, as in `step(now - last); last = now`. That clock
// runs on while a room is paused, so such a loop plays the whole pause in one step.
//
// The result only causes a warning. A difference that the code compares, limits or logs is not reported, because
// cooldowns, rate limits and statistics have the same form.
"use strict";

const { calleeOf, inner, valueOf } = require("../reflect/expressions.cjs");
const { enclosing, isFunction } = require("../reflect/syntax.cjs");

const READS_WALL_CLOCK = /^(Date\.now\(\)|\+?newDate(\(\))?|\(?newDate(\(\))?\)?\.getTime\(\))$/;
const HARMLESS_CALLS = /^(min|clamp\w*|log|debug|info|warn|error)$/i;
const ALIASES_MAX = 3;

/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/** @typedef {import("../reflect/syntax.cjs").Syntax} Syntax */

/** @param {Syntax} syntax @param {Node} node */
const isWallTime = (syntax, node) =>
  READS_WALL_CLOCK.test(syntax.textOf(valueOf(syntax, node)).replace(/\/\*.*?\*\/|\s/g, ""));

/**
 * Returns whether a value, or one that is computed from it, is compared, limited or logged.
 *
 * @param {Syntax} syntax
 * @param {Node} node
 * @returns {boolean}
 */
function isHarmless(syntax, { parent, role }, depth = 0) {
  if (!parent || isFunction(parent) || parent.type.endsWith("Statement")) return false;
  if (/^[<>]=?$/.test(parent.operator ?? "") || HARMLESS_CALLS.test(calleeOf(parent))) return true;
  if (role !== "init") return isHarmless(syntax, parent, depth);
  const references = (depth < ALIASES_MAX && syntax.bindings.get(parent.id)?.references) || [];
  return references.some((one) => one.isRead() && isHarmless(syntax, one.identifier, depth + 1));
}

/**
 * Returns the source of each time step that comes from the wall clock.
 *
 * @param {import("../reflect/home.cjs").Home[]} homes
 */
function wallClockSteps(homes) {
  return homes
    .filter(({ text }) => text.includes("Date"))
    .flatMap(({ syntax }) => {
      const stamps = syntax.nodes.filter((node) => node.operator === "=" && isWallTime(syntax, node.right));
      const isStep = (/** @type {Node} */ node) =>
        stamps.some(
          (stamp) =>
            stamp.start > node.start &&
            syntax.textOf(stamp.left) === syntax.textOf(inner(node.right)) &&
            enclosing(stamp, isFunction) === enclosing(node, isFunction),
        );
      return syntax.nodes
        .filter((node) => node.type === "BinaryExpression" && node.operator === "-" && isStep(node))
        .filter((node) => isWallTime(syntax, node.left) && !isHarmless(syntax, node))
        .map((node) => syntax.textOf(node));
    });
}

module.exports = { wallClockSteps };
