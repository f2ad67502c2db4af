// `movable`, and the public functions that take a movable room. `index.cjs` loads this at their first use.
"use strict";

const { COLYSEUS_ADVICE } = require("../process/bundle.cjs");
const { checkInspector } = require("../internals/node/check.cjs");
const { outside } = require("./tasks/scopes.cjs");
const { leftOutOfBuiltIn, passesOutputOn } = require("./move/built-in-rooms.cjs");
const { ORDINARY_BYTES } = require("./matchmaker/options-limit.cjs");
const { SAVE_EVERY_MIN_MS, checkList, checkPeriod, checkSwitches, refuseUnknown, wrong } = require("./options.cjs");
const { matches, movableClass } = require("./room/movable-class.cjs");
const rehearsal = require("./rehearse/test-move.cjs");
const { PLAN } = require("./room/room-types.cjs");
const { Shape } = require("./state/shape.cjs");
const { saveExplicitly } = require("./save/explicit.cjs");
const { warn } = require("../warnings.cjs");

const SECONDS_MAX = 86_400;

/**
 * @param {import("../internals/colyseus/core.cjs").Internals} internals
 * @param {{ attach: (server: unknown) => void, fleetOf: () => import("./fleet.cjs").Fleet }} home of the same `make`
 * @param {any} Game
 * @param {import("../../colyseus.js").MovableOptions} options
 */
function movable(internals, { attach, fleetOf }, Game, options = {}) {
  const { core, schema } = internals;
  const {
    state,
    saveEveryMs,
    reconnectSeconds = 30,
    maxOptionsBytes = 128 * 1024,
    version = "",
    holdSeats = true,
    holdOutput,
    deepSleep = false,
    singleton = false,
    leaveOut = [],
    classes = [],
    migrate,
    ...rest
  } = options;
  internals.check();
  checkInspector();
  refuseUnknown("movable", rest);
  if (Game?.prototype?.allowReconnection && !(Game.prototype instanceof core.Room))
    throw wrong(
      `the class ${Game.name} extends the Room of another @colyseus/core than quorate finds. ${COLYSEUS_ADVICE}`,
    );
  if (!(Game?.prototype instanceof core.Room) || Game[PLAN])
    throw wrong("movable() needs a class that extends Room and is not movable already");
  if (state !== undefined && !(state?.prototype instanceof schema.Schema))
    throw wrong("'state' is the class of the room's state, which extends Schema");
  if (saveEveryMs !== undefined) checkPeriod("saveEveryMs", saveEveryMs, SAVE_EVERY_MIN_MS);
  if (!(Number.isFinite(reconnectSeconds) && reconnectSeconds >= 1 && reconnectSeconds <= SECONDS_MAX))
    throw wrong(`reconnectSeconds is from 1 to ${SECONDS_MAX}, not ${reconnectSeconds}`);
  if (!(typeof maxOptionsBytes === "number" && maxOptionsBytes >= ORDINARY_BYTES))
    throw wrong(`maxOptionsBytes is at least ${ORDINARY_BYTES}, not ${maxOptionsBytes}`);
  checkSwitches({ holdSeats, deepSleep, singleton, ...(holdOutput !== undefined && { holdOutput }) });
  checkList("leaveOut", leaveOut, "string", "names of fields");
  checkList("classes", classes, "function", "classes");
  if (migrate !== undefined && typeof migrate !== "function") throw wrong("'migrate' is a function");
  if (internals.schemaMismatch) {
    const text = `rooms of the class ${Game.name} cannot move, and end with their process: ${internals.schemaMismatch}`;
    // A plain room would break the promise of these options.
    if (holdOutput || singleton) throw wrong(text);
    warn("QUORATE_SCHEMA_TOO_OLD", text);
    return Game;
  }
  // Called only to validate: it throws if the schema has a field type that cannot move.
  Shape.of(internals.trees, state);
  const left = new Set([...leaveOut, ...leftOutOfBuiltIn(core, Game)]);
  const plan = {
    Game,
    State: state,
    saveEveryMs,
    reconnectSeconds,
    maxOptionsBytes,
    version: String(version),
    holdsSeats: holdSeats,
    holdsOutput: holdOutput ?? (passesOutputOn(core, Game) ? false : undefined),
    sleepsDeeply: deepSleep,
    asksToHold: Boolean(options.holdSeats ?? options.reconnectSeconds),
    isSingleton: singleton,
    leaveOut: left,
    classes,
    migrate,
    attach,
  };
  return movableClass(internals, plan, fleetOf);
}

/** @param {string} call @param {object} room */
function matchOf(call, room) {
  const match = matches.get(room);
  if (!match) throw wrong(`${call}() needs a room of a movable class`);
  return match;
}

/** @param {object} room @param {import("../../colyseus.js").TestMoveOptions} options */
async function testMove(room, { clients = [], target, ...rest } = {}) {
  refuseUnknown("testMove", rest);
  checkList("clients", clients, "object", "the rooms that the SDK has returned");
  if (target !== undefined && typeof target !== "string" && !(target instanceof URL))
    throw wrong("'target' is the path or file URL of a module");
  return outside(() => rehearsal.testMove(matchOf("testMove", room), clients, target));
}

/** @param {object} room @param {{ strict?: boolean }} [options] */
const save = (room, options) => saveExplicitly(matchOf("save", room), Boolean(options?.strict));

module.exports = { matches, movable, save, testMove };
