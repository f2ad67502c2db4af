// Carries the clocks that count from the start of a process or machine through a move: `performance.now`,
// `process.hrtime`, `process.uptime` and `os.uptime`. A room may have stored their readings, so in a restored room they
// go on from where they were. Like the room's timers, they stand still while it is paused.
//
// The clocks are shifted because the stored readings cannot be found among a room's other numbers, and so cannot be
// adjusted. The price is one stack frame that is captured for each reading in a paused or restored room.
//
// A game should know these limits:
//
// - Only the room's own code, and libraries whose objects it holds, get the shifted clocks. A reading is that of the
//   process if a module-level interval passes it in, if a method of a module-level object takes it, or if it comes
//   through a function that was stored at startup. It then differs after a move or a pause. A plain function that
//   several rooms call gets the clock of each. Use `Date.now()` in all these places.
// - After a move or a pause, other code misreads the room's `performance.now()`. An OpenTelemetry span or a
//   `performance.measure` that starts at it gets a wrong duration. Let the library take its own readings, or give it
//   `Date.now()`.
// - For a hook that runs during a pause, the clocks advance by up to 20 ms with each reading, so that a loop with a
//   time limit ends.
// - With `defineInput` of Colyseus 0.18, `clock.elapsedTime` counts the pause too, so that it stays in step with
//   `serverNow()` in the clients. Timers and time steps still stand still.
// - `Date.now()` is not shifted. A deadline that was computed from it passes during a pause, while a timer for it does
//   not, so a countdown from that deadline is wrong until its next start. Do not change a loop from `Date.now()` to
//   `performance.now()` while matches are running, because their saved readings are of the old clock. Limit its time
//   step with `Math.min` instead.
//
// Invariant: only a room's own code gets shifted readings. Node.js, Colyseus, and the libraries and objects that belong
// to the process compare readings between rooms.
"use strict";

const os = require("node:os");
const { patchClocks } = require("../../internals/node/timers.cjs");
const { callerOf } = require("./async-context.cjs");
const { scopes } = require("./scopes.cjs");
const { FRAMEWORK } = require("../../graph/analyze/fields.cjs");

const READS_CLOCK = /\bperformance\b|\bhrtime\b|\buptime\b/;
/**
 * The most that a paused room's clocks advance from one reading to the next. Hooks may run during a pause, and one that
 * loops until some time has passed must still end.
 */
const PAUSED_STEP_MS = 20;
const NS_PER_MS = 1e6;
const NS_PER_S = 1_000_000_000n;

/**
 * The readings of a room's clocks in milliseconds. `os.uptime` shares the shift of `machine`.
 *
 * @typedef {{ process: number, machine: number }} Readings
 */

// A polyfill or a test may replace the global.
const { performance } = require("node:perf_hooks");
const real = {
  now: performance.now.bind(performance),
  timeOrigin: performance.timeOrigin,
  hrtime: process.hrtime.bigint,
  uptime: process.uptime,
  osUptime: os.uptime,
};
let isWrapped = false;
/** The readings for the room that is being constructed. @type {Readings | undefined} */
let expected;

/** @typedef {import("../../graph/analyze/program.cjs").Program} Program */
/** @typedef {import("../../graph/serialize/writer.cjs").SavedClass} SavedClass */

/** @param {SavedClass[]} classes */
const librariesOf = (classes) =>
  classes.flatMap(({ libraries = [] }) => libraries.map(([name]) => name)).filter((name) => !FRAMEWORK.test(name));

class Clocks {
  /** What is added to the clocks of this process, and of this machine, in milliseconds. */
  #shifts = { process: 0, machine: 0 };
  /** False until the room is paused or restored, and for a room that never reads these clocks. */
  #isShifted = false;
  /** During a pause, the real time up to which `#shifts` covers it. @type {number | undefined} */
  #stoppedAt;
  /** The packages whose objects the room holds. Their code is the room's too. @type {string[]} */
  #libraries = [];

  constructor() {
    if (!expected) return;
    this.#stop();
    const own = this.read();
    this.#shifts = { process: expected.process - own.process, machine: expected.machine - own.machine };
    expected = undefined;
  }

  /** @returns {Readings} */
  read() {
    const stoodMs = this.#stoppedAt === undefined ? 0 : real.now() - this.#stoppedAt;
    return {
      process: real.now() + this.#shifts.process - stoodMs,
      machine: Number(real.hrtime()) / NS_PER_MS + this.#shifts.machine - stoodMs,
    };
  }

