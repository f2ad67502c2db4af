// Decides what becomes of a room whose process has ended without handing it over.
//
// A room is blamed only for what its process has seen it do. A process can also end unobserved, as when the kernel kills
// it for its memory. A room that keeps causing that would keep the game down, so its restores have a limit.
//
// The first of these three kinds of evidence that exists decides whether the room is set aside:
//
// 1. A *note* in place of the save in the room's claim. A process writes it when it knows that the room ends it, after
//    it has copied the save (`set-aside.cjs`). The room is set aside at once, because no release restores a note.
// 2. An *accusation*. A process writes it before a likely end, as when its memory fills up, and withdraws it when the
//    danger has passed. It sets the room aside at once if one call has taken two thirds of the heap, or has hung in a
//    process that is set not to exit then. Any other accusation has `needsRepeat`, and counts only the second time. An
//    accusation also clears the other rooms of its process.
// 3. The room's *stage*, which `suspect.cjs` writes to the cluster and its store before the room's code runs. It blames
//    no room, and only limits the restarts. A room's *probation* lasts from its restore until its players are back and
//    it has played past the moment of the last end. The room is set aside after four ends during a probation, or after
//    six ends before it has passed one.
//
// `exitOnHang` in `colyseus.d.ts` says what each fault costs, and which ones leave no evidence.
"use strict";

/** After this many unexplained ends during its probation, a room is on trial. See `suspect.cjs`. */
const STRIKES_FOR_TRIAL = 2;
/** After this many it is not restored again. With the first end, that is half of the restarts that hosts allow. */
const STRIKES_MAX = 4;
/** The limit if ends also come while it waits. Several rooms with the same bug would otherwise take turns for long. */
const ENDS_MAX = 6;

/**
 * What the earlier ends say about a room.
 *
 * @typedef {object} Suspicion
 * @property {"probation" | "waiting"} [stage] on probation, the room's code runs, and may not have reached the moment of
 *   the last end yet. While it waits, none of its code runs.
 * @property {number} [strikes] the ends during its probation
 * @property {number} [ends] those, and the ends while it has waited
 * @property {boolean} [wasAccused]
 */
/**
 * @typedef {object} Evidence
 * @property {import("./set-aside.cjs").Fault} [accusation]
 * @property {boolean} [isExplained] whether the process has accused any room
 */

/**
 * @param {Suspicion} before
 * @param {Evidence} evidence
 * @returns {{ fault?: import("./set-aside.cjs").Fault, suspicion: Suspicion }}
 */
function judge(before, { accusation, isExplained }) {
  if (accusation?.needsRepeat && !before.wasAccused) return { suspicion: { wasAccused: true } };
  if (accusation || isExplained) return { fault: accusation, suspicion: {} };
  if (!before.stage) return { suspicion: { stage: "probation", strikes: 0, ends: 0 } };
  const strikes = (before.strikes ?? 0) + Number(before.stage === "probation");
  const ends = (before.ends ?? 0) + 1;
  if (strikes < STRIKES_MAX && ends < ENDS_MAX) return { suspicion: { stage: "probation", strikes, ends } };
  const cause = `${ends} processes in a row have ended for an unknown reason, just after they had taken it over`;
  return { fault: { cause }, suspicion: {} };
}

/** @param {Suspicion} suspicion */
const isOnTrial = ({ strikes = 0 }) => strikes >= STRIKES_FOR_TRIAL;

module.exports = { isOnTrial, judge };
