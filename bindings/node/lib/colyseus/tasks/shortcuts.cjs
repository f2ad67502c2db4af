// Lets a room's code call the room's methods without their wrappers. A wrapper enters the room, which has happened
// already in such a call, and costs ten times as much as a small method.
//
// Invariant: a shortcut is open only while its room's code runs without a break, in that room's async context.
"use strict";

const { compileFunction } = require("node:vm");

/** How often a method goes through its wrapper within one callback. Opening a shortcut does not pay for fewer calls. */
const WRAPPED_CALLS = 4;
/** The file name that the entries have in a stack. */
const ENTRIES_FILE = `${__filename}#entries`;

/** @typedef {import("./activity.cjs").Activity} Activity */
/** @typedef {{ room: object, period: number, calls: number }} Shortcut `room` may skip the wrapper of one method. */

const NO_ROOM = {};

class Shortcuts {
  /** The room whose code is running. @type {Activity | undefined} */
  owner;
  /** Whether a promise's callback is running, at whose end `awaits.cjs` resets the owner. */
  isAfterAwait = false;
  /** Changes whenever the shortcuts close. */
  #period = 0;
  /** @type {Shortcut[]} */
  #open = [];

  /** @param {Activity | undefined} activity */
  setOwner(activity) {
    if (activity === this.owner) return;
    this.owner = activity;
    this.close();
  }

  close() {
    this.#period = (this.#period + 1) | 0;
    while (this.#open.length > 0) /** @type {Shortcut} */ (this.#open.pop()).room = NO_ROOM;
  }

  /** Counts a call that a wrapper gets in its own room's async context. @param {Shortcut} shortcut @param {Activity} activity */
  noteCall(shortcut, activity) {
    if (this.isAfterAwait && !this.owner) this.setOwner(activity);
    if (this.owner !== activity || activity.isPaused) return;
    shortcut.calls = shortcut.period === this.#period ? shortcut.calls + 1 : 1;
    shortcut.period = this.#period;
    if (shortcut.calls !== WRAPPED_CALLS) return;
    this.#open.push(shortcut);
    shortcut.room = activity.room;
  }
}

/** @param {string} key a method's name as a string literal */
const sourceOfEntry = (key) => `(shortcut, wrapper) => ({
  ${key}() {
    if (this !== shortcut.room) return wrapper.apply(this, arguments);
    const result = prototype[${key}].apply(this, arguments);
    return typeof result === "object" && result instanceof Promise ? follow(this, ${key}, result) : result;
  },
})[${key}]`;

let compiledCount = 0;

/**
 * Returns an *entry* for each named method, which calls either the method or its wrapper. Each has a source of its own,
 * because V8 inlines only a call that always has the same target.
 *
 * @param {Record<string, Function>} prototype
 * @param {string[]} names
 * @param {(name: string, shortcut: Shortcut) => Function} wrap
 * @param {(room: object, name: string, promise: Promise<unknown>) => unknown} follow gets a promise that no wrapper has seen
 * @returns {Map<string, Function>}
 */
function compileEntries(prototype, names, wrap, follow) {
  const sources = names.map((name) => sourceOfEntry(JSON.stringify(name)));
  // The number keeps V8 from sharing the code between classes whose methods have the same names.
  const body = `"use strict"; return [${sources}]; // ${compiledCount++}`;
  const makers = compileFunction(body, ["prototype", "follow", "Promise"], { filename: ENTRIES_FILE })(
    prototype,
    follow,
    Promise,
  );
  return new Map(
    names.map((name, at) => {
      const shortcut = { room: NO_ROOM, period: 0, calls: 0 };
      const entry = makers[at](shortcut, wrap(name, shortcut));
      // Under Jest, compiled code belongs to another realm than the game.
      Object.setPrototypeOf(entry, Function.prototype);
      return [name, Object.defineProperty(entry, "length", { value: prototype[name].length })];
    }),
  );
}

/** Returns whether a stack frame is a call of a room's method. @param {NodeJS.CallSite} frame */
const isEntry = (frame) => frame.getFileName() === ENTRIES_FILE;

module.exports = { compileEntries, isEntry, shortcuts: new Shortcuts() };
