// The format of a room's save: a 16-character digest (the mark), a V8-serialized `Saved` record, and a fixed-size
// summary, which V8 ignores as trailing bytes.
//
// The mark is the room's *family*, which says which processes can restore the save. It is a digest of the Colyseus
// release line, the room's name and its `version`. A *kind* also covers the exact schema.
"use strict";

const { deserialize, serialize } = require("node:v8");
const { digestOf } = require("../../graph/reflect/source.cjs");
const { upgradeContents, upgradeSave } = require("./upgrade.cjs");

/** The prefix of a room's claim name. The room id follows it. */
const PREFIX = "room:";
const MARK_LENGTH = 16;
const SUMMARY = /^([0-9a-f]{16})([0-9a-f]{16})(open|full)$/;
const SUMMARY_LENGTH = 36;

/**
 * A saved room. `upgrade.cjs` converts those of earlier releases to this form.
 *
 * @typedef {object} Saved
 * @property {string} name
 * @property {object} options
 * @property {Uint8Array} [copies] what the clients have of the state; valid only if `isPlanned`
 * @property {Array<[string, Uint8Array[]]>} [unsent] in the last save of a move, each player's messages that were held
 * @property {boolean} isPlanned whether the room was paused for this save, so that no client has seen newer state
 * @property {number} failures how many consecutive owners have failed to restore the room
 * @property {number} nextId
 * @property {number} elapsed
 * @property {import("../players/seats.cjs").SavedSeats} seats
 * @property {boolean} isLocked
 * @property {number} maxClients
 * @property {boolean} autoDispose
 * @property {object} listing
 * @property {unknown} [state] the typed state, in a save without `contents`
 * @property {unknown} [cached] what `onCacheRoom` returned
 * @property {string} [namespace] the tag of the game's database and key prefix, unless these are the default
 * @property {string} family
 * @property {string} kind
 * @property {boolean} [hasOnlyState] whether the room's other fields and its timers were left out, even without hooks
 * @property {boolean} [hasRestoreHook] in a save without `contents`, whether the room had `onRestoreRoom`
 * @property {string} [shape] the description of the schema
 * @property {Buffer} [contents] the room's serialized object graph, which only the next owner decodes
 * @property {Record<string, any>} [settings]
 * @property {import("../tasks/clocks.cjs").Readings} [clocks]
 * @property {string[]} [timedMethods] beside `timers`, the methods for which the room has ever had one
 * @property {Array<[any[], string, any[], unknown]>} [timers] the timers from `after` and `every`, in a save without
 *   `contents`
 * @property {string} [underWay] an async call that had not ended
 * @property {string} [lacks] why the room cannot be restored; such a save has only a name and options beside this
 * @property {string} [setAsideFor] beside `lacks`, the fault for which the room is set aside
 * @property {Owner} [owner] missing in the last save of a move
 * @property {import("../tasks/inbox.cjs").Tail} [tail] if the room was released without a successor
 * @property {boolean} [isOpen] whether the room was unlocked, as even a full one can be
 * @property {number} [tickedAt] the Unix time of `elapsed`
 * @property {import("../delivery/delivery.cjs").SavedDelivery} [delivery]
 * @property {object[]} [deepParts] must precede the data that it is a part of; see `cloned-data.cjs`
 * @property {Array<[object, object]>} [prototypes] objects outside `contents`, each with the data that is its prototype
 * @property {string} [heir] the process to which the room is being handed
 * @property {string[]} [failedIn] the processes that could not restore it
 * @property {string} [failure] the error from the last failed restore
 */
/**
 * The copy of a room that has written a save, and plays on.
 *
 * @typedef {object} Owner
 * @property {string} copy
 * @property {import("../../client/life-sign.cjs").Sign} [sign] that of its process
 * @property {string} [heartbeat] the claim that says for how long the save stays current; see `schedule.cjs`
 * @property {number} [at] the time of the save on the heartbeat's clock
 */
/** @typedef {{ family: string, kind: string, hasSeats: boolean }} Summary */

/** @param {string} line @param {string} name @param {string} version @param {{ fingerprint: string }} shape */
const kindFor = (line, name, version, shape) => digestOf(JSON.stringify([1, line, name, version, shape.fingerprint]));

/** @param {string} line @param {string} name @param {string} version */
const familyFor = (line, name, version) => digestOf(JSON.stringify([2, line, name, version]));

/** @param {Buffer} bytes */
const markOf = (bytes) => bytes.toString("latin1", 0, MARK_LENGTH);

/** @param {Partial<Saved>} saved */
const hasSeats = ({ isLocked, seats, maxClients = 0 }) => !isLocked && Number(seats?.players.length) < maxClients;

/** @param {Partial<Saved> & { family: string }} saved @param {Uint8Array[]} pieces its serialized form */
function pack(saved, pieces = [serialize(saved)]) {
  const { family, kind, lacks } = saved;
  const summary = kind && !lacks ? family + kind + (hasSeats(saved) ? "open" : "full") : "";
  return Buffer.concat([Buffer.from(family, "latin1"), ...pieces, Buffer.from(summary, "latin1")]);
}

/** @param {Buffer} tail the end of a save @returns {Summary | undefined} */
function summaryOf(tail) {
  const [, family, kind, seats] = SUMMARY.exec(tail.subarray(-SUMMARY_LENGTH).toString("latin1")) ?? [];
  return family ? { family, kind, hasSeats: seats === "open" } : undefined;
}

/**
 * Decodes a save. Returns undefined if the bytes are not a valid save of a room.
 *
 * @param {Buffer | null} bytes
 * @returns {Saved | undefined}
 */
function unpack(bytes) {
  try {
    const saved = bytes && deserialize(bytes.subarray(MARK_LENGTH));
    for (const [object, prototype] of saved?.prototypes ?? []) Object.setPrototypeOf(object, prototype);
    return bytes && typeof saved?.name === "string" ? upgradeSave(saved, markOf(bytes)) : undefined;
  } catch {
    return undefined;
  }
}

/** Decodes the `contents` of a save. @param {Buffer} bytes */
const unpackContents = (bytes) => upgradeContents(deserialize(bytes));

module.exports = {
  PREFIX,
  SUMMARY_LENGTH,
  familyFor,
  hasSeats,
  kindFor,
  markOf,
  pack,
  summaryOf,
  unpack,
  unpackContents,
};
