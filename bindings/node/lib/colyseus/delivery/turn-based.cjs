// Finds the types of room that need `holdOutput`. A crash sets a room and its state back, but not what its players have
// learned from messages. A real-time game soon sends newer ones, while a turn-based game may wait for ever.
//
// The result only causes a warning. Holding output by default would make each move wait for an upload, which is billed.
"use strict";

const SENDS = ["send", "sendBytes", "broadcast", "broadcastBytes"];
const STARTS_LOOP = ["setSimulationInterval", "setTimestep", "setFixedTimestep"];

/**
 * Returns whether a room's code has no game loop, and sends messages, but none from `onReconnect`.
 *
 * @param {import("../../graph/serialize/classes.cjs").Classes} classes
 */
function reliesOnMessages({ facts }) {
  const isUsed = (/** @type {string} */ name) => facts.reads.has(name);
  if (STARTS_LOOP.some(isUsed) || !SENDS.some(isUsed)) return false;
  const onReturn = facts.mentionedIn(facts.reachedFrom(["onReconnect"]));
  return !SENDS.some((name) => onReturn.has(name));
}

module.exports = { reliesOnMessages };
