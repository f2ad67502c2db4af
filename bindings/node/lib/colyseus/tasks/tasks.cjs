// Defines tasks, which are the sources of callbacks into a room: timers, the game loop, message handlers, subscriptions
// and listeners. Each calls whatever its `callback` is at that time, so that a restore can replace it.
"use strict";

const { NEVER_MS, hasEnded, periodOf, rearm } = require("../../internals/node/timers.cjs");
const { outside } = require("./scopes.cjs");
const { excerpt, isNative, textOf } = require("../../graph/reflect/source.cjs");
const { running } = require("./running.cjs");
const { numberTimer } = require("./timer-ids.cjs");

const FAST_LOOP_MS = 100;
/** An interval up to this long may fire without causing a save. After a crash, it may then fire early once. */
const FAST_INTERVAL_MS = 1_000;

/** The task behind each timer object that a game may hold. @type {WeakMap<object, Task>} */
const taskOf = new WeakMap();

/** @param {unknown} value */
const isResolver = (value) => typeof value === "function" && value.name === "" && isNative(textOf(value));

class Task {
  /** The value that was returned to the game. @type {any} */
  handle;
  /**
   * For a task that `onCreate` started: the key that matches it to the same task in the next process.
   *
   * @type {string | undefined}
   */
  key;
  /**
   * The session id of the player whose `onDrop` or `onLeave` started the task.
   *
   * @type {string | undefined}
   */
  seat;
  /** @type {Promise<unknown> | undefined} */
  started;
  isCancelled = false;
  isRestored = false;
  /**
   * Whether this is a message handler registered before `onCreate`. Every instance of the class has it, so it is not
   * saved.
   */
  isFixed = false;

  /**
   * @param {import("./activity.cjs").Activity} activity
   * @param {string} type a key of `TASKS`
   * @param {any[]} settings what `start` needs
   * @param {any} callback a function, or the name of a method of the room
   * @param {any[]} args
   */
  constructor(activity, type, settings, callback, args) {
    this.activity = activity;
    this.type = type;
    this.settings = settings;
    this.callback = callback;
    this.args = args;
  }

  get isActive() {
    return !this.isCancelled;
  }

  /**
   * The delay of a timer that resolves a promise, as in `await sleep(ms)`. Undefined for other tasks.
   *
   * @returns {number | undefined}
   */
  get sleepMs() {
    return undefined;
  }

  get title() {
    return `the ${this.type} ${typeof this.callback === "function" ? excerpt(this.callback) : this.callback}`;
  }

  /**
   * The task's timing state to save and restore, such as a timer's remaining time.
   *
   * @returns {any}
   */
  get progress() {
    return undefined;
  }

  set progress(_) {}

  /** Whether the task is a game loop, or an interval that is as fast as one. */
  get isLoop() {
    const [name, ms] = this.settings;
    return this.type === "loop" || (this.type.endsWith("timer") && name === "setInterval" && !(ms > FAST_LOOP_MS));
  }

  /** Whether the task is a timer whose remaining time matters after a crash. */
  get countsTime() {
    return false;
  }

  /**
   * Like `progress`, but in a form that stays the same while only time passes.
   *
   * @returns {unknown}
   */
  get schedule() {
    return undefined;
  }

  /** Lets time pass for a restored task that is still paused, at most until it is due. @type {(ms: number) => void} */
  advance() {}

  start() {}

  pause() {}

  resume() {}

  cancel() {
    this.isCancelled = true;
    this.activity.tasks.delete(this);
  }

  /** @param {any[]} words @param {unknown} [self] */
  call(words, self = this.handle) {
    const { activity, callback } = this;
    return activity.run(this, () =>
      typeof callback === "string"
        ? Reflect.get(activity.room, callback).apply(activity.room, words)
        : callback.apply(self, words),
    );
  }
}

