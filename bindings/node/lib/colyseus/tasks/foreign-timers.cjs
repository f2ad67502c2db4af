// Tracks the timers that a library or a process-wide object (a service) starts when a room calls it. They cannot be
// saved. Most do not affect the room, such as a query timeout, but one that would call back into the room blocks its
// move while it is pending.
"use strict";

const { types } = require("node:util");
const { hasEnded, periodOf } = require("../../internals/node/timers.cjs");
const { boundOf } = require("../../graph/serialize/functions.cjs");
const { libraryOfFile } = require("../../graph/reflect/packages.cjs");
const { isNative, textOf } = require("../../graph/reflect/source.cjs");
const { entriesOf, hasIdentity, kindOf } = require("../../graph/reflect/values.cjs");

const TIMERS_MAX = 1_000;
const VALUES_MAX = 100;
/** A library's timer that has been pending for longer than this is assumed to be game logic, not a request timeout. */
const REQUEST_MS = 1_000;

/** @typedef {{ timeout: any, values: unknown[], caller?: import("./async-context.cjs").Caller, since: number }} ForeignTimer */

/**
 * Returns whether a library's timer looks like game logic: the game called the library directly, and the timer is ref'd
 * and older than `REQUEST_MS`.
 *
 * @param {ForeignTimer} timer
 * @param {import("../../graph/analyze/program.cjs").Program} program
 */
function isAskedFor({ caller, timeout, since }, program) {
  const frames = caller?.library ? caller.frames : [];
  const isService = (/** @type {NodeJS.CallSite} */ frame) =>
    [...program.services].some(({ name }) => name !== "Object" && name === frame.getTypeName());
  const files = frames.map((frame) => frame.getFileName() || "node:");
  const first = files.findIndex((file) => !file.startsWith("node:") && !libraryOfFile(file));
  return (
    first > 0 &&
    !frames.slice(0, first + 1).some(isService) &&
    timeout.hasRef() &&
    performance.now() - since > REQUEST_MS
  );
}

class ForeignTimers {
  /** @type {Set<ForeignTimer>} */
  #timers = new Set();

  /** @param {any} timeout @param {unknown[]} values its callback and arguments @param {import("./async-context.cjs").Caller} caller */
  add(timeout, values, caller) {
    if (this.#timers.size >= TIMERS_MAX) this.#sweep();
    if (this.#timers.size < TIMERS_MAX) this.#timers.add({ timeout, values, caller, since: performance.now() });
  }

  #sweep() {
    for (const timer of this.#timers) if (hasEnded(timer.timeout) !== false) this.#timers.delete(timer);
  }

  /** Returns whether a timer's callback has captured a part of the room, or a callback of the game. @param {ForeignTimer} timer @param {import("../save/contents.cjs").Contents} contents @param {Set<unknown>} parts */
  #callsRoom(timer, { classes: { program, closures } }, parts) {
    const values = new Set(timer.values);
    let isFound = false;
    for (const value of values) {
      if (values.size > VALUES_MAX) break;
      isFound ||= parts.has(value) && (hasIdentity(value) || periodOf(timer.timeout) !== null);
      if (!hasIdentity(value) || parts.has(value) || program.names.has(value) || types.isProxy(value)) continue;
      if (["array", "record"].includes(kindOf(value))) for (const [, part] of entriesOf(value)) values.add(part);
      if (typeof value !== "function") continue;
      // An anonymous native function is taken for a promise's resolver. If the room awaits that promise, it is tracked
      // as an async call.
      if (value.name === "" && isNative(textOf(value))) return false;
      const { site, home, variables = [] } = boundOf(value) ? {} : closures.describe(value);
      for (const part of boundOf(value) ?? variables.map((variable) => variable.value)) values.add(part);
      if (home && !home.library) isFound ||= Boolean(site?.usesThis) && !program.services.has(home.Class);
      else isFound ||= value === timer.values[0] && Boolean(site?.usesThis) && isAskedFor(timer, program);
    }
    return isFound;
  }

  /**
   * Returns a warning message if a pending timer would call the room, and so blocks its move.
   *
   * @param {import("../save/contents.cjs").Contents} contents
   * @param {import("./tasks.cjs").Task[]} ofServices the timers from game code that are not saved with the room
   * @param {() => Set<unknown>} partsOf returns the objects and ids through which a timer could act on the room
   */
  obstacle(contents, ofServices, partsOf) {
    this.#sweep();
    if (this.#timers.size + ofServices.length === 0) return undefined;
    /** @type {ForeignTimer[]} */
    const timers = [
      ...this.#timers,
      ...ofServices.map(({ handle, callback, args }) => ({ timeout: handle, values: [callback, ...args], since: 0 })),
    ];
    const parts = partsOf();
    for (const timer of timers) {
      const [frame] = timer.caller?.frames ?? [];
      const starter = timer.caller?.library?.name ?? frame?.getTypeName() ?? "a service";
      if (!contents.leaveOut.has(starter) && this.#callsRoom(timer, contents, parts))
        return `a timer that ${starter} has started would call it, and belongs to this process. Use the room's clock, or name '${starter}' in 'leaveOut' to accept the loss`;
    }
    return undefined;
  }
}

exports.ForeignTimers = ForeignTimers;
