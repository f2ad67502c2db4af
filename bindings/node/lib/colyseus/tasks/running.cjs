// Records which room's code is running, in memory that the monitor's thread shares (see `faults/monitor.cjs`).
//
// The record is a stack, because one room can call another. Level 0 has the room whose async context the latest callback
// has inherited, as after an `await`. Each further level is a call through `Activity.guard`.
//
// Invariant: a level's serial number changes whenever its room gives up control. Level 0 keeps its number for as long as
// no callback of other code runs, so that an endless loop with an `await` looks like one call.
"use strict";

const LEVELS = 8;
/** The indexes in `slots`. The monitor's thread writes only `answered`. */
const SLOT = { depth: 0, isPromise: 1, answered: 2, rooms: 3, serials: 3 + LEVELS };

/** @typedef {import("./activity.cjs").Activity} Activity */
/** @typedef {string | import("./tasks.cjs").Task} Callee the name of a method or hook, or a task */

class Running {
  slots = new Int32Array(new SharedArrayBuffer(4 * (SLOT.serials + LEVELS)));
  depth = 0;
  /** The room at each level. @type {Array<Activity | undefined>} */
  activities = Array.from({ length: LEVELS });
  /** What was called at each level. @type {Array<Callee | undefined>} */
  callees = Array.from({ length: LEVELS });
  /** The handler that is running, with its arguments. @type {{ task: import("./tasks.cjs").Task, words: any[] } | undefined} */
  message;
  /** If set, runs the outermost call of each room. @type {((activity: Activity, code: () => any) => any) | undefined} */
  around;
  /** Set in a test fleet. @type {((type: string | number, roomId: string) => void) | undefined} */
  beforeMessage;
  #serial = 0;

  /** @param {number} level @param {Activity | undefined} activity */
  #set(level, activity) {
    this.activities[level] = activity;
    this.slots[SLOT.rooms + level] = activity?.number ?? 0;
    this.slots[SLOT.serials + level] = this.#serial = (this.#serial + 1) | 0;
  }

  /** Notes that the event loop begins a callback. @param {Activity | undefined} activity @param {boolean} isPromise */
  inherit(activity, isPromise) {
    if (activity !== this.activities[0]) this.#set(0, activity);
    this.slots[SLOT.isPromise] = Number(isPromise);
  }

  /** Calls the handler of a client's message. @param {import("./tasks.cjs").Task} task @param {any[]} words */
  handle(task, words) {
    const outer = this.message;
    this.message = { task, words };
    try {
      this.beforeMessage?.(task.settings[0] === "*" ? words[1] : task.settings[0], task.activity.room.roomId);
      return task.call(words, null);
    } finally {
      this.message = outer;
    }
  }

  /** Runs a room's code. @param {Activity} activity @param {Callee | undefined} callee @param {() => any} code */
  call(activity, callee, code) {
    const { depth } = this;
    if (depth > 0 && (this.activities[depth] === activity || depth === LEVELS - 1)) return code();
    this.#set(depth + 1, activity);
    this.callees[depth + 1] = callee;
    this.slots[SLOT.depth] = this.depth = depth + 1;
    try {
      return this.around ? this.around(activity, code) : code();
    } finally {
      this.slots[SLOT.depth] = this.depth = depth;
      this.activities[depth + 1] = this.callees[depth + 1] = undefined;
    }
  }
}

module.exports = { SLOT, running: new Running() };
