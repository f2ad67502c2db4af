// What the cluster stores about a faulty room. Both threads use this.
//
//   key                          value                                                kept for
//   colyseus:set-aside           a hash from room id to the text in the status        24 hours for each field
//   colyseus:set-aside:save:ID   the room's save                                      24 hours
//   colyseus:set-aside:fault:ID  the `Fault` (cause, stack and message) as JSON       24 hours
//   colyseus:accused:ID          the same JSON, with the accusing node                an hour
//   colyseus:explained:NODE      the accused room, which clears the node's others     an hour
//   colyseus:suspect:ID          the `Suspicion` (stage, counts of ends, and whether  until the room is cleared,
//                                it was accused) as JSON; see `suspect.cjs`           and at most an hour
//
// Invariant: a room's save is copied before its claim gives it up.
"use strict";

const { deserialize, serialize } = require("node:v8");
const { markOf, pack, unpack } = require("../save/format.cjs");

/** The hash from room id to the reason why it is set aside. The status shows it. */
const SET_ASIDE = "colyseus:set-aside";
const KEEP_HOURS = 24;
const KEEP_MS = KEEP_HOURS * 3_600_000;
/** How long the evidence about a crash is kept. */
const EVIDENCE_MS = 3_600_000;
/** The flag of a call that returns buffers. See `handle.cjs`. */
const BUFFERS = 1;

/**
 * @typedef {object} Fault
 * @property {string} cause completes "the room is set aside, because …"
 * @property {string} [stack]
 * @property {{ roomId: string, name: string }} [room] for the log, because the monitor forgets a room before `onDispose`
 * @property {string} [message] the result of `encodeMessage`, if the room was handling one
 * @property {boolean} [needsRepeat] whether the process may have been killed for another reason
 */
/** @typedef {{ type: string | number, sessionId: string, rest: unknown[] }} Message */
/** @typedef {{ transaction(commands: any[][]): Promise<any[]> }} Writer */

/** The key of a `Fault` that counts if the room's process ends before it deletes the key. @param {string} roomId */
const accusationKey = (roomId) => `colyseus:accused:${roomId}`;
/** The key that exists if a room is known to have ended a node's process. @param {string} node */
const explanationKey = (node) => `colyseus:explained:${node}`;
/** @param {string} roomId */
const keysOf = (roomId) => [`${SET_ASIDE}:save:${roomId}`, `${SET_ASIDE}:fault:${roomId}`];

/** @param {Message} message */
const encodeMessage = (message) => serialize(message).toString("base64");
/** @param {string} text @returns {Message} */
const decodeMessage = (text) => deserialize(Buffer.from(text, "base64"));

/** @param {Writer} node @param {unknown[][]} commands */
async function writeAll(node, commands) {
  const failure = (await node.transaction(commands)).find((reply) => reply?.code);
  if (failure) throw new Error(failure.message);
}

/**
 * Keeps a room's save and its fault. Returns the note that must replace the save in the room's claim. No release restores
 * a room from a note.
 *
 * @param {Writer} node
 * @param {string} roomId
 * @param {Buffer} bytes
 * @param {Fault} fault
 */
async function setAside(node, roomId, bytes, fault) {
  const { name, options, family = markOf(bytes) } = unpack(bytes) ?? {};
  const [saveKey, faultKey] = keysOf(roomId);
  const until = new Date(Date.now() + KEEP_MS).toISOString().slice(0, 16).replace("T", " ");
  await writeAll(node, [
    ["SET", saveKey, bytes, "PX", KEEP_MS],
    ["SET", faultKey, JSON.stringify(fault), "PX", KEEP_MS],
    ["HSET", SET_ASIDE, roomId, `a room '${name}', kept until ${until} UTC: ${fault.cause}`],
    ["HPEXPIRE", SET_ASIDE, KEEP_MS, "FIELDS", 1, roomId],
    ["DEL", accusationKey(roomId)],
  ]);
  const lacks = `it is set aside: ${fault.cause}`;
  return pack({ name, options, family, lacks, setAsideFor: fault.cause });
}

/**
 * Keeps a save that no process restores, unless it is only a note. It never rejects, because players are waiting.
 *
 * @param {Writer} node
 * @param {string} roomId
 * @param {Buffer} bytes
 * @param {string} cause
 */
async function keepUnrestored(node, roomId, bytes, cause) {
  if (!unpack(bytes)?.lacks) await setAside(node, roomId, bytes, { cause }).catch(() => {});
}

/**
 * Returns what is kept of a room that is set aside.
 *
 * @param {any} node
 * @param {string} roomId
 * @returns {Promise<{ bytes: Buffer, fault: Fault } | undefined>}
 */
async function readSetAside(node, roomId) {
  const [bytes, fault] = await node.handle.command(["MGET", ...keysOf(roomId)], BUFFERS);
  return bytes && fault ? { bytes, fault: JSON.parse(String(fault)) } : undefined;
}

module.exports = {
  EVIDENCE_MS,
  KEEP_HOURS,
  accusationKey,
  decodeMessage,
  encodeMessage,
  explanationKey,
  keepUnrestored,
  readSetAside,
  setAside,
  writeAll,
};
