// Tracks everything that can run the code of one movable room, so that the room can be paused, resumed or stopped
// permanently.
//
// A task (`tasks.cjs`) is a timer, game loop, message handler, listener or subscription. `inbox.cjs` buffers messages
// during a pause. A service is an object that belongs to the process, such as a database client in a module variable.
//
// Invariant: no task of a paused room fires, except timers that running code awaits. A stopped room never resumes.
"use strict";

const { types } = require("node:util");
const { hasPlainPatches } = require("../../internals/colyseus/patch-timer.cjs");
const { callerIn, functionOf } = require("./async-context.cjs");
const { scopes } = require("./scopes.cjs");
const { markAsCall } = require("./awaits.cjs");
const { CallClock } = require("./call-clock.cjs");
const { runWithReceiver, thisOf } = require("./callback-this.cjs");
const { Clocks } = require("./clocks.cjs");
const { ForeignTimers } = require("./foreign-timers.cjs");
const { boundOf } = require("../../graph/serialize/functions.cjs");
const { textOf } = require("../../graph/reflect/source.cjs");
const { hasIdentity } = require("../../graph/reflect/values.cjs");
const { Inbox } = require("./inbox.cjs");
const { running } = require("./running.cjs");
const { shortcuts } = require("./shortcuts.cjs");
const { Sleeper } = require("./sleeper.cjs");
const { TASKS, taskOf } = require("./tasks.cjs");
const { errorCount, noteError } = require("./uncaught-errors.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

const CLOCK_STARTERS = ["setTimeout", "setInterval"];
const SWEEP_MIN = 64;
/** An interval that starts during play counts as a game loop after this time. A shorter one may just deal cards. */
const LOOP_AFTER_MS = 3_000;
/** The maximum number of tracked async calls, so that promises that never settle cannot leak memory. */
const WORK_MAX = 10_000;
/** In a room that has moved, `performance.now` captures a stack. */
const realNow = performance.now.bind(performance);

/** @typedef {import("./tasks.cjs").Task} Task */
/**
 * An async call that has not ended. For an `await`, `trace` has its stack, which is read only if it is still pending at a save.
 * `ownSince` is its start by the `callClock`.
 *
 * @typedef {{ activity: Activity, what: string | Task, since: number, ownSince: number, seat?: string, trace?: import("./async-context.cjs").Trace }} Work
 */

class Activity {
  static #count = 0;
  /** Identifies this copy of the room in `running.cjs`. */
  number = ++Activity.#count;
  /** Set by `watch`. @type {import("../../internals/colyseus/core.cjs").Room} */
  room = /** @type {any} */ (undefined);
  /** @type {Set<Task>} */
  tasks = new Set();
  /** The methods for which the room has ever started a timer by name, also before its moves. @type {Set<string>} */
  timedMethods = new Set();
  /** The room's loops, each with the time from which it counts as one. @type {Map<Task, number>} */
  #loops = new Map();
  /** @type {Set<Work>} */
  #work = new Set();
  /** Some methods that start tasks call each other. This keeps the nested call from creating a second task. */
  #isStarting = false;
  foreignTimers = new ForeignTimers();
  clocks = new Clocks();
  callClock = new CallClock();
  /**
   * The unwrapped versions of the room and clock methods that `watch` replaces, by name.
   *
   * @type {Record<string, Function>}
   */
  original = {};
  /**
   * The analysis of the game's code for this room type. Set when `onCreate` begins.
   *
   * @type {import("../../graph/serialize/classes.cjs").Classes | undefined}
   */
  classes;
  /**
   * If set, is called for each error of the room that would end the process, which then goes on.
   *
   * @type {((error: unknown) => void) | undefined}
   */
  onError;
  /**
   * Whether the real match is played elsewhere, as for a rehearsed room or one that has moved away. Its uncaught
   * exceptions all go to `onError`, and not to the game's listeners, which might end the process.
   */
  isCopy = false;
  /**
   * If set, lets `start` reuse an existing task. This avoids duplicate timers when a hook runs again after a restore.
   *
   * @type {((task: Task) => Task | undefined) | undefined}
   */
  substitute;
  /** Returns whether state patches are suspended too, because `onBeforePatch` could change the room during a move. */
  isFrozen = () => false;
  tracksPromises = false;
  /**
   * The class names of other room types. If this room calls such a room directly, the timers started there are not its
   * own.
   *
   * @type {Set<string>}
   */
  strangers = new Set();
  isPaused = false;
  isStopped = false;
  /** Whether the room has ended here. Anything that it starts later belongs to the process. */
  isOver = false;
  scope = { activity: this };
  inbox = new Inbox(this);
  /** Undefined for a room that never sleeps. @type {Sleeper | undefined} */
  sleeper;
  #sweepAt = SWEEP_MIN;
  /** The hook that `runHook` is about to enter. @type {string | undefined} */
  #hook;

  /** @param {import("../../internals/colyseus/core.cjs").Internals} internals */
  constructor(internals) {
    this.internals = internals;
  }

  /**
   * Wraps the methods of a new room and its clock that start timers or register handlers, so that each call creates a
   * task.
   *
   * @param {any} room
   */
  watch(room) {
    this.room = room;
    const { clock } = room;
    this.#wrapClock();
    for (const name of ["setSimulationInterval", "setTimestep", "setFixedTimestep"]) {
      this.#wrapStarter(
        room,
        name,
        (callback, ...rest) =>
          void (callback ? this.start("loop", [name, ...rest], callback) : this.original[name](callback, ...rest)),
      );
    }
    for (const name of ["onMessage", "onMessageBytes"]) {
      this.#wrapStarter(
        room,
        name,
        (type, first, second) =>
          this.start("handler", second ? [type, name, first] : [type, name], second ?? first).handle,
      );
    }
    for (const delayed of [...clock.delayed]) this.#adopt(delayed);
    const maySleep = hasPlainPatches(this.internals.core, room);
    const tick = clock.tick.bind(clock);
    clock.tick = () => (this.isPaused ? this.#skipTime() : tick());
    const patch = room.broadcastPatch.bind(room);
    room.broadcastPatch = () => {
      if (this.isStopped || this.isFrozen()) return false;
      // A paused game loop does not tick the clock, whose time the patch carries.
      if (this.isPaused && this.internals.sendsTime(room)) this.#skipTime();
      return this.guard(patch);
    };
    if (maySleep) this.sleeper = new Sleeper(this);
    this.inbox.watch(room);
  }

  /**
   * Runs `change`, which may wrap the clock's methods. The wrappers of this class stay the outermost ones, because they
   * must see the game's own callbacks.
   *
   * @param {() => void} change
   */
  withoutClockWrappers(change) {
    for (const name of CLOCK_STARTERS) Reflect.set(this.room.clock, name, this.original[name]);
    change();
    this.#wrapClock();
  }

  #wrapClock() {
    for (const name of CLOCK_STARTERS)
      this.#wrapStarter(
        this.room.clock,
        name,
        (callback, ms, ...args) => this.start("clock timer", [name, ms], callback, args).handle,
      );
  }

  /** Replaces a method that starts a task. @param {any} holder @param {string} name @param {(...words: any[]) => unknown} start */
  #wrapStarter(holder, name, start) {
    const original = holder[name]?.bind(holder);
    if (!original) return;
    this.original[name] = (/** @type {any[]} */ ...words) => {
      this.#isStarting = true;
      try {
        return original(...words);
      } finally {
        this.#isStarting = false;
      }
    };
    holder[name] = (/** @type {any[]} */ ...words) => (this.#isStarting ? original(...words) : start(...words));
  }

  /** Starts tracking a clock timer that the room's constructor started before `watch` ran. @param {any} delayed */
  #adopt(delayed) {
    const name = ["setInterval", "setTimeout"][delayed.type];
    if (!name) return;
    const task = this.start("clock timer", [name, delayed.time], delayed.handler, delayed.args);
    task.handle.clear();
    task.handle = Object.assign(delayed, { handler: task.handle.handler });
    taskOf.set(delayed, task);
  }

  /** Returns whether a callback is written in the room's class, and so is its own whoever passes it. @param {Function} callback */
  defines(callback) {
    const homes = this.isOver ? undefined : this.classes?.closures.siteOf(textOf(callback)).homes;
    return homes?.some(({ Class }) => Class.prototype && this.room instanceof Class) ?? false;
  }

  /**
   * Returns whether a timer, listener or promise that was created in this room's async context belongs to the room.
   * Libraries, services and other rooms inherit that context when the room calls them, so this checks where the
   * callback is defined and who is on the stack. Otherwise their timers would be paused and cancelled with the room.
   *
   * @param {import("./async-context.cjs").Caller} caller
   * @param {Function} [callback]
   */
  owns({ library, frames }, callback) {
    if (this.isOver) return false;
    if (callback && this.defines(callback)) return true;
    const { classes } = this;
    for (const frame of library ? [] : frames) {
      const type = frame.getTypeName() ?? "";
      if (this.strangers.has(type)) return false;
      const Nearest = classes?.program.values.get(type);
      if (Nearest) return !classes?.program.services.has(Nearest);
    }
    return !library;
  }

  /**
   * Returns whether a task's callback may be able to reach the room. Other tasks, such as the expiry timer of a
   * module-level cache, are not saved and keep running in this process.
   *
   * @param {Task} task
   */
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
    this.sleeper?.wake();
    const task = new TASKS[type](this, type, settings, callback, args);
    task.seat = scopes.getStore()?.seat;
    if (typeof callback === "string") this.timedMethods.add(callback);
    const selves = this.classes?.closures.selves;
    const self = typeof callback === "function" && !selves?.has(callback) && thisOf(callback);
    if (self) selves?.set(callback, self);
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
    if (task.isLoop) {
      const countsAtOnce = task.type === "loop" || this.isPaused || this.room.clients.length === 0;
      this.#loops.set(task, countsAtOnce ? 0 : realNow() + LOOP_AFTER_MS);
    }
    if (this.isPaused) task.pause();
    if (this.tasks.size >= this.#sweepAt) this.#sweepAt = SWEEP_MIN + 2 * this.active().length;
  }

  /** Whether the room has a game loop that is running. */
  get hasLoop() {
    for (const [task, from] of this.#loops) {
      if (!task.isActive) this.#loops.delete(task);
      else if (!task.handle?.paused && (from === 0 || from <= realNow())) return true;
    }
    return false;
  }

  /** Returns the tasks that can still fire, and forgets the others. */
  active() {
    for (const task of this.tasks) if (!task.isActive) this.tasks.delete(task);
    for (const task of this.#loops.keys()) if (!task.isActive) this.#loops.delete(task);
    return [...this.tasks];
  }

  /**
   * Returns the duration in milliseconds of each timer that the room's code awaits.
   *
   * @returns {number[]}
   */
  sleeps() {
    const durations = this.room.clock.delayed.filter(
      (/** @type {any} */ delayed) => delayed.active && !taskOf.has(delayed),
    );
    // The room's clock stops during a pause, so a move cannot wait for its timers. Report them as infinite.
    return [...this.active().flatMap(({ sleepMs }) => sleepMs ?? []), ...durations.map(() => Infinity)];
  }

  /** Cancels all awaited timers. Their promises never settle, so the awaiting code neither resumes nor throws. */
  abandonSleeps() {
    for (const task of this.tasks) if (task.sleepMs !== undefined) task.cancel();
    const { clock } = this.room;
    clock.delayed = clock.delayed.filter((/** @type {object} */ delayed) => taskOf.has(delayed));
    this.#work.clear();
  }

  /**
   * Runs game code in this room's async context. If it returns a promise, tracks that as pending work. `seat` is the
   * session id of the player whose disconnect the code handles.
   *
   * @param {string | Task} what
   * @param {() => any} code
   * @param {string} [seat]
   */
  run(what, code, seat) {
    const now = scopes.getStore();
    const self = typeof what === "object" && this.classes?.closures.selves.get(what.callback);
    if (self) {
      const receiver = { self, text: textOf(what.callback) };
      return runWithReceiver({ activity: this, receiver }, () => this.#track(what, code, seat));
    }
    /** @type {import("./scopes.cjs").Scope} */
    const scope = seat ? { activity: this, seat } : now?.activity === this ? now : this.scope;
    return scope === now ? this.#track(what, code, scope.seat) : scopes.run(scope, () => this.#track(what, code, seat));
  }

  /**
   * Like `run`, for a hook that Colyseus awaits. Returns the hook's own promise, so Colyseus goes on in the same
   * microtask as it does for any other room.
   *
   * @param {string} name
   * @param {() => any} code
   * @param {string} [seat]
   */
  runHook(name, code, seat) {
    /** @type {any} */
    let result;
    this.#hook = name;
    shortcuts.close();
    try {
      const tracked = this.run(name, () => (result = code()), seat);
      if (tracked !== result) tracked.catch(() => {});
      return result;
    } finally {
      this.#hook = undefined;
    }
  }

  /** Like `run`, for a method of the room, which `runHook` may be tracking already. @param {string} name @param {() => any} code */
  runMethod(name, code) {
    if (this.#hook !== name) return this.run(name, code);
    this.#hook = undefined;
    return code();
  }

  /** @param {string | Task} what @param {() => any} code @param {string} [seat] */
  #track(what, code, seat) {
    const since = errorCount();
    const { owner } = shortcuts;
    try {
      shortcuts.setOwner(this);
      return this.follow(what, this.guard(code, what), seat, since);
    } finally {
      shortcuts.setOwner(owner);
    }
  }

  /**
   * Tracks the result of a call as pending work if it is a promise. Returns what the caller must get.
   *
   * @param {string | Task} what
   * @param {any} result
   * @param {string | undefined} seat
   * @param {number} since the `errorCount` at the start of the call
   */
  follow(what, result, seat, since = errorCount()) {
    if (typeof result?.then !== "function" || !types.isPromise(result) || Object.keys(result).length > 0) return result;
    const work = this.beginWork(what, seat);
    const end = () => {
      this.endWork(work);
      markAsCall(result, undefined);
    };
    markAsCall(result, work);
    return result.then(
      (value) => {
        end();
        return value;
      },
      (error) => {
        end();
        throw noteError(this, error, since);
      },
    );
  }

  /**
   * Records a pending async call.
   *
   * @param {string | Task} what
   * @param {string} [seat]
   * @param {import("./async-context.cjs").Trace} [trace]
   * @returns {Work}
   */
  beginWork(what, seat, trace) {
    const since = realNow();
    const work = { activity: this, what, since, ownSince: this.callClock.at(since), seat, trace };
    if (this.#work.size === WORK_MAX - 1) this.work();
    if (this.#work.size < WORK_MAX) this.#work.add(work);
    return work;
  }

  /** @param {Work} work */
  endWork(work) {
    this.#work.delete(work);
  }

  /** Counts the time of a hook anew, because it has only been waiting for a player so far. @param {string} seat */
  restartWork(seat) {
    for (const work of this.#work)
      if (work.seat === seat) [work.since, work.ownSince] = [performance.now(), this.callClock.now];
  }

  /**
   * Returns the room's pending async calls. Drops those whose stack shows that they belong to a library or a service.
   */
  work() {
    for (const work of this.#work) {
      if (!work.trace) continue;
      const caller = callerIn(work.trace);
      work.trace = undefined;
      if (caller && this.owns(caller)) work.what = functionOf(caller);
      else this.#work.delete(work);
    }
    return [...this.#work];
  }

  /**
   * Runs `code` as this room's. What it throws passes through, and counts as the room's error if nothing catches it.
   *
   * @param {() => any} code
   * @param {string | Task} [what]
   */
  guard(code, what) {
    this.sleeper?.wake();
    if (!this.onError) return running.call(this, what, code);
    const since = errorCount();
    try {
      return running.call(this, what, code);
    } catch (error) {
      throw noteError(this, error, since);
    }
  }

  /**
   * Makes `error` an uncaught exception of this room, without interrupting the caller.
   *
   * @param {unknown} error
   */
  raise(error) {
    queueMicrotask(() => {
      throw noteError(this, error, errorCount());
    });
  }

  /** @param {Task} task @param {any[]} words */
  deliver(task, words) {
    if (this.isPaused && !this.isStopped) this.inbox.holdEvent(task, words);
    else task.call(words);
  }

  pause() {
    if (this.isPaused) return;
    this.sleeper?.wake();
    this.isPaused = true;
    shortcuts.close();
    this.clocks.pause(this.classes?.program);
    for (const task of this.tasks) task.pause();
  }

  /**
   * Takes the room's clock past a pause without advancing its timers. Clients that are sent `elapsedTime` count on from
   * their first reading, and would stay ahead of a clock that has stood still.
   */
  #skipTime() {
    const { clock } = this.room;
    const now = clock["now"]();
    if (this.internals.sendsTime(this.room)) clock.elapsedTime += Math.max(0, now - clock.currentTime);
    clock.currentTime = now;
  }

  resume() {
    if (!this.isPaused || this.isStopped) return;
    this.isPaused = false;
    this.clocks.resume();
    this.#skipTime();
    for (const task of this.tasks) task.resume();
    this.inbox.release();
  }

  /** Permanently stops this instance of the room, after it has moved away or was discarded. */
  stop() {
    this.sleeper?.wake();
    this.isPaused = this.isStopped = this.isCopy = true;
    shortcuts.close();
    this.onError = (error) =>
      warnOnce(
        "QUORATE_ROOM_ERROR",
        `a room '${this.room.roomName}' that has left this process throws: ${messageOf(error)}`,
      );
    // The tasks that stay in this process need clocks that run.
    this.clocks.resume();
    this.abandonSleeps();
    for (const task of this.active()) this.#leave(task);
  }

  /** @param {Task} task */
  #leave(task) {
    if (this.concerns(task)) task.cancel();
    else task.resume();
  }

  /**
   * Marks the room as disposed. `isForced` means that quorate ended it, and cancels its tasks. Otherwise its Node.js
   * timers keep running, as in plain Colyseus.
   *
   * @param {boolean} isForced
   */
  end(isForced) {
    this.sleeper?.wake();
    this.isOver = true;
    if (isForced) for (const task of this.active()) if (task.sleepMs === undefined) this.#leave(task);
    this.resume();
    // Colyseus only cleans up the subscriptions that it knows of, which may not include restored ones.
    for (const task of this.active()) if (task.type === "subscription" && task.isRestored) task.cancel();
  }
}

exports.Activity = Activity;
