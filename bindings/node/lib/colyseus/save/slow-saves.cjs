// Warns of a type of room whose saves block the event loop for more than a frame, and says what takes the time.
"use strict";

const { boundOf } = require("../../graph/serialize/functions.cjs");
const { GraphSize } = require("../../graph/serialize/size.cjs");
const { excerpt } = require("../../graph/reflect/source.cjs");
const { listAt } = require("../../graph/reflect/values.cjs");
const { showBytes } = require("./cluster-limits.cjs");
const { largestOf } = require("./size-guard.cjs");
const { warnOnce } = require("../../warnings.cjs");

const FRAME_MS = 1_000 / 60;
/** A warning is emitted once consecutive slow saves have exceeded `FRAME_MS` by this much in total. */
const OVERRUN_MAX_MS = 100;
/** Saving an object takes about as long as copying this many bytes. */
const BYTES_PER_OBJECT = 1_000;

/**
 * The work of one save.
 *
 * @typedef {object} Costs
 * @property {import("../../graph/serialize/writer.cjs").Writer} writer
 * @property {import("../../graph/analyze/closures.cjs").Inspections} inspections
 * @property {number} besideMs the time for the checks of what is outside the room
 */

/** @param {Costs} costs */
function blameFunctions({ writer, inspections }) {
  /** @type {Map<string, Function[]>} */
  const alike = new Map();
  for (const callback of inspections.callbacks) listAt(alike, excerpt(callback)).push(callback);
  const [text, all] = [...alike].reduce((most, one) => (one[1].length > most[1].length ? one : most));
  const variables = boundOf(all[0]) ? [] : writer.classes.closures.describe(all[0]).variables;
  const changing = variables.find(({ isMutable, value }) => isMutable || value === undefined);
  const cause = changing
    ? `${all.length} functions ${text} again, because their variable '${changing.name}' may change`
    : `${all.length} new functions ${text}`;
  return `It has to inspect ${cause}. Keep their values in fields, or pass them as a timer's arguments, as in clock.setTimeout((id) => …, ms, id)`;
}

/** @param {Costs} costs */
function blameField({ writer }) {
  /** Timers with the same callback have the same name, and count together. @type {Map<string, import("../../graph/serialize/size.cjs").Field>} */
  const sums = new Map();
  for (const { name, bytes, objects } of new GraphSize(writer, Infinity).fields) {
    const sum = sums.get(name);
    sums.set(name, { name, bytes: bytes + (sum?.bytes ?? 0), objects: objects + (sum?.objects ?? 0) });
  }
  const { name, objects, bytes } = largestOf([...sums.values()], (sum) => sum.bytes + sum.objects * BYTES_PER_OBJECT);
  return `Its largest field is ${name}, with ${objects} objects and at least ${showBytes(bytes)}. If it never changes, and onCreate makes it without random values, name it in 'leaveOut'; else save less with onCacheRoom and onRestoreRoom`;
}

/** Describes the largest share of a save's time, with a remedy. @param {Costs} costs @param {number} ms the whole time */
function causeOf(costs, ms) {
  const { inspections, besideMs } = costs;
  if (ms - inspections.ms - besideMs >= Math.max(inspections.ms, besideMs)) return blameField(costs);
  if (inspections.ms > besideMs) return blameFunctions(costs);
  return "It has to check the data and timers of the game's modules for changes. Keep less in modules that the room's code may change, or use onCacheRoom and onRestoreRoom";
}

/** @typedef {import("./size-guard.cjs").SizeGuard} SizeGuard */

/** For each room, the total time by which consecutive slow saves have exceeded a frame. @type {WeakMap<SizeGuard, number>} */
const overruns = new WeakMap();

/**
 * Must be called at the end of each save of an object graph.
 *
 * @param {string} roomName
 * @param {SizeGuard} size that of the room, which has timed the save
 * @param {Costs} costs
 */
function noteDuration(roomName, size, costs) {
  const { elapsedMs } = size;
  const ms = elapsedMs > FRAME_MS ? size.spentMs : elapsedMs;
  // Ignore the first save, which runs before JIT warm-up. Cap the others, so that one garbage collection cannot trigger
  // the warning.
  const overrunMs = Math.min(ms - FRAME_MS, OVERRUN_MAX_MS / 2);
  const earlierMs = overruns.get(size);
  const totalMs = earlierMs !== undefined && overrunMs > 0 ? earlierMs + overrunMs : 0;
  overruns.set(size, totalMs);
  if (totalMs < OVERRUN_MAX_MS) return;
  overruns.set(size, -Infinity);
  warnOnce(
    "QUORATE_SLOW_SAVE",
    `a save of the room '${roomName}' blocks the event loop for ${Math.round(ms)} ms. ${causeOf(costs, elapsedMs)}`,
    `slow ${roomName}`,
  );
}

module.exports = { causeOf, noteDuration };
