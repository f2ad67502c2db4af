// What `quorate/colyseus` gives, for the Colyseus that the game has loaded: its ESM and its CommonJS have separate matchmakers.
// Owns: the options and their checks, and the class that passes a room's hooks through its match. Does not own: what they do there.
// Invariant: a mistake in the set-up throws at the start, not at the first move.
"use strict";

const { QuorateError } = require("../error.cjs");
const { Fleet, PLAN } = require("./fleet.cjs");
const { Internals } = require("./internals.cjs");
const { Match, warn } = require("./match.cjs");
const { Shape } = require("./state.cjs");

const SAVE_EVERY_MIN_MS = 20;
const SECONDS_MAX = 86_400;

/** @param {string} text */
const wrong = (text) => new QuorateError("CONFIG", text);

/** @param {string} call @param {object} rest */
function refuseUnknown(call, rest) {
  const [name] = Object.keys(rest);
  if (name !== undefined) throw wrong(`${call}() has no option '${name}'`);
}

/** The match of each movable room. @type {WeakMap<object, Match>} */
const matches = new WeakMap();

/**
 * Puts the match between Colyseus and the hooks of one room. They are set on the room itself, so that they also come before those
 * of subclasses and class fields.
 *
 * @param {any} room
 * @param {Match} match
 * @param {any} Room
 */
function intercept(room, match, Room) {
  const { onJoin, onReconnect, onDrop, onLeave, onDispose, onBeforeShutdown, allowReconnection, lock } = room;
  const ownShutdown = onBeforeShutdown === Room.prototype.onBeforeShutdown ? undefined : () => onBeforeShutdown.call(room);
  /** @type {Record<string, (...words: any[]) => unknown>} */
  const hooks = {
    onJoin: (client, ...rest) => match.join(client, () => onJoin?.call(room, client, ...rest)),
    onReconnect: (client) => match.reconnect(client, () => onReconnect?.call(room, client)),
    onDrop: (client, code) => match.drop(client, code, onDrop && (() => onDrop.call(room, client, code)), () => onLeave?.call(room, client, code)),
    onLeave: (client, code) => match.leave(client, () => onLeave?.call(room, client, code)),
    onDispose: () => match.dispose(() => onDispose?.call(room)),
    onBeforeShutdown: () => match.handOver(ownShutdown).catch((error) => warn(`the room ${room.roomId} did not move: ${error.message}`)),
    allowReconnection: (client, seconds) => match.seats.keep(client, seconds, allowReconnection.call(room, client, seconds)),
    lock: async (...words) => (words.length === 0 && match.isLockOfShutdown() ? undefined : lock.apply(room, words)),
  };
  Object.assign(room, hooks);
}

/**
 * @param {any} core the module `@colyseus/core`
 * @param {any} schema the module `@colyseus/schema`
 * @param {string} coreVersion
 */
function make(core, schema, coreVersion) {
  const internals = new Internals(core, schema, coreVersion);
  /** @type {Fleet | undefined} */
  let fleet;

  /** @param {any} server @param {{ whenCutOff?: string }} options */
  function attach(server, { whenCutOff = "disconnect", ...rest } = {}) {
    internals.check();
    refuseUnknown("attach", rest);
    if (whenCutOff !== "disconnect" && whenCutOff !== "play") throw wrong(`whenCutOff is "disconnect" or "play", not ${whenCutOff}`);
    if (!(server instanceof core.Server)) throw wrong("attach() needs a Server of the @colyseus/core that quorate finds; are two installed, or are import and require mixed?");
    if (fleet) throw wrong("attach() was called already in this process");
    fleet = new Fleet(internals, server, whenCutOff === "play");
  }

  /** @param {any} Game @param {{ state?: any, saveEveryMs?: number, reconnectSeconds?: number, version?: string | number }} options */
  function movable(Game, { state, saveEveryMs = 0, reconnectSeconds = 30, version = "", ...rest } = {}) {
    internals.check();
    refuseUnknown("movable", rest);
    if (!(Game?.prototype instanceof core.Room) || Game[PLAN]) throw wrong("movable() needs a class that extends Room and is not movable already");
    if (state !== undefined && !(state?.prototype instanceof schema.Schema)) throw wrong("'state' is the class of the room's state, which extends Schema");
    if (saveEveryMs !== 0 && !(Number.isFinite(saveEveryMs) && saveEveryMs >= SAVE_EVERY_MIN_MS)) throw wrong(`saveEveryMs is 0 or at least ${SAVE_EVERY_MIN_MS}, not ${saveEveryMs}`);
    if (!(Number.isFinite(reconnectSeconds) && reconnectSeconds >= 1 && reconnectSeconds <= SECONDS_MAX)) throw wrong(`reconnectSeconds is from 1 to ${SECONDS_MAX}, not ${reconnectSeconds}`);
    const plan = { State: state, shape: new Shape(internals, state), saveEveryMs, reconnectSeconds, version: String(version) };

    class Movable extends Game {
      static [PLAN] = plan;

      /** @param {any[]} words */
      constructor(...words) {
        super(...words);
        /** @type {{ onCreate?: Function }} */
        const { onCreate } = this;
        this.onCreate = async (/** @type {unknown} */ options) => {
          if (!fleet) throw wrong("a movable room needs attach(server) before the server listens");
          const match = new Match(fleet, this, plan);
          matches.set(this, match);
          intercept(this, match, core.Room);
          await match.create(options, (...given) => onCreate?.apply(this, given));
        };
      }
    }
    return Object.defineProperty(Movable, "name", { value: Game.name });
  }

  /** @param {object} room */
  async function save(room) {
    const match = matches.get(room);
    if (!match) throw wrong("save() needs a room of a movable class");
    return match.saveOrFail();
  }

  return { attach, movable, save };
}

module.exports = { make };
