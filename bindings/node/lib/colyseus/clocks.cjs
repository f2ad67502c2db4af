// Carries the clocks that count from the start of a process or machine through a move: `performance.now`,
// `process.hrtime`, `process.uptime` and `os.uptime`. A room may have stored their readings, so in a restored room they
// go on from where they were.
//
// Invariant: only a room's own code gets shifted readings. Node.js, Colyseus, and the libraries and objects that belong
// to the process compare readings between rooms.
"use strict";

const { syncBuiltinESMExports } = require("node:module");
const os = require("node:os");
const { callerOf, scopes } = require("./ambient.cjs");
const { FRAMEWORK } = require("./graph/fields.cjs");

const READS_CLOCK = /\bperformance\b|\bhrtime\b|\buptime\b/;
const NS_PER_MS = 1e6;
const NS_PER_S = 1_000_000_000n;

/**
 * The readings of a room's clocks in milliseconds, and the Unix time `at` which they were taken. `os.uptime` shares the
 * shift of `machine`.
 *
 * @typedef {{ at: number, process: number, machine: number }} Readings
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

class Clocks {
  /** What is added to the clocks of this process, and of this machine, in milliseconds. */
  process = 0;
  machine = 0;
  /** The packages whose objects the room holds. Their code is the room's too. @type {string[]} */
  #libraries = [];

  constructor() {
    if (!expected) return;
    const own = this.read();
    // The wall clocks of two machines may differ, but the room's must not go back.
    const passed = Math.max(0, own.at - expected.at);
    this.process = expected.process + passed - own.process;
    this.machine = expected.machine + passed - own.machine;
    expected = undefined;
  }

  /** @returns {Readings} */
  read() {
    return {
      at: Date.now(),
      process: real.now() + this.process,
      machine: Number(real.hrtime()) / NS_PER_MS + this.machine,
    };
  }

  /** @param {import("./graph/writer.cjs").SavedClass[]} classes those of the room's saved objects */
  includeLibraries(classes) {
    const names = new Set(classes.flatMap(({ libraries = [] }) => libraries.map(([name]) => name)));
    this.#libraries = [...names].filter((name) => !FRAMEWORK.test(name));
  }

  /**
   * Returns whether the caller of `callee` gets shifted readings.
   *
   * @param {Function} callee
   * @param {import("./graph/program.cjs").Program | undefined} program
   */
  appliesTo(callee, program) {
    const caller = (this.process !== 0 || this.machine !== 0) && callerOf(callee, 1);
    if (!caller) return false;
    const Class = program?.values.get(caller.frames[0].getTypeName() ?? "");
    if (program?.homes.has(Class) && program.services.has(Class)) return false;
    return !caller.library || this.#libraries.includes(caller.library.name);
  }
}

/** Returns the shift of a clock for the caller of `callee`. @param {"process" | "machine"} clock @param {Function} callee */
function shiftOf(clock, callee) {
  const { clocks, classes } = scopes.getStore()?.activity ?? {};
  return clocks?.appliesTo(callee, classes?.program) ? clocks[clock] : 0;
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
  Object.defineProperty(performance, "now", { value: now, writable: true, configurable: true });
  /** @type {() => number} */
  const timeOrigin = () => real.timeOrigin - shiftOf("process", timeOrigin);
  Object.defineProperty(performance, "timeOrigin", { get: timeOrigin, configurable: true });
  Object.assign(process, { uptime, hrtime: Object.assign(hrtime, { bigint }) });
  Object.assign(os, { uptime: osUptime });
  syncBuiltinESMExports();
}

/** @type {WeakMap<object, boolean>} */
const readers = new WeakMap();

/** Returns whether any code that a room can reach reads these clocks. @param {import("./graph/program.cjs").Program} program */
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
 * @param {import("./graph/program.cjs").Program} program
 * @param {() => T} create
 */
function withClocks(readings, program, create) {
  if (readings && !isWrapped && readsClocks(program)) wrapClocks();
  expected = readsClocks(program) ? readings : undefined;
  try {
    return create();
  } finally {
    expected = undefined;
  }
}

module.exports = { Clocks, READS_CLOCK, withClocks };
