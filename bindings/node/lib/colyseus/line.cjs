// Chooses the process that takes a room.
"use strict";

const { createHash } = require("node:crypto");

/** @typedef {{ node: string, kinds: string[], rooms: number, isLeaving: boolean, isStandalone?: boolean }} Row What a process tells the others. */

/** @param {string} text */
const digest = (text) => createHash("sha256").update(text).digest();

/**
 * Returns the processes that can take a room, in the order in which they try. Each process works out the same order by itself. The fewer
 * rooms one has, the more often it comes first.
 *
 * @param {Map<string, Row>} table
 * @param {string} kind
 * @param {string} roomId
 */
function line(table, kind, roomId) {
  const able = [...table].filter(([, row]) => !row.isLeaving && row.kinds.includes(kind));
  const most = Math.max(...able.map(([, row]) => row.rooms));
  const draws = able.map(([id, row]) => {
    const chance = (digest(`${id} ${roomId}`).readUInt32BE() + 1) / 2 ** 32;
    return { id, draw: -Math.log(chance) / (most - row.rooms + 2) };
  });
  return draws.sort((a, b) => a.draw - b.draw).map(({ id }) => id);
}

module.exports = { line };
