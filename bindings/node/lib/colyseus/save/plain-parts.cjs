// Prepares the parts of a save that are outside its object graph: options, reservations, the listing, and the data of a
// room with hooks. V8 serializes them as they are, and clients have a say in all of them.
//
// During play, `graph/serialize/cloner.cjs` checks and writes these parts in one pass. In a move, or if the data is
// unusual, they go to V8's serializer, which writes more levels of nesting than it can read. So the deep parts of such
// data are put first in the save, the innermost first, and V8 later only refers to them (see
// `graph/serialize/cloned-data.cjs`).
//
// So fields, messages, `auth`, `userData` and metadata can have any depth. In a room with hooks, two limits remain. A
// cycle through more than about 1,800 objects is refused. And a prototype that a player has set, as through
// `scores[name] = …` with the name `__proto__`, is saved only if it is plain data.
//
// Invariant: V8 can read every save that `prepare` returns.
"use strict";

const { deserialize, serialize } = require("node:v8");
const { ClonedData, bytesLeftAfter } = require("../../graph/serialize/cloned-data.cjs");
const { cloneToPieces } = require("../../graph/serialize/cloner.cjs");
const { GraphSize } = require("../../graph/serialize/size.cjs");
const { isRecord } = require("../../graph/reflect/values.cjs");
const { showBytes } = require("./cluster-limits.cjs");
const { pack } = require("./format.cjs");
const { Obstacle } = require("./obstacle.cjs");
const { warnOnce } = require("../../warnings.cjs");

/** The share of a save's limit that the options and credentials of its pending reservations may take. */
const RESERVATIONS_SHARE = 1 / 8;
/** Cyclic data of this depth is read back as a check. */
const CHECKED_DEPTH = 500;
/** That check adds this many levels, because the next owner may have less of its stack left. */
const MARGIN_LEVELS = 100;
const NAMED_FIELDS_MAX = 100;
/** How many saves leave a room to V8 once it has had unusual data, which it probably keeps. */
const UNUSUAL_SAVES = 15;

/** @typedef {import("./format.cjs").Saved} Saved */
/** @typedef {import("./size-guard.cjs").SizeGuard} SizeGuard */

/**
 * Returns the reservations that a save has space for, which are the smallest. Anyone can reserve seats without taking
 * them, and that must not cost the match its save.
 *
 * @param {Saved["seats"]["reservations"]} reservations
 * @param {number} valueMax the limit of the whole save
 * @param {string} roomName
 */
function fittingReservations(reservations, valueMax, roomName) {
  const bytesMax = valueMax * RESERVATIONS_SHARE;
  if (bytesLeftAfter(reservations, bytesMax) >= 0) return reservations;
  let total = 0;
  const fitting = reservations
    .map((reservation) => ({ reservation, bytes: sizeOf(reservation, bytesMax) }))
    .sort((a, b) => a.bytes - b.bytes)
    .filter(({ bytes }) => (total += bytes) <= bytesMax)
    .map(({ reservation }) => reservation);
  if (fitting.length === reservations.length) return reservations;
  warnOnce(
    "QUORATE_RESERVATIONS_NOT_SAVED",
    `the pending reservations of a room '${roomName}' take more than ${showBytes(bytesMax)}, so the largest are not saved. Those joins fail if the room moves before they connect`,
  );
  return fitting;
}

/** The size of each reservation, by its options. @type {WeakMap<object, number>} */
const sizes = new WeakMap();

/** @param {[string, unknown, unknown]} reservation @param {number} bytesMax */
function sizeOf(reservation, bytesMax) {
  const options = Object(reservation[1]);
  if (!sizes.has(options)) sizes.set(options, new ClonedData(bytesMax).add(reservation).bytes);
  return Number(sizes.get(options));
}

/**
 * Measures the parts of a save, under the names that a developer knows.
 *
 * @param {Saved} saved
 * @param {number} bytesMax
 * @param {import("../../graph/serialize/writer.cjs").Writer} [writer]
 */
