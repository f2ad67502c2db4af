// Finds the types of room that need `holdOutput`. A crash sets a room and its state back, but not what its players have
// learned from messages. A real-time game soon sends newer ones, while a turn-based game may wait for ever.
//
// The result only causes a warning. Holding output by default would make each move wait for an upload, which is billed.
"use strict";

const { calleeOf, valueOf } = require("../../graph/reflect/expressions.cjs");

const SENDS = ["send", "sendBytes", "broadcast", "broadcastBytes"];
const STARTS_LOOP = ["setSimulationInterval", "setTimestep", "setFixedTimestep", "setInterval"];
/** A timer with this period or more is a clock for turns, and no game loop. */
const SLOW_MS = 500;
const TERMS_DEPTH_MAX = 4;

/** @typedef {import("../../graph/reflect/home.cjs").Home} Home */
/** @typedef {import("../../graph/reflect/syntax.cjs").Node} Node */

/** Returns the value of a constant period, or NaN. @param {Home} home @param {Node | undefined} expression @returns {number} */
function periodOf(home, expression, depth = 0) {
  if (!expression || depth > TERMS_DEPTH_MAX) return NaN;
  const node = valueOf(home.syntax, expression);
  const side = (/** @type {Node} */ term) => periodOf(home, term, depth + 1);
  if (node.operator === "*") return side(node.left) * side(node.right);
  if (node.operator === "/") return side(node.left) / side(node.right);
  const value = node.value ?? home.resolve(node)?.value;
  return typeof value === "number" ? value : NaN;
}

/** Returns whether code starts a repeating timer that is not known to be slow. @param {Home} home */
const startsLoop = (home) =>
  STARTS_LOOP.some((name) => home.text.includes(name)) &&
  home.syntax.nodes.some(
    (node) => STARTS_LOOP.includes(calleeOf(node)) && !(periodOf(home, node.arguments[1]) >= SLOW_MS),
  );

/**
 * Returns whether a room's code has no game loop, and sends messages, but none from `onReconnect`.
 *
 * @param {import("../../graph/serialize/classes.cjs").Classes} classes
 */
function reliesOnMessages({ facts, program }) {
  if (!SENDS.some((name) => facts.reads.has(name)) || program.gameHomes.some(startsLoop)) return false;
  const onReturn = facts.mentionedIn(facts.reachedFrom(["onReconnect"]));
  return !SENDS.some((name) => onReturn.has(name));
}

module.exports = { reliesOnMessages };
