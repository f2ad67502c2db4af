// The public functions of `quorate/colyseus`, and the validation of their options. `make` binds them to the Colyseus
// modules that the game has loaded, because the ESM and CommonJS builds have separate matchmakers.
//
// Invariant: a configuration error throws at startup, not at the first move.
"use strict";

const { COLYSEUS_ADVICE } = require("../process/bundle.cjs");
const { QuorateError } = require("../error.cjs");
const { checkInspector } = require("../internals/node/check.cjs");
const { leaveScope, outside } = require("./tasks/scopes.cjs");
const { leftOutOfBuiltIn } = require("./move/built-in-rooms.cjs");
const { defineServer } = require("./define-server.cjs");
const { stepsAside } = require("./room/dev-mode.cjs");
const { Fleet } = require("./fleet.cjs");
const { drainTimes } = require("./move/grace-period.cjs");
const { NEVER_OF_GAME } = require("../graph/reflect/packages.cjs");
const { Internals } = require("../internals/colyseus/core.cjs");
const { ORDINARY_BYTES } = require("./matchmaker/options-limit.cjs");
const { matches, movableClass } = require("./room/movable-class.cjs");
const rehearsal = require("./rehearse/test-move.cjs");
const { PLAN } = require("./room/room-types.cjs");
const { Shape } = require("./state/shape.cjs");
const { saveExplicitly } = require("./save/explicit.cjs");
const { warn } = require("../warnings.cjs");

const SAVE_EVERY_MIN_MS = 20;
const MOVE_EVERY_MIN_MS = 500;
const SECONDS_MAX = 86_400;

/** @param {string} text */
const wrong = (text) => new QuorateError("CONFIG", text);

/** @param {string} call @param {object} rest */
function refuseUnknown(call, rest) {
  const [name] = Object.keys(rest);
  if (name !== undefined) throw wrong(`${call}() has no option '${name}'`);
}

/** @param {string} name @param {number} value @param {number} min */
function checkPeriod(name, value, min) {
  if (value !== 0 && !(Number.isFinite(value) && value >= min))
    throw wrong(`${name} is 0 or at least ${min}, not ${value}`);
}

/** @param {string} name @param {unknown} list @param {string} type @param {string} what */
function checkList(name, list, type, what) {
  if (!Array.isArray(list) || list.some((one) => typeof one !== type || one === null))
    throw wrong(`'${name}' is an array of ${what}`);
}

/** @param {Record<string, unknown>} options */
function checkSwitches(options) {
  for (const [name, value] of Object.entries(options))
    if (typeof value !== "boolean") throw wrong(`${name} is true or false, not ${value}`);
}

