// This game process among the others: what each can take, who takes a room without an owner, and how this one leaves.
// Owns: the table of processes, taking rooms over, and the order of a shutdown. Does not own: one room (`match`), nor connections
// (`router`). Invariant: a process claims only rooms of a kind that it has, so another schema never touches a match.
"use strict";

const { createHash, randomUUID } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { QuorateError } = require("../error.cjs");
const { Node } = require("../node.cjs");
const { FAILURES_MAX, KIND_LENGTH, PREFIX, kindOf, pack, unpack, warn } = require("./match.cjs");
const { Router } = require("./router.cjs");

/** The hash with a row for each process, which goes with that process. */
const PROCESSES = "colyseus:processes";
/** Part of each kind. It changes with what a save holds. */
const FORMAT = 1;
/** How long each process in line leaves a room to those before it. */
const TURN_MS = 250;
/** How long a copy of the table is used, and how long a change of this process' load waits for more. */
const FRESH_MS = 100;
const RETRY_MS = 500;
const RELEASE_TRIES = 5;
/** A process that leaves disconnects a player so often, and faster if all of them would take longer than `PACED_MAX_MS`. */
const PACE_MS = 20;
const PACED_MAX_MS = 3_000;

/** Holds the plan of a movable class. */
const PLAN = Symbol("quorate.plan");

/** @typedef {import("./match.cjs").Match} Match */
/** @typedef {import("../../index.js").Claim} Claim */
/** @typedef {{ node: string, kinds: string[], rooms: number, isLeaving: boolean }} Row */
/** @typedef {{ roomId: string, claim: Claim, saved: any, failures: number }} Arrival */

/** @param {string} text */
const digest = (text) => createHash("sha256").update(text).digest();

/**
 * The processes that can take a room, in the order in which they try. Each process works out the same order by itself. The fewer
 * rooms one has, the more often it comes first.
 *
 * @param {Map<string, Row>} table
 * @param {string} kind
 * @param {string} roomId
 */
function line(table, kind, roomId) {
  const able = [...table].filter(([, row]) => !row.isLeaving && row.kinds.includes(kind));
  const most = Math.max(...able.map(([, row]) => row.rooms));
  const draws = able.map(([id, row]) => {
    const chance = (digest(`${id} ${roomId}`).readUInt32BE() + 1) / 2 ** 32;
    return { id, draw: -Math.log(chance) / (most - row.rooms + 2) };
  });
  return draws.sort((a, b) => a.draw - b.draw).map(({ id }) => id);
}

class Fleet {
  /** The rooms of this process that can move. @type {Map<string, Match>} */
  matches = new Map();
  /** @type {Map<string, Arrival>} */
  #arrivals = new Map();
  /** The option that marks a room as restored. Clients choose options too, so they must not know it. */
  #mark = randomUUID();
  /** Names that are looked after, and whether each became vacant again meanwhile. @type {Map<string, boolean>} */
  #vacant = new Map();
  /** @type {Set<Promise<unknown>>} */
  #underWay = new Set();
  /** @type {{ at: number, table: Promise<Map<string, Row>> } | undefined} */
  #copy;
  #paceMs = 0;
  #nextTurnAt = 0;
  #isAnnouncing = false;
  #isServing = false;
  isLeaving = false;
  /** Whether the process leaves because of an uncaught error. */
  hasCrashed = false;
  isCutOff = false;

