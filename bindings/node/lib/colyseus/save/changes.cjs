// Finds out whether a room has changed since a save. The passing of time is no change; see `schedule.cjs`.
//
// Invariant: this covers every field of a save that `capture` takes from the running room.
"use strict";

const { serialize } = require("node:v8");
const { readsClocks } = require("../tasks/clocks.cjs");
const { Baseline } = require("../../graph/serialize/baseline.cjs");
const { ClonedData, bytesLeftAfter } = require("../../graph/serialize/cloned-data.cjs");
const { cloneToPieces } = require("../../graph/serialize/cloner.cjs");
const { captureState, namedTimers, scanCommon, workOf } = require("./snapshot.cjs");

/** How far the room's clock may drift from that of the process, as it does when the system time is set. */
const DRIFT_MAX_MS = 100;

/** @typedef {import("../room/match.cjs").Match} Match */

/** Returns the lead of a room's clock over the process' clock, even between two of its ticks. @param {Match} match */
const leadOf = ({ room: { clock } }) => clock.elapsedTime + (clock["now"]() - clock.currentTime) - performance.now();

/**
 * @param {Baseline} baseline
 * @param {Match} match
 * @param {Partial<import("./format.cjs").Saved>} captured
 * @param {{ isFirst: boolean, isOrdinary: boolean }} scan
 */
function scanState(baseline, match, { state, cached, timedMethods }, { isFirst, isOrdinary }) {
  const timers = namedTimers(match).map((task) => [task.settings, task.callback, task.args, task.schedule]);
  const { expectedBytes, bytesMax } = match.size;
  if (isOrdinary) {
    const pieces = cloneToPieces({ state, cached, timers, timedMethods }, expectedBytes);
    for (const piece of pieces ?? []) baseline.noteData(piece);
    return void (baseline.hasChanged ||= !pieces);
  }
  if (!isFirst && bytesLeftAfter(cached, expectedBytes) < 0) {
    // V8 would copy data of any size, and overlook a new prototype.
    const { bytes, prototypes } = new ClonedData(bytesMax).add(cached);
    if (bytes > bytesMax || prototypes.length > 0) return void (baseline.hasChanged = true);
  }
  baseline.noteData(serialize([state, cached, timers, timedMethods]));
}

class Changes {
  #match;
  #written;
  #isOrdinary;
  #lead;
  #baseline;

  /**
   * Must be called right after `captureInPlay`, with its result.
   *
   * @param {Match} match
   * @param {ReturnType<typeof import("./snapshot.cjs").captureInPlay>} captured
   */
  constructor(match, { saved, written, isOrdinary }) {
    const { activity, contents, internals, room } = match;
    this.#match = match;
    this.#written = written;
    this.#isOrdinary = isOrdinary;
    this.#lead = leadOf(match);
    // A scan covers neither deep parts nor prototypes, so a room with those always counts as changed.
    this.#baseline = saved.deepParts ? undefined : new Baseline((baseline) => this.#scan(baseline, saved));
    /** Whether the game could notice that its room's clock was set back. */
    this.dependsOnTime =
      contents.classes.program.readsClock ||
      readsClocks(contents.classes.program) ||
      internals.sendsTime(room) ||
      activity.active().some((task) => task.countsTime);
  }

  /** Returns whether a save would now differ from the captured one, or fail. */
  exist() {
    const match = this.#match;
    if (match.delivery.hasChanged) return true;
    if (match.activity.isPaused || Math.abs(leadOf(match) - this.#lead) > DRIFT_MAX_MS) return true;
    try {
      if (workOf(match) || !this.#baseline?.matches((baseline) => this.#scan(baseline))) return true;
      return Boolean(this.#written && match.contents.obstaclesBeside(this.#written.values, true).length > 0);
    } catch {
      // The save meets the same error, and reports it.
      return true;
    }
  }

  /** @param {Baseline} baseline @param {import("./format.cjs").Saved} [saved] */
  #scan(baseline, saved) {
    const match = this.#match;
    const written = this.#written;
    if (written) written.classes.closures.atOnce(() => match.contents.scan(baseline, written));
    else
      scanState(baseline, match, saved ?? captureState(match), {
        isFirst: Boolean(saved),
        isOrdinary: this.#isOrdinary,
      });
    if (!baseline.hasChanged) scanCommon(baseline, match);
  }
}

exports.Changes = Changes;
