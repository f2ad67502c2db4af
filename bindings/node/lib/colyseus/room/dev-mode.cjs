// Disables `quorate/colyseus` in Colyseus' `devMode`, which the Vite plugin also turns on. In that mode Colyseus
// preserves rooms across code changes itself, and under Vite it ignores the presence and the driver.
//
// Invariant: in `devMode` a movable room is a plain room, and no call by the game fails because of that.
"use strict";

const { warnOnce } = require("../../warnings.cjs");

/**
 * Returns whether Colyseus is in `devMode`. If so, warns once that rooms do not move.
 *
 * @param {any} core the module `@colyseus/core`
 */
function stepsAside(core) {
  if (core.isDevMode)
    warnOnce(
      "QUORATE_DEV_MODE",
      "attach() and movable() do nothing under Vite or in devMode, where Colyseus restores rooms by itself",
    );
  return Boolean(core.isDevMode);
}

/**
 * Constructs an instance of a movable class as an ordinary room, which never moves. Its `onCreate` gets the same
 * arguments as in production.
 *
 * @param {import("../../internals/colyseus/core.cjs").Internals} internals
 * @param {Function} Game the game's own class
 * @param {unknown[]} words the arguments of its constructor
 * @param {Function} Class the class that Colyseus constructs
 */
function plainRoom(internals, Game, words, Class) {
  const room = Reflect.construct(Game, words, Class);
  internals.aroundSetUp(room, (setUp) => {
    setUp();
    const { onCreate } = room;
    room.onCreate = (/** @type {unknown} */ options) => onCreate?.call(room, options, { restored: false });
  });
  return room;
}

module.exports = { plainRoom, stepsAside };