/** @param {unknown} packages */
function checkPackages(packages) {
  if (Object.prototype.toString.call(packages) !== "[object Object]")
    throw wrong(`'packages' is an object, such as { "@my-game/*": "game" }`);
  for (const [name, owner] of Object.entries(Object(packages))) {
    if (!/^(@[^/*]+\/(\*|[^/*]+)|[^@/*]+)$/.test(name))
      throw wrong(`a key of 'packages' is the name of a package or "@scope/*", not '${name}'`);
    if (owner !== "game" && owner !== "library")
      throw wrong(`packages['${name}'] is "game" or "library", not ${owner}`);
    if (owner === "game" && NEVER_OF_GAME.test(name)) throw wrong(`'packages' cannot make ${name} a part of the game`);
  }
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

/** @param {object} room @param {{ sessionId: string }} [client] */
function wasSetBack(room, client) {
  const delivery = matches.get(room)?.delivery;
  return Boolean(client ? delivery?.wasSetBack(client.sessionId) : delivery?.isSetBack);
}

/** @param {string} call @param {"setTimeout" | "setInterval"} name */
const timerByName =
  (call, name) =>
  (
    /** @type {any} */ room,
    /** @type {number} */ ms,
    /** @type {string} */ method,
    /** @type {unknown[]} */ ...args
  ) => {
    if (typeof method !== "string" || typeof room?.[method] !== "function")
      throw wrong(`${call}() needs a room and the name of one of its methods, not ${String(method)}`);
    if (!(Number.isFinite(ms) && ms >= 0)) throw wrong(`${call}() needs a time in milliseconds, not ${ms}`);
    // The clock of a movable room accepts a method name as the callback. Other rooms, and a movable one that is still
    // being constructed, need a bound function.
    return room.clock[name](matches.has(room) ? method : room[method].bind(room), ms, ...args);
  };
const after = timerByName("after", "setTimeout");
const every = timerByName("every", "setInterval");

/**
 * @param {any} core the module `@colyseus/core`
 * @param {any} schema the module `@colyseus/schema`
 * @param {string} coreVersion
 * @param {string} [schemaVersion]
 */
function make(core, schema, coreVersion, schemaVersion) {
  const internals = new Internals(core, schema, coreVersion, schemaVersion);
  /** @param {object} room @param {{ strict?: boolean }} [options] */
  const save = async (room, options) =>
    stepsAside(core) ? undefined : saveExplicitly(matchOf("save", room), Boolean(options?.strict));
  /** @param {unknown} options */
  const define = (options) => defineServer(internals, attach, options);
  const exported = { attach, movable, save, after, every, testMove, wasSetBack, defineServer: define };
  /** @type {Fleet | undefined} */
  let fleet;

  /** @param {any} server @param {import("../../colyseus.js").AttachOptions} options */
  function attach(
    server,
    {
      whenCutOff = "disconnect",
      drainSeconds,
      exitOnHang = true,
      moveEveryMs = 0,
      crashEveryMs = 0,
      saveEveryMs = 0,
      keepPublicAddress = false,
      passSockets = true,
      flyReplay = false,
      packages = {},
      ...rest
    } = {},
  ) {
    internals.check();
    refuseUnknown("attach", rest);
    if (whenCutOff !== "disconnect" && whenCutOff !== "play")
      throw wrong(`whenCutOff is "disconnect" or "play", not ${whenCutOff}`);
    if (drainSeconds !== undefined && !(typeof drainSeconds === "number" && drainSeconds >= 1))
      throw wrong(`drainSeconds is at least 1, not ${drainSeconds}`);
    checkPeriod("moveEveryMs", moveEveryMs, MOVE_EVERY_MIN_MS);
    checkPeriod("crashEveryMs", crashEveryMs, MOVE_EVERY_MIN_MS);
    checkPeriod("saveEveryMs", saveEveryMs, SAVE_EVERY_MIN_MS);
    checkSwitches({ exitOnHang, keepPublicAddress, passSockets, flyReplay });
    checkPackages(packages);
    if (stepsAside(core)) return;
    if (!(server instanceof core.Server))
      throw wrong(
        "attach() needs a Server of the @colyseus/core that quorate finds; are two installed, or are import and require mixed?",
      );
    // Each suite of a game's tests may start a server of its own.
    if (fleet && !fleet.hasEnded) throw wrong("attach() was called already in this process");
    // If one room's code creates another room, leave the creator's async context, so that the new room's timers are not
    // attributed to the creator.
    if (!fleet) internals.beforeEachRoom(leaveScope);
    if (fleet?.server !== server)
      fleet = new Fleet(
        internals,
        server,
        {
          playsWhenCutOff: whenCutOff === "play",
          exitsOnHang: exitOnHang,
          keepsPublicAddress: keepPublicAddress,
          passesSockets: passSockets,
          replaysOnFly: flyReplay,
          packages,
          moveEveryMs,
          crashEveryMs,
          saveEveryMs,
          ...drainTimes(drainSeconds, process.env),
        },
        Object.values(exported),
      );
  }

  /** @param {any} Game @param {import("../../colyseus.js").MovableOptions} options */
  function movable(Game, options = {}) {
    const {
      state,
      saveEveryMs,
      reconnectSeconds = 30,
      maxOptionsBytes = 128 * 1024,
      version = "",
      holdSeats = true,
      holdOutput = false,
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
    checkSwitches({ holdSeats, holdOutput, deepSleep, singleton });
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
      holdsOutput: holdOutput,
      choosesOutput: options.holdOutput !== undefined,
      sleepsDeeply: deepSleep,
      asksToHold: Boolean(options.holdSeats ?? options.reconnectSeconds),
      isSingleton: singleton,
      leaveOut: left,
      classes,
      migrate,
      attach,
    };
    return movableClass(internals, plan, () => {
      if (!fleet) throw wrong("a movable room needs attach(server) before the server listens");
      return fleet;
    });
  }

  return exported;
}

module.exports = { make };