/** The base class of the tasks that are driven by a Node.js timer. */
class Ticking extends Task {
  /** @type {any} */
  timeout;
  periodMs = 0;
  dueAt = 0;
  /**
   * The time until the timer fires next. Set only while it is paused.
   *
   * @type {number | undefined}
   */
  leftMs;

  get isActive() {
    return !this.isCancelled && !hasEnded(this.timeout);
  }

  get progress() {
    return { leftMs: this.leftMs ?? this.dueAt - performance.now() };
  }

  set progress({ leftMs }) {
    this.leftMs = leftMs;
  }

  get countsTime() {
    return this.periodMs > FAST_LOOP_MS;
  }

  get schedule() {
    const isFast = periodOf(this.timeout) !== null && this.periodMs <= FAST_INTERVAL_MS;
    return /** @type {unknown} */ (isFast ? undefined : this.dueAt);
  }

  /** @param {number} ms */
  advance(ms) {
    if (this.leftMs !== undefined) this.leftMs -= ms;
  }

  beginPeriod() {
    this.dueAt = performance.now() + this.periodMs;
  }

  pause() {
    if (!this.isActive || this.sleepMs !== undefined) return;
    this.leftMs ??= this.dueAt - performance.now();
    rearm(this.timeout, NEVER_MS);
  }

  resume() {
    if (this.leftMs === undefined || !this.isActive) return;
    rearm(this.timeout, this.leftMs);
    [this.dueAt, this.leftMs] = [performance.now() + this.leftMs, undefined];
  }

  cancel() {
    super.cancel();
    clearTimeout(this.timeout);
  }
}

/** `setTimeout` or `setInterval` of Node.js. */
class Timer extends Ticking {
  /** The number of the timer, once the game has asked for it. @type {number | undefined} */
  #id;

  start() {
    const [name, ms] = this.settings;
    const fire = () => {
      this.beginPeriod();
      this.call(this.args);
    };
    this.periodMs = Number(ms) || 1;
    this.handle = this.timeout = outside(() => (name === "setInterval" ? setInterval(fire, ms) : setTimeout(fire, ms)));
    this.beginPeriod();
    this.handle[Symbol.toPrimitive] = () => (this.#id ??= numberTimer(this));
    this.handle.refresh = () => {
      if (this.activity.isStopped) return this.handle;
      this.beginPeriod();
      this.leftMs = undefined;
      rearm(this.timeout, this.periodMs);
      this.activity.add(this);
      return this.handle;
    };
  }

  /** @returns {{ leftMs: number, id?: number }} */
  get progress() {
    return this.#id ? { ...super.progress, id: this.#id } : super.progress;
  }

  set progress({ leftMs, id }) {
    this.leftMs = leftMs;
    this.#id = id && numberTimer(this, id);
  }

  get sleepMs() {
    const { callback, activity } = this;
    if (!callback || this.settings[0] !== "setTimeout") return undefined;
    const captured = isNative(textOf(callback)) ? [] : (activity.classes?.closures.describe(callback).variables ?? []);
    return isResolver(callback) || captured.some(({ value }) => isResolver(value)) ? this.periodMs : undefined;
  }
}

/** The loop of `setSimulationInterval`, `setTimestep` or `setFixedTimestep`. */
class Loop extends Ticking {
  steps = 0;

  start() {
    const { activity } = this;
    const [name, ...rest] = this.settings;
    const step = (/** @type {any} */ time) => {
      this.beginPeriod();
      if (name === "setFixedTimestep") time.tick = this.steps++;
      return this.call([time]);
    };
    activity.original[name](step, ...rest);
    this.timeout = activity.internals.loopOf(activity.room);
    this.periodMs = periodOf(this.timeout) ?? 0;
    this.beginPeriod();
  }

  get progress() {
    // The remaining time of a fast, running loop does not matter after a crash.
    if (this.leftMs === undefined && this.periodMs <= FAST_LOOP_MS) return { leftMs: 0, steps: this.steps };
    return { ...super.progress, steps: this.steps };
  }

  set progress({ leftMs, steps }) {
    [this.leftMs, this.steps] = [leftMs, steps];
  }

