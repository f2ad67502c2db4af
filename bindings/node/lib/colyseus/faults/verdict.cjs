// Decides from the evidence of a crash whether a room is set aside, needs a turn of its own, or is simply restored.
//
// Without a witness, a crash in native code leaves the same traces as a SIGKILL. A room is then set aside only if the
// crashes have followed it in a way that kills would hardly do.
//
// Invariant: no number of crashes alone counts against a room.
"use strict";

/** A call that takes this part of the time is no evidence, because kills hit it too. */
const BUSY_SHARE = 0.05;
/** A room is set aside once the chance is this low that kills have hit the same call again. */
const CHANCE_MAX = 0.001;
/** It is also set aside after this many crashes in its turns, if it had the last two of those to itself. */
const STRIKES = 3;
const STRIKES_ALONE = 2;

/**
 * What a restored room is doing.
 *
 * - `probation`: it plays, and may not have reached the moment of the last crash yet.
 * - `restoring`: it is being restored, and will then wait for its turn.
 * - `waiting`: its code does not run.
 * - `turn`, `alone`: it has its turn, with other suspects or without.
 *
 * @typedef {"probation" | "restoring" | "waiting" | "turn" | "alone"} Stage
 */
/**
 * What the crashes so far say about a room.
 *
 * @typedef {object} Suspicion
 * @property {Stage} [stage]
 * @property {{ label: string, chance: number }} [hit] the rare call during which the last process has ended
 * @property {boolean} [wasRunning] whether that process has ended during any call of the room
 * @property {boolean} [wasAccused]
 * @property {boolean} [restoresInTurn] whether its turn is for its restore, and not for its play
 * @property {number} [strikes]
 * @property {number} [strikesAlone]
 */
/**
 * @typedef {object} Evidence
 * @property {import("./set-aside.cjs").Fault} [accusation]
 * @property {boolean} [isExplained] whether the process has accused any room
 * @property {import("./call-log.cjs").Call | null} [call] the last call of the process. Null if that was not this room's,
 *   and missing if it is unknown
 * @property {import("./witness.cjs").End} [end]
 */
/** @typedef {{ fault?: import("./set-aside.cjs").Fault, suspicion: Suspicion }} Verdict */

/** @param {Suspicion} before @returns {Verdict} */
function judgeStage({ stage, restoresInTurn, strikes = 0, strikesAlone = 0 }) {
  if (stage === "probation") return { suspicion: { stage: "restoring" } };
  if (stage === "restoring") return { suspicion: { stage: "waiting", restoresInTurn: true } };
  if (stage !== "turn" && stage !== "alone") return { suspicion: { stage: "probation" } };
  const counts = { strikes: strikes + 1, strikesAlone: stage === "alone" ? strikesAlone + 1 : 0 };
  if (counts.strikes < STRIKES || counts.strikesAlone < STRIKES_ALONE)
    return { suspicion: { stage: restoresInTurn ? "waiting" : "restoring", restoresInTurn, ...counts } };
  const what = restoresInTurn ? "was restored" : "went on";
  const cause = `${counts.strikes} processes in a row ran while it waited, and crashed as soon as it ${what}`;
  return { fault: { cause }, suspicion: {} };
}

/** @param {Suspicion} before @param {import("./call-log.cjs").Call} call */
function hitAfter({ hit }, { label, share, isLong }) {
  if (isLong || (share ?? 0) >= BUSY_SHARE) return undefined;
  return { label, chance: hit?.label === label ? hit.chance * (share ?? 1) : 1 };
}

/** @param {Suspicion} before @param {Evidence} evidence @returns {Verdict} */
function judge(before, { accusation, isExplained, call, end }) {
  if (accusation?.needsRepeat && !before.wasAccused) return { suspicion: { wasAccused: true } };
  if (accusation || isExplained) return { fault: accusation, suspicion: {} };
  if (call === undefined) return judgeStage(before);
  if (call === null) return judgeStage({});
  if (end?.crash && (!call.mayBeForeign || before.wasRunning))
    return { fault: { cause: `its process has crashed with ${end.crash} in ${call.label}` }, suspicion: {} };
  // The turns still apply after kills, which a room can cause by taking memory faster than the monitor looks.
  const hit = end?.wasKilled ? undefined : hitAfter(before, call);
  if (hit && hit.chance <= CHANCE_MAX)
    return { fault: { cause: `one process after another has crashed in ${call.label}` }, suspicion: {} };
  const { fault, suspicion } = judgeStage(before.wasRunning ? before : {});
  return { fault, suspicion: { ...suspicion, hit, wasRunning: true } };
}

module.exports = { judge };
