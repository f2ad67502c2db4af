// Handles a restored room whose data is incompatible with this release of the game: calls the game's `migrate` option,
// or refuses the room if there is none.
"use strict";

const { IS_CALLBACK } = require("../../graph/serialize/missing-code.cjs");

const SHOWN_MAX = 3;

/** @typedef {import("../../../colyseus.js").Difference} Difference */
/** @typedef {Omit<Difference, "objects">} Described */

/** The error for a room whose data does not fit this release. */
class Misfit extends Error {
  /** @param {Described[]} differences @param {string} advice @param {ErrorOptions} [options] */
  constructor(differences, advice, options) {
    const shown = differences.slice(0, SHOWN_MAX).map(({ message }) => message);
    const more = differences.length > SHOWN_MAX ? `; and ${differences.length - SHOWN_MAX} more` : "";
    super(`its data does not fit the next release: ${shown.join("; ")}${more}. ${advice}`, options);
    this.differences = differences.map(({ kind, name, message }) => ({ kind, name, message }));
    /** Whether the room may fit later, once a timer has fired or a callback was called. */
    this.mayPass = differences.some((one) => one.kind === "timer" || IS_CALLBACK in one);
  }
}

/**
 * Throws if there are differences and the game has no `migrate` function to fix them.
 *
 * @param {Described[]} differences
 * @param {import("../room/room-types.cjs").Plan} plan
 * @param {boolean} [hasCacheHooks] whether the save was made with `onCacheRoom`, so that `migrate` does not run
 */
function refuseMisfit(differences, { migrate }, hasCacheHooks = false) {
  if (differences.length === 0 || (migrate && !hasCacheHooks)) return;
  const advice = hasCacheHooks ? "Keep those fields" : "Give movable() a 'migrate' that fixes the room";
  throw new Misfit(differences, `${advice}, or let its match finish`);
}

/**
 * Calls the game's `migrate`.
 *
 * @param {import("../tasks/activity.cjs").Activity} activity
 * @param {import("../room/room-types.cjs").Plan} plan
 * @param {import("../../graph/serialize/reader.cjs").Reader} reader
 * @param {Difference[]} differences
 */
async function migrate(activity, plan, reader, differences) {
  const { room, internals } = activity;
  const { saved, cellsByName } = reader.variables;
  const oldVariables = [...saved.values()]
    .filter(([, value]) => reader.peek(value)?.kind?.name !== "function")
    .map(([name, value]) => [name, reader.get(value)]);
  reader.finish();
  const oldFields = reader.restored().find(({ value }) => value === room)?.names ?? [];
  const values = Object.fromEntries([
    ["state", room.state],
    ...oldVariables,
    ...oldFields.map((name) => [name, Reflect.get(room, name)]),
  ]);
  const variables = {};
  for (const [name, cells] of cellsByName) {
    const set = (/** @type {unknown} */ value) => cells.forEach((cell) => (cell.value = value));
    Object.defineProperty(variables, name, { get: () => cells[0].value, set, enumerable: true });
  }
  try {
    await activity.run("migrate", () => plan.migrate?.(room, values, differences, Object.seal(variables)));
  } catch (cause) {
    throw new Misfit(differences, `'migrate' has thrown: ${/** @type {any} */ (cause)?.message ?? cause}`, { cause });
  }
  // Delete the room's removed fields, so that later saves do not carry them into the next release.
  for (const { kind, name, objects } of differences)
    if (kind === "removed" && objects.includes(room) && internals.fieldsOfRoom(room).includes(name))
      Reflect.deleteProperty(room, name);
}

exports.Misfit = Misfit;
exports.migrate = migrate;
exports.refuseMisfit = refuseMisfit;
