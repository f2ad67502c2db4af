// Stops the patch timer of a room that only waits. Twenty empty patches a second are most of what such a room costs.
//
// The room wakes before any of its code runs. Other code can change it unseen, so one timer looks at all sleeping rooms
// with the same `patchRate`, and advances their clocks.
//
// This polling costs a few reads for each room and patch. Traps on the state, the views, the queues and the clock would
// be cheaper, but one missing trap would freeze a player's screen.
//
// Invariant: the room's own code sees the clock, timers and patches that it would see without sleep. A change from
// outside is still sent within one `patchRate`; in deep sleep, only a change of the typed state is.
"use strict";

const { PatchProbe, followPatchTimer } = require("../../internals/colyseus/patch-timer.cjs");
const { CAN_RESCHEDULE, NEVER_MS, hasEnded, periodOf, reschedule } = require("../../internals/node/timers.cjs");
const { outside } = require("./scopes.cjs");

/** After how many patches a quiet room that could not sleep tries again. */
const RETRY_PATCHES = 20;
/** A room that has slept through this many patches sleeps again without waiting for an empty one. */
const LONG_SLEEP_PATCHES = 10;
/** How often a room in deep sleep is looked at, unless one of its timers is nearly due. */
const DEEP_LOOK_MS = 900;

/** @type {WeakMap<object, boolean>} */
const rewinders = new WeakMap();

/** The sleeping rooms that one timer looks at. */
class Group {
  /** @type {Map<number, Group>} */
  static #byPeriod = new Map();
  /** @type {Set<Sleeper>} */
  #sleepers = new Set();
  #timer;

  /** @param {number} periodMs */
  constructor(periodMs) {
    this.periodMs = periodMs;
    this.#timer = outside(() => setInterval(() => this.#look(), periodMs).unref());
    Group.#byPeriod.set(periodMs, this);
  }

  /** @param {Sleeper} sleeper @param {number} periodMs */
  static join(sleeper, periodMs) {
    const group = Group.#byPeriod.get(periodMs) ?? new Group(periodMs);
    group.#sleepers.add(sleeper);
    return group;
  }

