// Everything that runs the code of one movable room. It can be paused, resumed, and stopped for good.
// `tasks.cjs` has the single timers and handlers, and `inbox.cjs` the messages that wait during a pause.
// Invariant: a paused room starts no code by itself, and a stopped one never does again.
"use strict";

const { types } = require("node:util");
const { callerIn, scopes, tellMonitors } = require("./ambient.cjs");
const { ForeignTimers } = require("./foreign-timers.cjs");
const { boundOf } = require("./graph/functions.cjs");
const { textOf } = require("./graph/source.cjs");
const { hasIdentity } = require("./graph/values.cjs");
const { Inbox } = require("./inbox.cjs");
const { TASKS, taskOf } = require("./tasks.cjs");

const SWEEP_MIN = 64;
/** Promises that never settle must not add up. */
const WORK_MAX = 10_000;

/** @typedef {import("./tasks.cjs").Task} Task */
/**
 * An async call that has not ended. For an `await`, `trace` has its stack, which is read only if it is still pending at a save.
 *
 * @typedef {{ what: string | Task, since: number, seat?: string, trace?: import("./ambient.cjs").Trace }} Work
 */

class Activity {
  /** Set by `watch`. @type {import("./internals.cjs").Room} */
  room = /** @type {any} */ (undefined);
  /** @type {Set<Task>} */
  tasks = new Set();
  /** @type {Set<Work>} */
  #work = new Set();
  foreignTimers = new ForeignTimers();
  /** The methods of the room and its clock that start tasks, as Colyseus has them. @type {Record<string, Function>} */
  original = {};
  /** Set when `onCreate` begins. @type {import("./graph/classes.cjs").Classes | undefined} */
  classes;
  /** Takes the room's exceptions in place of the process. @type {((error: unknown) => void) | undefined} */
  onError;
  /** Returns a task that exists already in place of a new one. @type {((task: Task) => Task | undefined) | undefined} */
  substitute;
  /** Returns whether even patches must not run, because `onBeforePatch` could change the room. */
  isFrozen = () => false;
  tracksPromises = false;
  /** The class names of other types of room, whose methods this one may call directly. @type {Set<string>} */
  strangers = new Set();
  isPaused = false;
  isStopped = false;
  /** Whether the room has ended here. Anything that it starts later belongs to the process. */
  isOver = false;
  scope = { activity: this };
  inbox = new Inbox(this);
  #sweepAt = SWEEP_MIN;

  /** @param {import("./internals.cjs").Internals} internals */
  constructor(internals) {
    this.internals = internals;
  }

  /** Takes over the methods of a new room that start tasks. @param {any} room */
  watch(room) {
    this.room = room;
    const { clock } = room;
    let isInside = false;
    /** @param {any} holder @param {string} name @param {(...words: any[]) => unknown} start */
    const replace = (holder, name, start) => {
      const original = holder[name]?.bind(holder);
      if (!original) return;
      // Some of these methods call each other.
      this.original[name] = (/** @type {any[]} */ ...words) => {
        isInside = true;
        try {
          return original(...words);
        } finally {
          isInside = false;
        }
      };
      holder[name] = (/** @type {any[]} */ ...words) => (isInside ? original(...words) : start(...words));
    };
    for (const name of ["setTimeout", "setInterval"])
      replace(clock, name, (callback, ms, ...args) => this.start("clock timer", [name, ms], callback, args).handle);
    for (const name of ["setSimulationInterval", "setTimestep", "setFixedTimestep"]) {
      replace(
        room,
        name,
        (callback, ...rest) =>
          void (callback ? this.start("loop", [name, ...rest], callback) : this.original[name](callback, ...rest)),
      );
    }
    for (const name of ["onMessage", "onMessageBytes"]) {
      replace(
        room,
        name,
        (type, first, second) =>
          this.start("handler", second ? [type, name, first] : [type, name], second ?? first).handle,
      );
    }
    for (const delayed of [...clock.delayed]) this.#adopt(delayed);
    const tick = clock.tick.bind(clock);
    clock.tick = () => this.isPaused || tick();
    const patch = room.broadcastPatch.bind(room);
    room.broadcastPatch = () => !this.isStopped && !this.isFrozen() && this.guard(patch);
    this.inbox.watch(room);
  }

