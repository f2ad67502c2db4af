// Inspects the new callbacks of a room's tasks before its periodic save, so that the game can run in between. A game
// with a timer for each bullet has many, and each takes as long as saving fifty objects.
"use strict";

const { inspectAll, uninspected } = require("../../graph/serialize/functions.cjs");

/** How many callbacks one step inspects, which takes about a millisecond. */
const STEP = 12;

/**
 * Returns the steps that would spare the next save of a room from inspecting. The save does not depend on them.
 *
 * @param {import("../tasks/activity.cjs").Activity} activity
 * @param {import("../../graph/serialize/classes.cjs").Classes} classes
 * @returns {Array<() => void>}
 */
function stepsAhead(activity, classes) {
  if (activity.tasks.size <= STEP) return [];
  const tasks = activity.active().filter(({ isFixed }) => !isFixed);
  const callbacks = uninspected(
    tasks.map(({ callback }) => callback),
    classes,
  ).filter((one) => !classes.closures.mayChange(one));
  return Array.from({ length: Math.ceil(callbacks.length / STEP) }, (_, at) => () => {
    try {
      inspectAll(callbacks.slice(at * STEP, (at + 1) * STEP), classes);
    } catch {
      // The save meets the same error, and reports it.
    }
  });
}

module.exports = { stepsAhead };
