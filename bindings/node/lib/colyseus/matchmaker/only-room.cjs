// Searches that fit exactly one movable room. Their `filterBy` values may be the code of a party, which a second room would
// split. Values that several rooms have, such as a game mode, are no such code.
"use strict";

const { isFiltered } = require("../../matchmaking/unresponsive.cjs");
const { until } = require("../wait.cjs");

/** The default of `hangTimeoutMs`, after which the room is restored. Proxies commonly give up after a minute. */
const SILENT_MAX_MS = 45_000;
/** With this many searches waiting, further ones do not. */
const WAITING_MAX = 1_024;
const LOOK_MS = 100;

/** @typedef {import("../room/room-types.cjs").RoomTypes} RoomTypes */

let waiting = 0;

/**
 * Returns the listing of a movable room, if no other fits.
 *
 * @param {any} driver
 * @param {RoomTypes | undefined} types undefined in a game without movable rooms
 * @param {Record<string, any>} conditions
 */
async function findOnly(driver, types, conditions) {
  if (!types?.isMovable(conditions.name)) return undefined;
  const first = await driver.first(conditions, { roomId: 1 }, false);
  const last = first && (await driver.first(conditions, { roomId: -1 }, false));
  return first && first.roomId === last?.roomId ? first : undefined;
}

/**
 * Waits while the only room that a search for a seat can mean is in a process that does not answer. That room will go on,
 * there or elsewhere. Returns whether the search should be repeated.
 *
 * @param {any} driver
 * @param {RoomTypes | undefined} types
 * @param {Record<string, any>} conditions
 */
async function awaitOnlyRoom(driver, types, { locked, ...conditions }) {
  const { unresponsive } = driver;
  if (unresponsive.isEmpty || locked !== false || !isFiltered(conditions)) return false;
  const row = await findOnly(driver, types, conditions);
  if (!row || row.locked || waiting >= WAITING_MAX) return false;
  const isOver = () => (unresponsive.silentMsOf(row.processId) ?? Infinity) >= SILENT_MAX_MS;
  waiting++;
  await until(isOver, SILENT_MAX_MS, LOOK_MS);
  waiting--;
  return true;
}

module.exports = { awaitOnlyRoom, findOnly };
