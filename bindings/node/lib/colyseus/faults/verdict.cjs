// Decides what becomes of a room whose process has ended without handing it over.
//
// A room is blamed only for what its process has seen it do. A process can also end unobserved, as when the kernel kills
// it for its memory. A room that keeps causing that would keep the game down, so its restores have a limit.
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
