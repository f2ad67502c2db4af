// Lets `quorate rehearse` fetch fresh saves of a process' rooms. The saves in the cluster may be as old as the last join.
//
// The process answers a connection with one frame for each room, each a V8-serialized `Sample`, and then an empty
// sample. Invariant: the rooms play on, and nothing is written to the cluster.
"use strict";

const { deserialize, serialize } = require("node:v8");
const { frame, readFrame } = require("../../forwarding/frames.cjs");
const { pack } = require("../save/format.cjs");
const { capture } = require("../save/snapshot.cjs");
const { sleep, timeSlice, within } = require("../wait.cjs");
const { messageOf } = require("../../warnings.cjs");

const SERVICE = "colyseus-samples";
const FRAME_MAX = 64 * 1024 * 1024;
const FRAME_MAX_MS = 30_000;
/** A room that cannot be saved is tried again, as in a deploy. The cause may be a timer that is about to fire. */
const ROUNDS = 4;
const RETRY_MS = 1_000;

/**
 * One room of a fleet or backup: its save, or why it has none. `types` has the movable room types of its process.
 * `fault` says why it is set aside.
 *
 * @typedef {{ roomId: string, name: string, bytes?: Buffer, obstacle?: string, types?: string[], fault?: import("../faults/set-aside.cjs").Fault }} Sample
 */

/** @typedef {import("../room/match.cjs").Match} Match */
/** @typedef {import("../room/room-types.cjs").RoomTypes} RoomTypes */

/** @param {Match} match @param {RoomTypes} roomTypes @returns {Sample} */
function sampleOf(match, roomTypes) {
  const { roomId, roomName: name } = match.room;
  const types = roomTypes.all().map((type) => type.name);
  try {
    return { roomId, name, types, bytes: pack(capture(match)) };
  } catch (error) {
    return { roomId, name, types, obstacle: messageOf(error) };
  }
}

/** @param {import("node:stream").Duplex} stream @param {Set<Match>} pending @param {RoomTypes} types */
async function sendSamples(stream, pending, types) {
  const send = (/** @type {Sample | null} */ sample) =>
    within(new Promise((done) => stream.write(frame(serialize(sample)), (error) => done(!error))), FRAME_MAX_MS);
  for (let round = 1; pending.size > 0; round++) {
    if (round > 1) await sleep(RETRY_MS);
    for (const match of pending) {
      await timeSlice();
      const sample = match.status.isOpen && !match.status.isEnding ? sampleOf(match, types) : undefined;
      if (sample?.obstacle && round < ROUNDS) continue;
      pending.delete(match);
      if (sample && !(await send(sample))) return void stream.destroy();
    }
  }
  await send(null);
  stream.end().resume();
}

/** @param {import("../../../index.js").Node} node @param {ReadonlyMap<string, Match>} matches @param {RoomTypes} types */
const offerSamples = (node, matches, types) =>
  node.listen(SERVICE, (stream) => {
    stream.on("error", () => {});
    return sendSamples(stream, new Set(matches.values()), types);
  });

/**
 * Returns the rooms of one process, or undefined if it offers none, as without movable rooms. Throws if it does not
 * answer.
 *
 * @param {import("../../../index.js").Node} node
 * @param {string} id the node of that process
 * @returns {Promise<Sample[] | undefined>}
 */
async function fetchSamples(node, id) {
  const stream = await node.connect(id, SERVICE).catch((error) => {
    if (error.code !== "REFUSED") throw error;
  });
  if (!stream) return undefined;
  stream.on("error", () => {});
  try {
    for (const samples = []; ;) {
      const bytes = await within(readFrame(stream, FRAME_MAX), FRAME_MAX_MS);
      if (!bytes) throw new Error(`the process with the node ${id} has not sent all its rooms`);
      const sample = deserialize(bytes);
      if (!sample) return samples;
      samples.push(sample);
    }
  } finally {
    stream.destroy();
  }
}

module.exports = { fetchSamples, offerSamples };