  /** @param {Sleeper} sleeper */
  leave(sleeper) {
    this.#sleepers.delete(sleeper);
    if (this.#sleepers.size > 0) return;
    clearInterval(this.#timer);
    Group.#byPeriod.delete(this.periodMs);
  }

  #look() {
    const now = Date.now();
    for (const sleeper of this.#sleepers) sleeper.look(now);
  }
}

/** Returns whether a game may use lag compensation, which records each patch. @param {import("../../graph/analyze/program.cjs").Program} program */
function mayRewind(program) {
  if (!rewinders.has(program))
    rewinders.set(
      program,
      program.gameHomes.some(({ text }) => text.includes("allowRewindState")),
    );
  return rewinders.get(program);
}

class Sleeper {
  /** When the room last fell asleep, by `performance.now()`. Infinity while it is awake. */
  since = Infinity;
  #activity;
  #clock;
  /** The wrappers of `Activity`. A game that replaces one expects its calls. */
  #wrappers;
  /** Set while the room sleeps. @type {PatchProbe | undefined} */
  #probe;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  /** @type {Group | undefined} */
  #group;
  #periodMs = 0;
  #isDeep = false;
  /** How often the room was entered since its last patch. The next patch counts too. */
  #calls = 0;
  #quietPatches = 0;
  /** Whether the next patch is the first after a long sleep. */
  #hasSleptLong = false;

  /** @param {import("./activity.cjs").Activity} activity */
  constructor(activity) {
    const { clock, broadcastPatch } = activity.room;
    this.#activity = activity;
    this.#clock = clock;
    this.#wrappers = { broadcastPatch, tick: clock.tick };
  }

  /** Lets the room sleep from now on. Colyseus must have started its patch timer. @param {boolean} isDeep */
  start(isDeep) {
    this.#isDeep = isDeep;
    const { room, classes } = this.#activity;
    if (CAN_RESCHEDULE && classes && !mayRewind(classes.program))
      followPatchTimer(
        room,
        () => this.wake(),
        (timer, hasSent) => this.#afterPatch(timer, hasSent),
      );
  }

  /** Must be called before anything that may use the room's clock, or that waits for a patch. */
  wake() {
    this.#calls++;
    if (this.#probe) this.#wakeAt(Date.now());
  }

  /** Brings the clock of a sleeping room up to date, or wakes the room if its next patch has work. */
  look(now = Date.now()) {
    if (!this.#probe) return;
    const ticks = Math.floor((now - this.#clock.currentTime) / this.#periodMs);
    const emptyAhead = this.#emptyPatches() - ticks;
    if (!(ticks >= 0 && emptyAhead > 0)) return this.#wakeAt(now);
    this.#skip(ticks);
    if (this.#isDeep) this.#chooseGroup(emptyAhead);
  }

  /** @param {number} emptyAhead how many of the next patches have nothing to do */
  #chooseGroup(emptyAhead) {
    const mayRest = this.#isDeep && (emptyAhead - 2) * this.#periodMs > DEEP_LOOK_MS;
    const lookMs = mayRest ? Math.max(DEEP_LOOK_MS, this.#periodMs) : this.#periodMs;
    if (this.#group?.periodMs === lookMs) return;
    this.#group?.leave(this);
    this.#group = Group.join(this, lookMs);
  }

  /** @param {NodeJS.Timeout} timer @param {boolean} hasSent */
  #afterPatch(timer, hasSent) {
    this.#quietPatches = hasSent || this.#calls > 1 ? 0 : this.#quietPatches + 1;
    const isDue = this.#hasSleptLong || this.#quietPatches % RETRY_PATCHES === 1;
    this.#calls = 0;
    this.#hasSleptLong = false;
    if (!isDue || hasEnded(timer) !== false || !this.#maySleep()) return;
    this.#timer = timer;
    this.#periodMs = Math.trunc(Number(periodOf(timer)));
    this.#probe = PatchProbe.of(this.#activity.internals, this.#activity.room);
    const emptyAhead = this.#probe ? this.#emptyPatches() : 0;
    if (emptyAhead < 2 || !this.#probe?.reportChanges(() => this.wake())) return void (this.#probe = undefined);
    this.since = performance.now();
    reschedule(timer, NEVER_MS, NEVER_MS);
    this.#chooseGroup(emptyAhead);
  }

  #maySleep() {
    const activity = this.#activity;
    const { clock, broadcastPatch } = activity.room;
    if (broadcastPatch !== this.#wrappers.broadcastPatch || clock.tick !== this.#wrappers.tick) return false;
    // The code after an `await` would run without waking the room.
    return clock["now"] === Date.now && !activity.isPaused && !activity.isOver && activity.work().length === 0;
  }

  /** Returns how many patches after the clock's last tick have nothing to do. */
  #emptyPatches() {
    if (this.#probe?.hasWork) return 0;
    let ms = Infinity;
    for (const { active, paused, elapsedTime, time } of this.#clock.delayed)
      if (active && !paused && time - elapsedTime < ms) ms = time - elapsedTime;
    return Math.ceil(ms / this.#periodMs) - 1;
  }

  /** Does to the clock what so many empty patches would have done. @param {number} ticks */
  #skip(ticks) {
    if (ticks <= 0) return;
    const clock = this.#clock;
    const ms = ticks * this.#periodMs;
    clock.deltaTime = this.#periodMs;
    clock.currentTime += ms;
    clock.elapsedTime += ms;
    for (const delayed of clock.delayed) if (delayed.active && !delayed.paused) delayed.elapsedTime += ms;
  }

  /** Restarts the patch timer in its old phase, or at once if a patch is overdue. @param {number} now */
  #wakeAt(now) {
    const periodMs = this.#periodMs;
    const missed = Math.ceil((now - this.#clock.currentTime) / periodMs) - 1;
    if (missed > 0) this.#skip(this.#emptyPatches() < missed ? missed - 1 : missed);
    this.#probe = undefined;
    this.#hasSleptLong = performance.now() - this.since >= LONG_SLEEP_PATCHES * periodMs;
    this.since = Infinity;
    this.#quietPatches = 0;
    // The system time may have been set back.
    const leftMs = Math.min(this.#clock.currentTime + periodMs - now, periodMs);
    if (!hasEnded(this.#timer)) reschedule(this.#timer, leftMs > 0 ? leftMs : 0, periodMs);
    this.#group?.leave(this);
    this.#group = undefined;
  }
}

exports.Sleeper = Sleeper;