  /**
   * @param {import("./internals.cjs").Internals} internals
   * @param {any} server
   * @param {boolean} playsWhenCutOff
   */
  constructor(internals, server, playsWhenCutOff) {
    const { presence, driver, devMode, http } = internals.partsOf(server);
    const refuse = (/** @type {string} */ why) => new QuorateError("CONFIG", `attach() needs a server ${why}`);
    if (!presence?.handle?.shared || !driver?.handle?.shared) throw refuse("with a ClusterPresence and a ClusterDriver");
    if (!http?.listenerCount("upgrade")) throw refuse("whose 'transport' is a WebSocketTransport");
    if (http.listening) throw refuse("that does not listen yet");
    if (devMode) throw refuse("without devMode, which restores rooms in its own way");
    this.internals = internals;
    this.matchMaker = internals.core.matchMaker;
    this.playsWhenCutOff = playsWhenCutOff;
    this.driver = driver;
    /** @type {import("../../index.js").Node} */
    this.node = /** @type {any} */ (new Node(presence));
    this.id = this.node.status().then((status) => status.node.id);
    this.id.catch(() => {});
    this.router = new Router(this, http);
    this.#guardListings();
    this.#guardShutdown(server, http);
    this.node.on("halted", () => this.#cutOff());
    this.node.on("resumed", () => (this.isCutOff = false));
    http.once("listening", () => this.#serve().catch((error) => this.isLeaving || warn(`this process takes no rooms over: ${error.message}`)));
  }

  async #serve() {
    await this.router.listen();
    this.#isServing = true;
    await this.#announce();
    await this.node.vacant(PREFIX, (name) => this.#lookAfter(name));
  }

  /** A process without the cluster may have lost its rooms. Its players look for them elsewhere. */
  #cutOff() {
    if (this.playsWhenCutOff) return;
    this.isCutOff = true;
    this.router.dropMovable();
  }

  /** Colyseus removes a listing by its id alone, which may by now be that of a successor. */
  #guardListings() {
    const { driver } = this;
    const [remove, insert, persist] = [driver.remove, driver.insert, driver.persist].map((method) => method.bind(driver));
    driver.remove = (/** @type {string} */ roomId) => (this.matches.has(roomId) ? this.unlist(roomId) : remove(roomId));
    const replacing = (/** @type {Function} */ write) => async (/** @type {any} */ row, /** @type {boolean} */ isNew) => {
      if (this.#arrivals.has(row.roomId) && (isNew || write === insert)) await this.#unlistFormer(row.roomId);
      return write(row, isNew);
    };
    driver.insert = replacing(insert);
    driver.persist = replacing(persist);
  }

  /** Removes the listing that a former owner of an arriving room has left, or has restored after a stall. @param {string} roomId */
  async #unlistFormer(roomId) {
    const { driver } = this;
    // No removal may be made again after an outage: by then the row is the new one.
    driver.handle.books.forget(`room ${roomId}`);
    const row = await driver.findOne({ roomId });
    // If this process has stalled since its claim, the row is that of a later owner.
    if (row && (await this.matches.get(roomId)?.isOwner())) await driver.handle.drive("removeOf", roomId, row.processId);
  }

  /** Removes the listing of a room if it is that of this process. @param {string} roomId @returns {Promise<boolean>} */
  unlist(roomId) {
    const { handle } = this.driver;
    return handle.books.keep(`room ${roomId}`, handle.drive("removeOf", roomId, this.matchMaker.processId), false, () => this.unlist(roomId));
  }