  get schedule() {
    return [super.schedule, this.steps];
  }

  cancel() {
    super.cancel();
    this.activity.internals.forgetLoop(this.activity.room, this.timeout);
  }
}

/** A timer of the room's clock, which stands still while the room is paused. */
class ClockTimer extends Task {
  start() {
    const [name, ms] = this.settings;
    this.handle = this.activity.original[name]((/** @type {any[]} */ ...words) => this.call(words), ms, ...this.args);
  }

  get isActive() {
    return this.handle.active;
  }

  get progress() {
    const { elapsedTime, time, paused } = this.handle;
    return { elapsedTime, time, paused };
  }

  set progress({ elapsedTime, time, paused }) {
    Object.assign(this.handle, { elapsedTime, time, paused, args: this.args });
  }

  get countsTime() {
    return !this.handle.paused;
  }

  get schedule() {
    const { elapsedTime, time, paused } = this.handle;
    if (paused || !this.isActive) return [time, "still", elapsedTime];
    if (this.settings[0] === "setInterval" && time <= FAST_INTERVAL_MS) return [time];
    return [time, Math.round(this.activity.room.clock.elapsedTime - elapsedTime)];
  }

  /** @param {number} ms */
  advance(ms) {
    const { handle } = this;
    // An overdue interval would fire at every tick until it has caught up.
    if (!handle.paused && handle.active && handle.elapsedTime < handle.time)
      handle.elapsedTime = Math.min(handle.elapsedTime + ms, handle.time);
  }

  cancel() {
    super.cancel();
    this.handle.active = false;
  }
}

/** @param {Task} task */
const cancelTask = (task) => task.cancel();

/** A handler of `onMessage` or `onMessageBytes`. */
class Handler extends Task {
  #remove = () => {};

  start() {
    const [type, name, ...validator] = this.settings;
    this.#remove = this.activity.original[name](type, ...validator, (/** @type {any[]} */ ...words) =>
      running.handle(this, words),
    );
    this.handle = cancelTask.bind(null, this);
  }

  cancel() {
    if (!this.isCancelled) this.#remove();
    super.cancel();
  }
}

/** A room's listener on a process-wide `EventEmitter`. */
class Listener extends Task {
  // The wrapper that is registered on the emitter. Its `listener` property lets the game remove it with
  // `off(event, callback)`.
  hear = Object.defineProperty((/** @type {any[]} */ ...words) => this.activity.deliver(this, words), "listener", {
    get: () => this.callback,
  });

  get emitter() {
    return this.settings[1];
  }

  start() {
    outside(() => this.emitter.on(this.settings[0], this.hear));
  }

  get isActive() {
    return this.emitter.rawListeners(this.settings[0]).includes(this.hear);
  }

  /** @param {any[]} words */
  call(words) {
    const isOnce = this.settings[2];
    if (isOnce) this.cancel();
    return super.call(words, this.emitter);
  }

  cancel() {
    super.cancel();
    this.emitter.off(this.settings[0], this.hear);
  }
}

/** A room's subscription to a topic, made with `presence.subscribe`. */
class Subscription extends Listener {
  get #presence() {
    return this.activity.internals.core.matchMaker.presence;
  }

  get emitter() {
    return this.#presence.subscriptions;
  }

  start() {
    this.started = outside(() => this.#presence.subscribe(this.settings[0], this.hear));
    this.started?.catch(() => {});
  }

  cancel() {
    super.cancel();
    this.#presence.unsubscribe(this.settings[0], this.hear).catch(() => {});
  }
}

/** @type {Record<string, typeof Task>} */
const TASKS = {
  timer: Timer,
  "clock timer": ClockTimer,
  loop: Loop,
  handler: Handler,
  listener: Listener,
  subscription: Subscription,
};

exports.TASKS = TASKS;
exports.Task = Task;
exports.cancelTask = cancelTask;
exports.taskOf = taskOf;