  /** @param {number} ms */
  #advance(ms) {
    this.#shifts.process += ms;
    this.#shifts.machine += ms;
  }

  #stop() {
    if (!isWrapped) wrapClocks();
    this.#isShifted = true;
    this.#stoppedAt ??= real.now();
  }

  /** Takes the time that has passed in a pause off the clocks, except for `keptMs`. @param {number} keptMs */
  #skipPause(keptMs) {
    if (this.#stoppedAt === undefined) return;
    const now = real.now();
    this.#advance(Math.min(0, this.#stoppedAt + keptMs - now));
    this.#stoppedAt = now;
  }

  /** @param {Program | undefined} program */
  pause(program) {
    if (program && readsClocks(program)) this.#stop();
  }

  resume() {
    this.#skipPause(0);
    this.#stoppedAt = undefined;
  }

  /**
   * Goes on from a save. The room may have been constructed from earlier readings, while it still played elsewhere.
   *
   * @param {Readings | undefined} readings
   * @param {number} idleMs for how long the room went on unchanged after the save
   * @param {SavedClass[]} [classes] those of the room's saved objects
   */
  restore(readings, idleMs, classes = []) {
    this.#libraries = librariesOf(classes);
    if (readings && this.#isShifted) this.#advance(Math.max(0, readings.process + idleMs - this.read().process));
  }

  /** Notes the classes in a save. Once the clocks are shifted, a new library would see them jump. @param {SavedClass[]} classes */
  noteClasses(classes) {
    if (!this.#isShifted) this.#libraries = librariesOf(classes);
  }

  /** Returns what to add to a reading that the room takes now. @param {"process" | "machine"} clock */
  shiftOf(clock) {
    this.#skipPause(PAUSED_STEP_MS);
    return this.#shifts[clock];
  }

  /**
   * Returns whether the caller of `callee` gets shifted readings.
   *
   * @param {Function} callee
   * @param {Program | undefined} program
   */
  appliesTo(callee, program) {
    const caller = this.#isShifted && callerOf(callee, 1);
    if (!caller) return false;
    const Class = program?.values.get(caller.frames[0].getTypeName() ?? "");
    if (program?.homes.has(Class) && program.services.has(Class)) return false;
    return !caller.library || this.#libraries.includes(caller.library.name);
  }
}

/** Returns the shift of a clock for the caller of `callee`. @param {"process" | "machine"} clock @param {Function} callee */
function shiftOf(clock, callee) {
  const { clocks, classes } = scopes.getStore()?.activity ?? {};
  return clocks?.appliesTo(callee, classes?.program) ? clocks.shiftOf(clock) : 0;
}

/** @param {Function} callee */
const nanoseconds = (callee) => real.hrtime() + BigInt(Math.round(shiftOf("machine", callee) * NS_PER_MS));

function wrapClocks() {
  isWrapped = true;
  /** @type {() => number} */
  const now = () => real.now() + shiftOf("process", now);
  /** @type {() => number} */
  const uptime = () => real.uptime() + shiftOf("process", uptime) / 1000;
  /** @type {() => number} */
  const osUptime = () => real.osUptime() + shiftOf("machine", osUptime) / 1000;
  /** @type {() => bigint} */
  const bigint = () => nanoseconds(bigint);
  /** @type {(since?: [number, number]) => [number, number]} */
  const hrtime = ([seconds, rest] = [0, 0]) => {
    const time = nanoseconds(hrtime) - BigInt(seconds) * NS_PER_S - BigInt(rest);
    return [Number(time / NS_PER_S), Number(time % NS_PER_S)];
  };
  /** @type {() => number} */
  const timeOrigin = () => real.timeOrigin - shiftOf("process", timeOrigin);
  patchClocks({ now, timeOrigin, uptime, osUptime, hrtime: Object.assign(hrtime, { bigint }) });
}

/** @type {WeakMap<object, boolean>} */
const readers = new WeakMap();

/** Returns whether any code that a room can reach reads these clocks. @param {Program} program */
function readsClocks(program) {
  if (!readers.has(program))
    readers.set(
      program,
      [...program.homes.values()].some(({ text }) => READS_CLOCK.test(text)),
    );
  return readers.get(program);
}

/**
 * Runs `create`, which must construct a room synchronously, and gives that room clocks that go on from `readings`.
 *
 * @template T
 * @param {Readings | undefined} readings
 * @param {Program} program
 * @param {() => T} create
 */
function withClocks(readings, program, create) {
  expected = readsClocks(program) ? readings : undefined;
  try {
    return create();
  } finally {
    expected = undefined;
  }
}

exports.Clocks = Clocks;
exports.readsClocks = readsClocks;
exports.withClocks = withClocks;
