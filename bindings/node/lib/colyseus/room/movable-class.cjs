// The subclass that `movable` returns. It gives each room an `Activity`, which tracks its timers and handlers, and a
// `Match`, which manages its lifecycle. It also runs the game's methods in the room's async context.
"use strict";

const { types } = require("node:util");
const { Activity } = require("../tasks/activity.cjs");
const { scopes } = require("../tasks/scopes.cjs");
const { compileEntries, shortcuts } = require("../tasks/shortcuts.cjs");
const { plainRoom, stepsAside } = require("./dev-mode.cjs");
const { intercept } = require("./hooks.cjs");
const { Match } = require("./match.cjs");
const { PLAN } = require("./room-types.cjs");

/** The match of each movable room. @type {WeakMap<object, Match>} */
const matches = new WeakMap();

/** Returns the names of the methods that a game has written. @param {any} Game @param {any} Room */
function methodNames(Game, Room) {
  const fields = new Map();
  for (let at = Game.prototype; at !== Room.prototype; at = Object.getPrototypeOf(at)) {
    for (const [name, field] of Object.entries(Object.getOwnPropertyDescriptors(at)))
      if (!fields.has(name)) fields.set(name, field);
  }
  return [...fields]
    .filter(([name, { value }]) => typeof value === "function" && (name === "onAuth" || !(name in Room.prototype)))
    .map(([name]) => name);
}

/** Returns the replacements of a game's methods, by name. @param {{ prototype: any }} Game @param {string[]} names */
function wrapMethods({ prototype }, names) {
  /** @type {Parameters<typeof compileEntries>[2]} */
  const wrap = (name, shortcut) =>
    /** @this {object} @param {any[]} words */
    function (...words) {
      const match = matches.get(this);
      const own = prototype[name];
      if (!match) return own.apply(this, words);
      const deferred = match.remoteCalls.defer(/** @type {Function} */ (entries.get(name)), name, words);
      if (deferred) return deferred;
      if (match.status.stage === "moved" && !match.hasCacheHooks)
        return types.isAsyncFunction(own) ? Promise.resolve() : undefined;
      const { activity } = match;
      if (scopes.getStore()?.activity === activity) shortcuts.noteCall(shortcut, activity);
      return activity.runMethod(name, () => own.apply(this, words));
    };
  const entries = compileEntries(prototype, names, wrap, (room, name, promise) =>
    matches.get(room)?.activity.follow(name, promise, scopes.getStore()?.seat),
  );
  return entries;
}

/**
 * @param {import("../../internals/colyseus/core.cjs").Internals} internals
 * @param {import("./room-types.cjs").Plan} plan
 * @param {() => import("../fleet.cjs").Fleet} fleetOf
 */
function movableClass(internals, plan, fleetOf) {
  const { Game } = plan;
  class Movable extends Game {
    static [PLAN] = plan;

    /** @param {any[]} words */
    // @ts-ignore: `Reflect.construct` takes the place of `super`, so that the game's constructor runs in the room's scope
    constructor(...words) {
      if (stepsAside(internals.core)) return plainRoom(internals, Game, words, new.target);
      const activity = new Activity(internals);
      const room = scopes.run(activity.scope, () => activity.guard(() => Reflect.construct(Game, words, new.target)));
      activity.watch(room);
      internals.aroundSetUp(room, (setUp) => {
        activity.withoutClockWrappers(setUp);
        const { onCreate } = room;
        room.onCreate = async (/** @type {unknown} */ options) => {
          const match = new Match(fleetOf(), activity, plan);
          matches.set(room, match);
          await match.create(
            options,
            (...given) => onCreate?.apply(room, given),
            () => intercept(match),
          );
        };
      });
      return room;
    }
  }
  for (const [name, value] of wrapMethods(Game, methodNames(Game, internals.core.Room)))
    Object.defineProperty(Movable.prototype, name, { value, writable: true, configurable: true });
  return (plan.Movable = Object.defineProperty(Movable, "name", { value: Game.name }));
}

module.exports = { matches, movableClass };
