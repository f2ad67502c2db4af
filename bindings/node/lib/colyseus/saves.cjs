// The bytes of a save: 16 characters that say which processes may read it, then a record in V8's format.
// A *kind* stands for a type of room with one exact schema, and marks a save that release 0.3 can restore too.
// A *family* leaves the schema out, and marks all other saves. That release ignores them.
"use strict";

const { deserialize, serialize } = require("node:v8");
const { digestOf } = require("./graph/source.cjs");

/** What the name of a room's claim begins with. */
const PREFIX = "room:";
const MARK_LENGTH = 16;

/**
 * The fields from `family` on are missing in saves of release 0.3.
 *
 * @typedef {object} Saved
 * @property {string} name
 * @property {object} options
 * @property {boolean} isPlanned whether clients know nothing newer
 * @property {number} failures how many processes in a row have failed with it
 * @property {number} nextId
 * @property {number} elapsed
 * @property {import("./seats.cjs").SavedSeats} seats
 * @property {boolean} isLocked
 * @property {number} maxClients
 * @property {boolean} autoDispose
 * @property {object} listing
 * @property {unknown} [state] the typed state, in a save without `contents`
 * @property {unknown} [cached] what `onCacheRoom` returned
 * @property {string} [family]
 * @property {string} [kind]
 * @property {string} [shape] the description of the schema
 * @property {Buffer} [contents] the graph, in bytes that only the next owner decodes
 * @property {Record<string, unknown>} [settings]
 * @property {Array<[any[], string, any[], unknown]>} [timers] the timers by name, in a save without `contents`
 * @property {string} [underWay] an async call that had not ended
 * @property {string} [lacks] why the room cannot be restored; such a save has only a name and options beside this
 * @property {string} [heir] the process to which the room is being handed
 * @property {string[]} [failedIn] the processes that could not restore it
 */

/** @param {string} line @param {string} name @param {string} version @param {{ fingerprint: string }} shape */
const kindFor = (line, name, version, shape) => digestOf(JSON.stringify([1, line, name, version, shape.fingerprint]));

/** @param {string} line @param {string} name @param {string} version */
const familyFor = (line, name, version) => digestOf(JSON.stringify([2, line, name, version]));

/** @param {Buffer} bytes */
const markOf = (bytes) => bytes.toString("latin1", 0, MARK_LENGTH);

/** @param {string} mark @param {Partial<Saved>} saved */
const pack = (mark, saved) => Buffer.concat([Buffer.from(mark, "latin1"), serialize(saved)]);

/** Returns nothing for bytes that are no save of a room. @param {Buffer | null} bytes @returns {Saved | undefined} */
function unpack(bytes) {
  try {
    const saved = bytes && deserialize(bytes.subarray(MARK_LENGTH));
    return bytes && typeof saved?.name === "string" ? { kind: markOf(bytes), ...saved } : undefined;
  } catch {
    return undefined;
  }
}

module.exports = { PREFIX, familyFor, kindFor, markOf, pack, unpack };
