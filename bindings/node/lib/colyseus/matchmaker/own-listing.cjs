// Hides a room's listing from the `onCreate` that restores it. In a deploy the former owner still lists the room, so a
// game that checks whether its id or its code is free would refuse itself.
//
// Invariant: as in plain Colyseus, no `onCreate` finds its own room. All other code does.
"use strict";

const { scopes } = require("../tasks/scopes.cjs");

/** The id of the room that each activity restores. Its `onCreate` may assign another. @type {Map<unknown, string>} */
const restoring = new Map();

/** Returns whether the running code belongs to an `onCreate` that restores its room. */
const isInRestore = () => restoring.has(scopes.getStore()?.activity);

/** Returns whether the running code must not see a room. @param {unknown} roomId */
const isHidden = (roomId) => restoring.get(scopes.getStore()?.activity) === String(roomId);

/**
 * Runs the `onCreate` of a room that is being restored.
 *
 * @param {import("../tasks/activity.cjs").Activity} activity
 * @param {string} roomId
 * @param {() => unknown} onCreate
 */
async function withoutListing(activity, roomId, onCreate) {
  restoring.set(activity, roomId);
  try {
    await onCreate();
  } finally {
    restoring.delete(activity);
  }
}

/** Wraps the searches of a driver, except for `findOne`, which `listings.cjs` wraps. @param {any} driver */
function hideOwnListings(driver) {
  /** @type {Record<string, (result: any, asked: unknown) => unknown>} */
  const filters = {
    has: (isListed, roomId) => isListed && !isHidden(roomId),
    query: (/** @type {any[]} */ rows) => rows.filter(({ roomId }) => !isHidden(roomId)),
    findByIds: (rows) => new Map([...rows].filter(([roomId]) => !isHidden(roomId))),
  };
  for (const [name, filter] of Object.entries(filters)) {
    const search = driver[name].bind(driver);
    driver[name] = (/** @type {unknown[]} */ ...words) => {
      const found = search(...words);
      if (!isInRestore()) return found;
      return Promise.resolve(found).then((result) => filter(result, words[0]));
    };
  }
}

module.exports = { hideOwnListings, isHidden, isInRestore, withoutListing };
