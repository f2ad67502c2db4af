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
// # What each fault costs
//
// - The room's code does not return, or loops with `await` and never lets the event loop run. Its stack is logged after
//   10 s. After `hangTimeoutMs`, the process sets the room aside and ends itself with SIGKILL. Process 1 of a container
//   cannot do that, and exits with 137. This costs one process, or two if a liveness probe kills it in between.
// - It calls `process.exit`, or sends its process SIGKILL. The call waits for up to 5 s until the room is set aside.
//   This costs one process, or two if the first was shutting down.
// - It crashes in native code, or calls `process.abort`. The crashed thread waits for up to 10 s until the room is set
//   aside, and the process then ends with the same signal. This costs one process. It costs two if the crash comes
//   after an `await`, or in a callback that a library or an addon calls by itself.
// - It fills the memory in one call. The room is set aside if the process ends during a call that has taken two thirds
//   of the heap's limit. If the call has taken a third, or 256 MiB, that must happen twice.
// - It fills the heap slowly. The room is set aside if the process aborts with a heap that is 70% full and still
//   growing, and most of the growth is that room's. This costs one process, or two if the kernel kills it first.
// - It throws, and the game's listener then exits. The restored room must do so in two processes, so this costs up to
//   three.
//
// A signal from another process counts against no room.
//
// # Ends that leave no evidence
//
// The kernel may kill a container whose memory fills within a tenth of a second, or native code may crash on another
// thread. Windows shows no native crash, and a listener for SIGABRT that is added after `listen` hides an abort. No
// room is watched at all on Bun or Deno, with a bundled quorate, in a worker thread or in a test runner's process.
//
// Only the limit on restores stops a room that causes such ends. Together with the first end, that costs five
// processes, or up to seven if several rooms have the bug. Railway and Fly.io stop after ten restarts.
//
// After the third end, the warning `QUORATE_ROOMS_TAKE_TURNS` appears, and each room waits for a random time of up to
// 24 s. Players stay connected, and their messages wait. A room that then plays for a few seconds is cleared, so most
// other rooms outlive the faulty one.
//
// # Limits
//
// - Clients without `reliable` give up after about a minute, and one slow restart can use that up.
// - A crash counts against the room whose call is running, even if other native code has damaged the memory before.
// - Two kills look like a room's fault if each comes while that room blocks for 10 s, takes much memory in one call or
//   fills the heap.
// - The limit on restores can end a few innocent matches together with the faulty one. If each process ends within
//   seconds for another reason, it ends all matches.
// - That limit applies only if the end comes again within seconds. So it misses a slow leak of buffers or native
//   memory, and a crash that a player causes only now and then. The rooms are then restored after each end.
// - No room is found for a leak in code after an `await` that calls no method of the room.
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
