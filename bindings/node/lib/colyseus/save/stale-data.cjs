// Finds data that `onCreate` has made and play has never changed, but that `onCreate` makes differently in the process
// that restores the room. That may be a correction, which the saved value hides. It may also be a shuffled deck or the
// answer of a database, on which the match relies. Nothing proves which, so the saved value stays. It is reported,
// unless it has been seen to differ between two rooms of one process.
//
// The price is that a game which wants to correct such data in running matches must name it in `leaveOut`.
//
// Invariant: a save has only hashes of the data, at most `PATHS_MAX` of them.
"use strict";

const { types } = require("node:util");
const { partsOf } = require("../../graph/serialize/compare.cjs");
const { hash } = require("../../graph/analyze/identity.cjs");
const { digestOf } = require("../../graph/reflect/source.cjs");
const { hasIdentity } = require("../../graph/reflect/values.cjs");
const { isTimerNumber } = require("../tasks/timer-ids.cjs");

const PATHS_MAX = 200;
/** How many fields deep a path goes. What lies below counts as one value. */
const PATH_DEPTH_MAX = 3;
const DEPTH_MAX = 64;
/** Data beyond this many values is not compared. Each 64 bytes of a typed array count as one. */
const VALUES_MAX = 200_000;
const FIELD = /^\.#?[\p{ID_Continue}$]+$/u;
/** The kinds of object that are neither data nor the same in two copies of a room. */
const NOT_DATA = ["function", "room", "client", "clients", "task", "timer", "view", "reconnection", "promise"];

/** @typedef {Pick<import("../../graph/serialize/reader.cjs").Reader, "classes" | "host" | "origin">} Side */

/**
 * Returns a hash of the path and value of each field near the roots.
 *
 * @param {Side} side
 * @param {Array<[string, any]>} roots
 * @returns {Map<string, string>}
 */
function hashesOf({ classes, host, origin }, roots) {
  const anchors = new Set(host.anchors.values());
  const isData = (/** @type {any} */ value) =>
    typeof value === "object" &&
    value !== null &&
    !(classes.program.names.has(value) || anchors.has(value) || origin.services.has(value)) &&
    !(origin.isCommon(value) || (types.isProxy(value) && !classes.infoOf(value).kind.Base)) &&
    !(classes.infoOf(value).isOpaque || NOT_DATA.includes(classes.infoOf(value).kind.name));
  /** @type {Map<object, string>} */
  const digests = new Map();
  let budget = VALUES_MAX;
  /** @param {any} value @param {number} depth @returns {string[]} */
  const partDigests = (value, depth) => {
    if (ArrayBuffer.isView(value)) {
      budget -= value.byteLength / 64;
      return budget > 0 ? [digestOf(Buffer.from(value.buffer, value.byteOffset, value.byteLength))] : [];
    }
    if (Array.isArray(value)) return Object.values(value).map((part) => digest(part, depth));
    return Array.from(partsOf(classes, { host }, value), ([step, part]) => step + digest(part, depth));
  };
  /** @param {any} value @param {number} depth @returns {string} */
  const digest = (value, depth) => {
    budget--;
    if (!hasIdentity(value)) return isTimerNumber(value) ? "" : String(value);
    if (!digests.has(value) && depth < DEPTH_MAX && budget > 0 && isData(value)) {
      // A cycle ends at this entry.
      digests.set(value, "");
      const text = `[${partDigests(value, depth + 1)}]`;
      digests.set(value, text.length > 100 ? digestOf(text) : text);
    }
    return digests.get(value) ?? "";
  };
  const hashes = new Map();
  const queue = roots.map(([path, value]) => ({ path, value, depth: 0 }));
  for (const { path, value, depth } of queue) {
    if (value !== host.self) hashes.set(path, hash(`${path} ${digest(value, 0)}`));
    const isList = Array.isArray(value) || ArrayBuffer.isView(value);
    if (depth === PATH_DEPTH_MAX || isList || !(isData(value) || (depth === 0 && value === host.self))) continue;
    for (const [step, part] of partsOf(classes, { host }, value))
      if (queue.length < PATHS_MAX && FIELD.test(step) && (isData(part) || !hasIdentity(part)))
        queue.push({ path: path + step, value: part, depth: depth + 1 });
  }
  return hashes;
}

/** For each room type, the hash at each path, or null if that has varied. @type {WeakMap<object, Map<string, string | null>>} */
const usualHashes = new WeakMap();

/**
 * Returns the hashes of a new room, without those that earlier rooms of this process have had differently.
 *
 * @param {Map<string, string>} hashes
 * @param {Side["classes"]} classes
 */
function withoutVarying(hashes, classes) {
  const usual = usualHashes.get(classes) ?? new Map();
  usualHashes.set(classes, usual);
  for (const [path, one] of hashes) {
    if (usual.has(path)) usual.set(path, usual.get(path) === one ? one : null);
    else if (usual.size < 2 * PATHS_MAX) usual.set(path, one);
  }
  return new Map([...hashes].filter(([path]) => usual.get(path) !== null));
}

/**
 * Compares a restored room with what `onCreate` has made. Returns the paths of the stale data, and the hashes of all
 * that play has not changed, for the room's next saves.
 *
 * @param {string[]} saved the hashes after the room's first `onCreate`
 * @param {Map<string, string>} own those after `onCreate` in this process
 * @param {() => Map<string, string>} restored computes those after the restore
 */
function findStale(saved, own, restored) {
  const firsts = new Set(saved);
  if ([...own.values()].every((one) => firsts.has(one))) return { paths: [], unchanged: saved };
  const unchanged = [...restored()].filter(([path, one]) => firsts.has(one) || own.get(path) === one);
  const stale = unchanged.filter(([path, one]) => (own.get(path) ?? one) !== one).map(([path]) => path);
  const isLeaf = (/** @type {string} */ path) => !stale.some((other) => other.startsWith(`${path}.`));
  return { paths: stale.filter(isLeaf), unchanged: unchanged.map(([, one]) => one) };
}

module.exports = { findStale, hashesOf, withoutVarying };
