// Restores and plays rooms in the second process of `quorate rehearse` (see `trial-process.cjs`).
//
// Invariant: the rooms are restored as in a deploy. Before any of them plays, the process stops sending on its sockets
// for good. No seat expires, and no player leaves and no room is disposed of for the game. The real matches go on, and would pay twice.
"use strict";

const { deserialize } = require("node:v8");
const { cutOffNetwork } = require("../../internals/node/sockets.cjs");
const { Arrival } = require("../move/arrival.cjs");
const { decodeMessage } = require("../faults/set-aside.cjs");
const { Misfit } = require("../save/migration.cjs");
const { PREFIX, unpack } = require("../save/format.cjs");
const { sleep } = require("../wait.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

/**
 * What became of one room. It would move if it has no `refusal`, `exception` or `notNumbers`.
 *
 * @typedef {object} Outcome
 * @property {string} roomId
 * @property {string} name
 * @property {string} [refusal]
 * @property {import("../save/migration.cjs").Described[]} [differences] what a `migrate` would get
 * @property {string} [exception]
 * @property {string[]} [notNumbers] the paths of the values that have become `NaN`
 */

const NO_KEYS = "If onCreate needs keys of the presence: a rehearsal has none";

/** Returns whether a save has `NaN` anywhere. @param {import("../save/format.cjs").Saved} saved */
function hasNotNumber({ contents, state, cached }) {
  const values = new Set([contents && deserialize(contents), state, cached]);
  for (const value of values) {
    if (typeof value !== "object" || !value || Buffer.isBuffer(value)) continue;
    for (const part of value instanceof Map || value instanceof Set ? value.values() : Object.values(value))
      values.add(part);
  }
  return values.has(NaN);
}

/** @param {import("../save/contents.cjs").Contents} contents */
const notNumbersIn = (contents) => contents.holdings.primitives().filter(({ value }) => Number.isNaN(value));

/** One room from its restore to the end of its play. */
class Rehearsal {
  /** The paths of the values that were `NaN` in the save. @type {string[]} */
  #oldNotNumbers = [];

  /** @param {import("../fleet.cjs").Fleet} fleet @param {import("./samples.cjs").Sample} sample */
  constructor(fleet, { roomId, name }) {
    this.fleet = fleet;
    this.arrival = new Arrival(fleet);
    /** @type {Outcome} */
    this.outcome = { roomId, name };
  }

  /** @param {any} error */
  noteException(error) {
    const cause = error?.cause ?? error;
    this.outcome.exception ??= cause?.stack ?? messageOf(cause);
    this.arrival.match?.activity.pause();
  }

  /** Restores the room and leaves it paused, or notes its refusal. @param {Buffer} bytes */
  async restore(bytes) {
    const { fleet, arrival, outcome } = this;
    const saved = /** @type {import("../save/format.cjs").Saved} */ (unpack(bytes));
    try {
      // The game may have created a room with the same id at its start.
      const namesake = fleet.matches.get(outcome.roomId);
      await namesake?.stop().then(() => namesake.status.claim?.finish());
      await arrival.create(outcome.roomId, saved);
      const { room, hasCacheHooks } = arrival.match;
      // The save of a room with hooks lacks the fields that `onCreate` sets.
      const created = hasCacheHooks ? notNumbersIn(arrival.match.contents) : [];
      await arrival.restore(bytes, true);
      Object.assign(room, { onDrop() {}, onLeave() {}, onDispose() {} });
      const hadAny = hasNotNumber(saved);
      const old = notNumbersIn(arrival.match.contents).filter(({ holder }) => hadAny || ArrayBuffer.isView(holder));
      this.#oldNotNumbers = [...created, ...old].map(({ path }) => path);
      const claim = await fleet.node.claim(PREFIX + outcome.roomId);
      await arrival.open(/** @type {import("../../../index.js").Claim} */ (claim));
      arrival.match.activity.isCopy = true;
      arrival.match.activity.onError = (error) => this.noteException(error);
      // That may be the regular end of a match, so it is no fault.
      room.disconnect = async () => {
        arrival.match.activity.pause();
        warnOnce(
          "QUORATE_REHEARSAL_DISCONNECT",
          `a room '${outcome.name}' would call disconnect() within seconds of its move`,
        );
      };
    } catch (error) {
      outcome.refusal = messageOf(error);
      if (error instanceof Misfit) outcome.differences = error.differences;
      else if (!arrival.match && error instanceof TypeError) outcome.refusal += `. ${NO_KEYS}`;
      await arrival.close();
    }
  }

  /** Gives the room the message that it was handling at its fault. @param {import("../faults/set-aside.cjs").Message} message */
  repeat({ type, sessionId, rest }) {
    const { activity, room } = this.arrival.match;
    const handlers = activity.active().filter((task) => task.type === "handler" && task.settings[0] === type);
    try {
      for (const task of handlers) task.call([room.clients.getById(sessionId), ...rest], null);
    } catch (error) {
      this.noteException(error);
    }
  }

  finish() {
    const { match } = this.arrival;
    match.activity.pause();
    const paths = notNumbersIn(match.contents).map(({ path }) => path);
    const added = paths.filter((path) => !this.#oldNotNumbers.includes(path));
    if (added.length > 0) this.outcome.notNumbers = added;
  }
}

/**
 * Restores the rooms, and lets them play for `playMs` without their players. The process is of no use afterwards.
 *
 * @param {import("../fleet.cjs").Fleet} fleet
 * @param {import("./samples.cjs").Sample[]} samples
 * @param {number} playMs
 * @returns {Promise<Outcome[]>}
 */
async function rehearse(fleet, samples, playMs) {
  fleet.lifecycle.isRehearsing = true;
  const fault = samples[0]?.fault;
  if (fault) await fleet.monitor.start(true);
  // A process that has none of this release's room types belongs to another app in the same cluster.
  const own = samples.filter(({ types }) => types?.some((name) => fleet.types.isDefined(name)) ?? true);
  const all = new Map(own.map((sample) => [sample.roomId, new Rehearsal(fleet, sample)]));
  for (const { name, Class } of fleet.types.all()) {
    fleet.types.classesOf(name);
    // The game's own handler would hide the exception.
    if (Class.prototype.onUncaughtException)
      Class.prototype.onUncaughtException = function (/** @type {unknown} */ error) {
        all.get(this.roomId)?.noteException(error);
      };
  }
  for (const { roomId, bytes, obstacle } of own) {
    const one = /** @type {Rehearsal} */ (all.get(roomId));
    if (bytes) await one.restore(bytes);
    else one.outcome.refusal = `the running release cannot save it: ${obstacle}`;
  }
  const restored = [...all.values()].filter(({ arrival }) => arrival.isOpen);
  cutOffNetwork();
  for (const { arrival } of restored) arrival.match.activity.resume();
  if (fault?.message) restored[0]?.repeat(decodeMessage(fault.message));
  if (restored.length > 0) await sleep(playMs);
  for (const one of restored) one.finish();
  return [...all.values()].map(({ outcome }) => outcome);
}

module.exports = { rehearse };