  /** @param {any} server @param {import("node:http").Server} http */
  #guardShutdown(server, http) {
    const shutDown = server.gracefullyShutdown.bind(server);
    server.gracefullyShutdown = async (exit = true, /** @type {unknown} */ error) => {
      this.hasCrashed ||= error !== undefined;
      if (this.isLeaving) return;
      this.isLeaving = true;
      this.#paceMs = Math.min(PACE_MS, PACED_MAX_MS / this.router.movableCount);
      // The balancer sends new connections elsewhere. Those that are open go on.
      if (http.listening) http.close();
      this.#announce();
      await Promise.allSettled(this.#underWay);
      await shutDown(false, error);
      while (this.#underWay.size > 0) await Promise.allSettled(this.#underWay);
      await this.router.drain();
      // A process that ends must leave, whoever else uses its node.
      await (exit ? this.driver.handle.shared.leave() : this.node.leave());
      if (exit) process.exit(error ? 1 : 0);
    };
  }

  /** Waits for a turn to disconnect players. All at once would queue at the other processes, and each would pause for longer. @param {number} players */
  async turn(players) {
    const now = performance.now();
    const at = Math.max(now, this.#nextTurnAt);
    this.#nextTurnAt = at + players * this.#paceMs;
    if (!this.hasCrashed) await sleep(at - now);
  }

  /** Has a shutdown wait for something. @template T @param {Promise<T>} promise */
  track(promise) {
    this.#underWay.add(promise);
    return promise.finally(() => this.#underWay.delete(promise));
  }

  /** What a process must have to take a room. @param {string} name @param {import("./match.cjs").Plan} plan */
  kind(name, plan) {
    const parts = [FORMAT, this.internals.line, name, plan.version, plan.shape.fingerprint];
    return digest(JSON.stringify(parts)).toString("hex").slice(0, KIND_LENGTH);
  }

  #kinds() {
    return this.internals.definitions().flatMap(([name, Class]) => (Class[PLAN] ? [this.kind(name, Class[PLAN])] : []));
  }

  async #announce() {
    if (!this.#isServing) return;
    try {
      /** @type {Row} */
      const row = { node: await this.id, kinds: this.#kinds(), rooms: this.matches.size, isLeaving: this.isLeaving };
      await this.node.bound.hset(PROCESSES, this.matchMaker.processId, JSON.stringify(row));
    } catch (error) {
      if (/** @type {QuorateError} */ (error).code !== "STOPPED") this.announceSoon(RETRY_MS);
    }
  }

  announceSoon(ms = FRESH_MS) {
    if (this.#isAnnouncing) return;
    this.#isAnnouncing = true;
    setTimeout(() => {
      this.#isAnnouncing = false;
      this.#announce();
    }, ms).unref();
  }

  /** The processes by their ids in Colyseus. */
  table() {
    if (!this.#copy || performance.now() - this.#copy.at > FRESH_MS) {
      const table = this.node.hgetall(PROCESSES).then((rows) => new Map(Object.entries(rows).map(([id, row]) => [id, JSON.parse(row)])));
      this.#copy = { at: performance.now(), table };
    }
    return this.#copy.table;
  }

  /** Whether a room may be released: a process can take it, or none stays and the next one to start will. @param {string} kind */
  async canHandOver(kind) {
    const table = await this.table().catch(() => new Map());
    const staying = [...table].filter(([id, row]) => id !== this.matchMaker.processId && !row.isLeaving);
    return this.hasCrashed || staying.length === 0 || staying.some(([, row]) => row.kinds.includes(kind));
  }

  /** @param {Claim} claim @param {Buffer | undefined} last */
  async release(claim, last) {
    for (let tries = 1; !claim.lost.aborted; tries++) {
      try {
        return await claim.release(last);
      } catch (error) {
        if (last && tries >= RELEASE_TRIES) {
          warn(`${claim.name} goes on from an earlier save: ${/** @type {Error} */ (error).message}`);
          last = undefined;
        } else if (tries > RELEASE_TRIES && this.isLeaving) {
          // The end of the session frees it.
          return;
        }
        await sleep(FRESH_MS);
      }
    }
  }

  /** @param {Match} match */
  forget(match) {
    if (this.matches.get(match.room.roomId) === match) this.matches.delete(match.room.roomId);
    this.announceSoon();
  }

  /** Takes the mark off the options of a room that is restored, and gives what it is restored from. @param {any} options */
  arrival(options) {
    const roomId = options?.[this.#mark];
    if (roomId !== undefined) delete options[this.#mark];
    return this.#arrivals.get(roomId);
  }

  /** @param {string} roomId */
  isArriving(roomId) {
    return this.#arrivals.has(roomId);
  }

  /** Sees to it that a vacant room gets an owner. @param {string} name */
  async #lookAfter(name) {
    if (this.#vacant.has(name)) return void this.#vacant.set(name, true);
    do {
      this.#vacant.set(name, false);
      try {
        await this.#takeInTurn(name);
      } catch (error) {
        if (/** @type {QuorateError} */ (error).code === "STOPPED") break;
        this.#vacant.set(name, true);
        await sleep(RETRY_MS, undefined, { ref: false });
      }
    } while (this.#vacant.get(name) && !this.isLeaving);
    this.#vacant.delete(name);
  }

  /** @param {string} name */
  async #takeInTurn(name) {
    const roomId = name.slice(PREFIX.length);
    const [saved, table] = await Promise.all([this.node.saved(name), this.table()]);
    if (!saved || !this.#kinds().includes(kindOf(saved))) return;
    const order = line(table, kindOf(saved), roomId);
    const place = order.includes(this.matchMaker.processId) ? order.indexOf(this.matchMaker.processId) : order.length;
    if (place > 0) {
      await sleep(place * TURN_MS, undefined, { ref: false });
      // A name that became vacant again has a new line.
      if (this.#vacant.get(name) || (await this.node.owner(name))) return;
    }
    // This process may be the former owner, and not know yet.
    while (this.matches.has(roomId)) {
      if (await this.node.owner(name)) return;
      await sleep(FRESH_MS, undefined, { ref: false });
    }
    if (!this.isLeaving) await this.track(this.#take(name, roomId));
  }

  /** @param {string} name @param {string} roomId */
  async #take(name, roomId) {
    const claim = await this.node.claim(name);
    if (!claim) return;
    if (claim.givenUp) warn(`the room ${roomId} is given up: each process that took it ended soon after`);
    if (!claim.saved || !this.#kinds().includes(kindOf(claim.saved))) return this.release(claim, undefined);
    let [saved, failures] = [/** @type {any} */ (undefined), FAILURES_MAX];
    try {
      saved = unpack(claim.saved);
      failures = saved.isPlanned ? 0 : saved.failures + 1;
      if (failures > FAILURES_MAX) throw new Error(`${FAILURES_MAX} processes in a row failed with it`);
      this.#arrivals.set(roomId, { roomId, claim, saved, failures });
      await this.internals.createHere(saved.name, { ...saved.options, [this.#mark]: roomId });
      if (!this.matches.get(roomId)?.isOpen) throw new Error("another process has listed it");
      this.internals.countPlayers(saved.seats.players.length);
    } catch (error) {
      const isGivenUp = !saved || failures > FAILURES_MAX;
      warn(`the room ${roomId} is ${isGivenUp ? "given up" : "not restored here"}: ${/** @type {Error} */ (error).message}`);
      if (isGivenUp) return await claim.finish().catch(() => this.release(claim, undefined));
      // What failed may work again soon.
      if (!this.isLeaving) await sleep(failures * RETRY_MS);
      await this.release(claim, pack(kindOf(claim.saved), { ...saved, isPlanned: false, failures }));
    } finally {
      this.#arrivals.delete(roomId);
    }
  }
}

module.exports = { Fleet, PLAN, line };
