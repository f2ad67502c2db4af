// Tracks each `await` and `then` in a room's async context until it goes on. A suspended function cannot be saved, so a
// move must wait for it.
//
// Libraries inherit that context, and only a stack tells their waits from the game's. It cannot be captured later, and
// costs several times as much as all the rest.
//
// So an `await` of a promise captures a stack, which takes several microseconds. Guessing instead would either cut off
// the game's code in a move, or let the wait of a library block all saves.
//
// Invariant: a wait goes without a stack only if it depends on a call that is known to be the room's, and then ends with
// its callback.
"use strict";

const { promiseHooks } = require("node:v8");
const { tracingHook } = require("../../internals/node/stack.cjs");
const { scopes } = require("./scopes.cjs");
const { shortcuts } = require("./shortcuts.cjs");

/** @typedef {import("./activity.cjs").Work} Work */

/** Lets a subclass add its private fields to any object. */
class Extension {
  /** @param {object} object */
  constructor(object) {
    return object;
  }
}

/** Attaches work to a promise. Like a `WeakMap`, this is invisible to the game, but it is much faster. */
class Mark extends Extension {
  /** The wait that ends with this promise. @type {Work | undefined} */
  #wait;
  /** Whether that wait has no stack. */
  #isBrief = false;
  /** The call of a room whose own promise this is. Its caller gets another one. @type {Work | undefined} */
  #call;

  /** @param {object} promise a new one @param {Work} wait */
  static setWait(promise, wait) {
    const mark = new Mark(promise);
    mark.#wait = wait;
    mark.#isBrief = !wait.trace;
  }

  /** @param {object} promise */
  static isBrief(promise) {
    return #isBrief in promise && promise.#isBrief;
  }

  /** @param {object} promise */
  static takeWait(promise) {
    if (!(#wait in promise)) return undefined;
    const wait = promise.#wait;
    promise.#wait = undefined;
    return wait;
  }

  /** @param {object} promise @param {Work | undefined} call */
  static setCall(promise, call) {
    if (#call in promise) promise.#call = call;
    else if (Object.isExtensible(promise)) new Mark(promise).#call = call;
  }

  /** @param {object} promise */
  static callOf(promise) {
    return #call in promise ? promise.#call : undefined;
  }
}

let isWatching = false;
/** The promise of the latest wait that has begun in this callback. @type {object | undefined} */
let latest;
/**
 * The wait of `latest`, if that promise was resolved at once. V8 does that only for an `await` of something that is no
 * native promise, and then makes a second promise for the same `await`.
 *
 * @type {Work | undefined}
 */
let resolvedAtOnce;

/**
 * Records the wait that a new promise stands for, if any. Returns its trace if that is still to be captured.
 *
 * @param {object} promise
 * @param {object | undefined} parent the awaited promise, or that of the awaiting function
 */
function beginWait(promise, parent) {
  const scope = parent && scopes.getStore();
  if (!parent || !scope?.activity.tracksPromises) return undefined;
  const { activity, seat } = scope;
  const same = parent === latest ? resolvedAtOnce : undefined;
  const call = Mark.callOf(parent);
  const trace = same || (call?.activity === activity && call.seat === seat) ? undefined : {};
  latest = promise;
  resolvedAtOnce = undefined;
  Mark.setWait(promise, activity.beginWork("a callback", seat, same?.trace ?? trace));
  return trace;
}

/** @param {object} promise */
function settled(promise) {
  const wait = Mark.takeWait(promise);
  wait?.activity.endWork(wait);
  if (promise === latest) resolvedAtOnce = wait;
}

function before() {
  latest = resolvedAtOnce = undefined;
  shortcuts.isAfterAwait = true;
}

/** @param {object} promise */
function after(promise) {
  // The callback may be a library's, and may have returned a promise that never settles.
  if (Mark.isBrief(promise)) settled(promise);
  shortcuts.isAfterAwait = false;
  shortcuts.setOwner(undefined);
}

function watchPromises() {
  if (!promiseHooks || isWatching) return;
  isWatching = true;
  try {
    promiseHooks.createHook({ init: tracingHook(beginWait), settled, before, after });
  } catch {
    // Bun has no promise hooks. It cannot inspect closures either, so its rooms move only with `onCacheRoom` and
    // `onRestoreRoom`.
  }
}

module.exports = { markAsCall: Mark.setCall, watchPromises };
