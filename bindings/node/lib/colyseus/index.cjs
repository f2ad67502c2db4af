// The public functions of `quorate/colyseus`. `make` binds them to the Colyseus modules that the game has loaded,
// because the ESM and CommonJS builds have separate matchmakers.
//
// Invariants: a configuration error throws at startup, not at the first move. The code of movable rooms is loaded only
// when it is needed.
"use strict";

const { defineServer } = require("./define-server.cjs");
const { stepsAside } = require("./room/dev-mode.cjs");
const { Fleet } = require("./fleet.cjs");
const { drainTimes } = require("./move/grace-period.cjs");
const { NEVER_OF_GAME } = require("../graph/reflect/packages.cjs");
const { Internals } = require("../internals/colyseus/core.cjs");
const { SAVE_EVERY_MIN_MS, checkPeriod, checkSwitches, refuseUnknown, wrong } = require("./options.cjs");

const MOVE_EVERY_MIN_MS = 500;
const SAVE_EVERY_MS = 1_000;

/** @type {typeof import("./movable.cjs") | undefined} */
let loaded;
const load = () => (loaded ??= require("./movable.cjs"));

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

/** @param {object} room @param {import("../../colyseus.js").TestMoveOptions} [options] */
const testMove = async (room, options) => load().testMove(room, options);

/** @param {object} room @param {{ sessionId: string }} [client] */
function wasSetBack(room, client) {
  const delivery = loaded?.matches.get(room)?.delivery;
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
    return room.clock[name](loaded?.matches.has(room) ? method : room[method].bind(room), ms, ...args);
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
  const save = async (room, options) => (stepsAside(core) ? undefined : load().save(room, options));
  /** @param {unknown} options */
  const define = (options) => defineServer(internals, attach, options);
  const exported = { attach, movable, save, after, every, testMove, wasSetBack, defineServer: define };
  /** @type {Fleet | undefined} */
  let fleet;
  let hasMovable = false;

  /** @param {any} server @param {import("../../colyseus.js").AttachOptions} options */
  function attach(
    server,
    {
      whenCutOff = "disconnect",
      drainSeconds,
      exitOnHang = true,
      moveEveryMs = 0,
      crashEveryMs = 0,
      saveEveryMs = SAVE_EVERY_MS,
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
    if (fleet && !fleet.lifecycle.hasEnded) throw wrong("attach() was called already in this process");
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
    if (hasMovable) fleet?.hostMovableRooms();
  }

  function fleetOf() {
    if (!fleet) throw wrong("a movable room needs attach(server) before the server listens");
    return fleet;
  }

  /** @param {any} Game @param {import("../../colyseus.js").MovableOptions} [options] */
  function movable(Game, options) {
    const Movable = load().movable(internals, { attach, fleetOf }, Game, options);
    hasMovable ||= Movable !== Game;
    if (hasMovable) fleet?.hostMovableRooms();
    return Movable;
  }

  return exported;
}

module.exports = { make };