  /** Makes a task of a timer that the room's constructor has started. @param {any} delayed */
  #adopt(delayed) {
    const name = ["setInterval", "setTimeout"][delayed.type];
    if (!name) return;
    const task = this.start("clock timer", [name, delayed.time], delayed.handler, delayed.args);
    task.handle.clear();
    task.handle = Object.assign(delayed, { handler: task.handle.handler });
    taskOf.set(delayed, task);
  }

  /** Returns whether code that runs for this room starts something on its behalf. @param {import("./ambient.cjs").Caller} caller @param {Function} [callback] */
  owns({ isLibrary, frames }, callback) {
    if (this.isOver) return false;
    const { classes, room } = this;
    if (
      callback &&
      classes?.closures.siteOf(textOf(callback)).homes.some(({ Class }) => Class.prototype && room instanceof Class)
    )
      return true;
    for (const frame of isLibrary ? [] : frames) {
      const type = frame.getTypeName() ?? "";
      if (this.strangers.has(type)) return false;
      const Nearest = classes?.program.values.get(type);
      if (Nearest) return !classes?.program.services.has(Nearest);
    }
    return !isLibrary;
  }

  /** Returns whether a task can do anything to the room. Others, such as the timer of a module's cache, stay with the process. @param {Task} task */
  concerns({ type, callback, args }) {
    const { classes, room } = this;
    if (
      !classes ||
      !["timer", "listener", "subscription"].includes(type) ||
      typeof callback !== "function" ||
      args.length > 0
    )
      return true;
    const { program, closures } = classes;
    const bound = boundOf(callback);
    if (bound) return bound.length === 0 || bound.some((part) => hasIdentity(part) && !program.names.has(part));
    if (program.names.has(callback)) return false;
    const { site, home, variables } = closures.describe(callback);
    if (home?.Class.prototype && room instanceof home.Class) return true;
    return !(home && program.services.has(home.Class) && site.usesThis) && (site.usesThis || variables.length > 0);
  }

  /** @param {string} type @param {any[]} settings @param {unknown} callback @param {any[]} args */
  start(type, settings, callback, args = []) {
    const task = new TASKS[type](this, type, settings, callback, args);
    const { seat, receiver } = scopes.getStore() ?? {};
    task.seat = seat;
    const selves = this.classes?.closures.selves;
    if (typeof callback === "function" && receiver?.text.includes(textOf(callback)) && !selves?.has(callback))
      selves?.set(callback, receiver.self);
    const other = this.substitute?.(task);
    if (other) return other;
    task.start();
    if (typeof task.handle === "object") taskOf.set(task.handle, task);
    this.add(task);
    return task;
  }

  /** @param {Task} task */
  add(task) {
    if (this.isStopped) return this.#leave(task);
    this.tasks.add(task);
    if (this.isPaused) task.pause();
    if (this.tasks.size >= this.#sweepAt) this.#sweepAt = SWEEP_MIN + 2 * this.active().length;
  }

  /** Returns the tasks that can still fire, and forgets the others. */
  active() {
    for (const task of this.tasks) if (!task.isActive) this.tasks.delete(task);
    return [...this.tasks];
  }

  /** Returns the length of each timer that code awaits. @returns {number[]} */
  sleeps() {
    const durations = this.room.clock.delayed.filter(
      (/** @type {any} */ delayed) => delayed.active && !taskOf.has(delayed),
    );
    // The clock stands still during a pause, so none of its timers is short.
    return [...this.active().flatMap(({ sleepMs }) => sleepMs ?? []), ...durations.map(() => Infinity)];
  }

  /** Drops all code that awaits a timer. It neither goes on nor gets an error. */
  abandonSleeps() {
    for (const task of this.tasks) if (task.sleepMs !== undefined) task.cancel();
    const { clock } = this.room;
    clock.delayed = clock.delayed.filter((/** @type {object} */ delayed) => taskOf.has(delayed));
    this.#work.clear();
  }

  /**
   * Runs code of the game, and notes it as work under way if it returns a promise.
   *
   * @param {string | Task} what
   * @param {() => any} code
   * @param {string} [seat]
   */
  run(what, code, seat) {
    const now = scopes.getStore();
    const self = typeof what === "object" && this.classes?.closures.selves.get(what.callback);
    /** @type {import("./ambient.cjs").Scope} */
    let scope = seat ? { activity: this, seat } : now?.activity === this ? now : this.scope;
    if (self) scope = { activity: this, receiver: { self, text: textOf(what.callback) } };
    return scope === now
      ? this.#note(what, code(), scope.seat)
      : scopes.run(scope, () => this.#note(what, code(), seat));
  }

  /** @param {string | Task} what @param {any} result @param {string} [seat] */
  #note(what, result, seat) {
    if (typeof result?.then !== "function" || !types.isPromise(result) || Object.keys(result).length > 0) return result;
    return result.finally(this.begin(what, seat));
  }

  /** Notes work that is under way, and returns the function that ends it. @param {string | Task} what @param {string} [seat] @param {import("./ambient.cjs").Trace} [trace] */
  begin(what, seat, trace) {
    const work = { what, since: performance.now(), seat, trace };
    if (this.#work.size === WORK_MAX - 1) this.work();
    if (this.#work.size < WORK_MAX) this.#work.add(work);
    return () => void this.#work.delete(work);
  }

  /** Returns the room's work that is under way, and forgets what only a library or a service awaits. */
  work() {
    for (const work of this.#work) {
      if (!work.trace) continue;
      const caller = callerIn(work.trace);
      work.trace = undefined;
      if (caller && this.owns(caller)) work.what = caller.frames[0].getFunctionName() ?? work.what;
      else this.#work.delete(work);
    }
    return [...this.#work];
  }

  /** Returns whether the room has taken an exception, so that the process must not see it. @param {unknown} error */
  contain(error) {
    this.onError?.(error);
    return this.onError !== undefined;
  }

  /** @param {() => any} code */
  guard(code) {
    if (!this.onError) return code();
    try {
      return code();
    } catch (error) {
      if (!this.isStopped) tellMonitors(error, "uncaughtException");
      return void this.contain(error);
    }
  }

  /** The same where Colyseus gives exceptions to `onUncaughtException`. @param {() => any} code */
  guardUnlessHandled(code) {
    return this.room.onUncaughtException ? code() : this.guard(code);
  }

  /** @param {Task} task @param {any[]} words */
  deliver(task, words) {
    if (this.isPaused && !this.isStopped) this.inbox.holdEvent(task, words);
    else this.guard(() => task.call(words));
  }

  pause() {
    if (this.isPaused) return;
    this.isPaused = true;
    for (const task of this.tasks) task.pause();
  }

  resume() {
    if (!this.isPaused || this.isStopped) return;
    this.isPaused = false;
    this.room.clock.currentTime = this.room.clock["now"]();
    for (const task of this.tasks) task.resume();
    this.inbox.release();
  }

  /** Ends a copy of the room that is no longer, or has never been, the real one. */
  stop() {
    this.isPaused = this.isStopped = true;
    this.onError = () => {};
    this.abandonSleeps();
    for (const task of this.active()) this.#leave(task);
  }

  /** @param {Task} task */
  #leave(task) {
    if (this.concerns(task)) task.cancel();
    else task.resume();
  }

  /** Notes that the match has ended. If the game has ended it, its timers of Node.js run on, as with Colyseus alone. @param {boolean} isForced */
  end(isForced) {
    this.isOver = true;
    if (isForced) for (const task of this.active()) if (task.sleepMs === undefined) this.#leave(task);
    this.resume();
    // Colyseus ends the subscriptions that it has seen.
    for (const task of this.active()) if (task.type === "subscription" && task.isRestored) task.cancel();
  }
}

module.exports = { Activity };
