// Finds an owner for each room that has a save and none: after a crash, or when its process was the last one.
// Invariant: such a room is restored whole, or its save is deleted with a warning.
"use strict";

const { Arrival } = require("./arrival.cjs");
const { line } = require("./line.cjs");
const { PREFIX, markOf, pack, unpack } = require("./saves.cjs");
const { sleep, until } = require("./wait.cjs");
const { messageOf, warn } = require("./warn.cjs");

/** How long each process in line leaves a room to those before it. */
const TURN_MS = 250;
/** How long all leave a room to the process to which it is being handed. */
const HEIR_MS = 6_000;
const RETRY_MS = 500;
/** A room is given up when so many owners in a row failed with it. */
const FAILURES_MAX = 5;
/** How long a save waits for a process of its own release. Its players still try to reconnect then, and are told. */
const EXPIRY_MS = 20_000;

/** @typedef {import("./saves.cjs").Saved} Saved */

const rest = (/** @type {number} */ ms) => sleep(ms, undefined, { ref: false });

class Vacancies {
  /** Names that are looked after, and whether each became vacant again meanwhile. @type {Map<string, boolean>} */
  #vacant = new Map();

  /** @param {import("./fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  /** Returns whether a process that runs now can restore a save. @param {Saved | undefined} saved */
  async canBeRestored(saved) {
    if (!saved || saved.lacks) return false;
    return this.fleet.types.accepts(saved) || [...(await this.fleet.others()).values()].some(({ kinds }) => kinds.includes(String(saved.kind)));
  }

  /** Sees to it that a vacant room gets an owner. @param {string} name */
  async lookAfter(name) {
    if (this.#vacant.has(name)) return void this.#vacant.set(name, true);
    do {
      this.#vacant.set(name, false);
      try {
        await this.#takeInTurn(name, name.slice(PREFIX.length));
      } catch (error) {
        if (/** @type {any} */ (error).code === "STOPPED") break;
        this.#vacant.set(name, true);
        await rest(RETRY_MS);
      }
    } while (this.#vacant.get(name) && !this.fleet.isLeaving);
    this.#vacant.delete(name);
  }

  /** @param {string} name @param {string} roomId */
  async #takeInTurn(name, roomId) {
    const { fleet } = this;
    const reading = fleet.node.saved(name);
    fleet.listings.expect(roomId, reading.then(unpack));
    const [bytes, table] = await Promise.all([reading, fleet.table()]);
    const saved = unpack(bytes);
    if (!bytes || !fleet.takesRooms) return;
    const isOurs = saved ? fleet.types.isDefined(saved.name) : fleet.types.marks().includes(markOf(bytes));
    if (!isOurs) return;
    const isReadable = saved && (saved.lacks || fleet.types.accepts(saved));
    const hasFailed = (/** @type {string} */ id) => Number(saved?.failedIn?.includes(id) ?? false);
    const order = line(table, markOf(bytes), roomId).sort((a, b) => hasFailed(a) - hasFailed(b));
    const place = order.includes(fleet.matchMaker.processId) ? order.indexOf(fleet.matchMaker.processId) : order.length;
    const isSettled = async () => this.#vacant.get(name) || (await fleet.node.owner(name));
    for (let ms = 0; ms < HEIR_MS && saved?.heir && (await fleet.table()).has(saved.heir); ms += TURN_MS) if (await rest(TURN_MS).then(isSettled)) return;
    for (let ms = 0; ms < (isReadable ? place * TURN_MS : EXPIRY_MS); ms += TURN_MS) {
      await rest(TURN_MS);
      // A name that became vacant again has a new line.
      if (await isSettled()) return;
    }
    // This process may be the former owner, and not know yet.
    await until(async () => !(fleet.matches.has(roomId) || fleet.arrivals.has(roomId)) || fleet.node.owner(name), Infinity, 100);
    if (!fleet.isLeaving) await fleet.track(this.#take(name, roomId, bytes));
  }

  /** @param {string} name @param {string} roomId @param {Buffer} expected */
  async #take(name, roomId, expected) {
    const { fleet } = this;
    const claim = await fleet.node.claim(name);
    if (!claim) return;
    if (claim.givenUp) warn(`the room ${roomId} is given up: each process that took it ended soon after`);
    if (!claim.saved?.equals(expected)) return fleet.release(claim, undefined);
    const saved = unpack(expected);
    const giveUp = async (/** @type {string} */ why) => {
      warn(`the room ${roomId} is given up: ${why}`);
      await claim.finish().catch(() => fleet.release(claim, undefined));
      if (saved) await fleet.singletons.replace(saved);
    };
    if (saved?.lacks) return giveUp(`it has no whole save, because ${saved.lacks}`);
    if (!saved || !fleet.types.accepts(saved)) return giveUp("no process can read its save, which is of another schema, 'version' or line of Colyseus");
    const failures = saved.isPlanned ? 0 : saved.failures + 1;
    if (failures > FAILURES_MAX) return giveUp(`${FAILURES_MAX} processes in a row failed with it`);
    const arrival = new Arrival(fleet);
    try {
      await arrival.create(roomId, saved);
      await arrival.restore(expected);
      await arrival.open(claim, failures);
      if (saved.underWay) warn(`the room ${roomId} goes on from a save that was made during ${saved.underWay}. The rest of that call is lost`);
    } catch (error) {
      warn(`the room ${roomId} is not restored here: ${messageOf(error)}`);
    }
    await arrival.close();
    if (arrival.isOpen) return;
    // What failed may work again soon.
    if (!fleet.isLeaving) await sleep(failures * RETRY_MS);
    const failedIn = [...(saved.failedIn ?? []), fleet.matchMaker.processId];
    await fleet.release(claim, pack(markOf(expected), { ...saved, isPlanned: false, heir: undefined, failures, failedIn }));
  }
}

module.exports = { Vacancies };