function fieldsOf({ options, listing, state, cached, timers, seats }, bytesMax, writer) {
  const keys = isRecord(cached) ? Object.keys(Object(cached)) : [];
  const parts = [
    ["the options object of onCreate", options],
    ["this.metadata", listing],
    ["this.state", state],
    ["the data of after() and every()", timers],
    ["the players' auth and userData", seats],
    ...(keys.length > 0 && keys.length <= NAMED_FIELDS_MAX
      ? keys.map((key) => [`onCacheRoom().${key.slice(0, 40)}`, Object(cached)[key]])
      : [["the result of onCacheRoom()", cached]]),
  ];
  const fields = parts.map(([name, part]) => {
    const { bytes, objects } = new ClonedData(bytesMax).add(part);
    return { name, bytes, objects };
  });
  return writer ? [...fields, ...new GraphSize(writer, bytesMax).fields] : fields;
}

/** @param {unknown} saved */
function checkReadable(saved) {
  for (let level = 0; level < MARGIN_LEVELS; level++) saved = { saved };
  try {
    deserialize(serialize(saved));
  } catch (error) {
    if (!(error instanceof RangeError)) throw error;
    throw new Obstacle("its data has a cycle through too many objects. Save a long chain as an array");
  }
}

/**
 * Returns a save with what V8 needs to restore it. Throws if it is too large.
 *
 * @param {SizeGuard} size
 * @param {Saved} saved
 * @param {import("../../graph/serialize/writer.cjs").Writer} [writer] that of its object graph
 * @returns {Saved}
 */
function prepare(size, saved, writer) {
  const { options, listing, cached, timers, seats, contents } = saved;
  const parts = [options, listing, cached, timers, seats.reservations];
  if (!contents) for (const { fields } of seats.players) parts.push(fields.auth, fields.userData);
  const { expectedBytes } = size;
  const bytesLeft = bytesLeftAfter(parts, expectedBytes - (contents?.length ?? 0));
  if (bytesLeft >= 0) {
    size.accept(expectedBytes - bytesLeft);
    return saved;
  }
  const data = new ClonedData(size.bytesMax).add(parts);
  // The typed state is only walked when in doubt, because it is most of an ordinary save with hooks.
  if (size.isInDoubt) data.add(saved.state);
  const bytes = data.bytes + (contents?.length ?? 0);
  const fields = () => fieldsOf(saved, size.bytesMax, writer);
  size.check(bytes, fields);
  const { deepParts, prototypes } = data;
  const prepared = deepParts.length + prototypes.length > 0 ? { deepParts, ...saved, prototypes } : saved;
  if (data.hasCycle && data.depth > CHECKED_DEPTH) checkReadable(prepared);
  if (size.isInDoubt) size.check(serialize(prepared).length, fields);
  size.accept(bytes);
  return prepared;
}

/** How many of `UNUSUAL_SAVES` each room has left. @type {WeakMap<SizeGuard, number>} */
const unusual = new WeakMap();

/**
 * Like `pack` after `prepare`, but takes only one pass over ordinary data. Throws if the save is too large.
 *
 * @param {SizeGuard} size
 * @param {Saved} saved
 * @param {import("../../graph/serialize/writer.cjs").Writer} [writer]
 */
function prepareAndPack(size, saved, writer) {
  const savesLeft = unusual.get(size) ?? 0;
  const pieces = savesLeft > 0 || size.isInDoubt ? undefined : cloneToPieces(saved, size.bytesMax);
  if (!pieces) unusual.set(size, savesLeft > 0 ? savesLeft - 1 : UNUSUAL_SAVES);
  const prepared = pieces ? saved : prepare(size, saved, writer);
  const bytes = pack(prepared, pieces);
  size.check(bytes.length, () => fieldsOf(saved, size.bytesMax, writer));
  if (pieces) size.accept(bytes.length);
  return { saved: prepared, bytes, isOrdinary: pieces !== undefined };
}

module.exports = { fittingReservations, prepare, prepareAndPack };
