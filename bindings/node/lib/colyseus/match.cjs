// One movable room in this process: its claim, its saves, its restoring and its hand-over.
// Owns: what a save holds, and when the game's hooks run. Does not own: where a room goes (`fleet`), nor its seats (`seats`).
// Invariant: `onLeave` and `onDispose` of the game run only in the process that owns the room's claim.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { deserialize, serialize } = require("node:v8");
const { QuorateError } = require("../error.cjs");
const { MAY_RECONNECT, Seats } = require("./seats.cjs");

/** What the name of a room's claim begins with. */
const PREFIX = "room:";
/** A save begins with so many characters, which tell the kind of room. Only a process with that kind reads the rest. */
const KIND_LENGTH = 16;
/** A stock client gives up if it is dropped within 5 s of its join. */
const YOUNG_MS = 5_300;
/** After a crash, clients may know so many ids that were given out since the last save. */
const GAP = 1_000_000;
/** A room is given up when so many owners in a row failed within `PROVEN_MS` of restoring it. */
const FAILURES_MAX = 5;
const PROVEN_MS = 2_000;
const RETRY_MS = 1_000;
const LOOK_MS = 25;
/** How long a player that reconnects waits for the save of its new token. */
const TOKEN_MAX_MS = 1_000;
/** How long a hand-over waits for `onJoin` and `onLeave` of the game to end. */
const HOOKS_MAX_MS = 10_000;

/** @typedef {import("../../index.js").Claim} Claim */
/** @typedef {import("./fleet.cjs").Fleet} Fleet */
/** @typedef {{ State: any, shape: import("./state.cjs").Shape, saveEveryMs: number, reconnectSeconds: number, version: string }} Plan */

/** @param {string} text */
const warn = (text) => process.emitWarning(text, "QuorateWarning");

/** @param {Buffer} bytes */
const kindOf = (bytes) => bytes.toString("latin1", 0, KIND_LENGTH);
/** @param {Buffer} bytes */
const unpack = (bytes) => deserialize(bytes.subarray(KIND_LENGTH));
/** @param {string} kind @param {object} saved */
const pack = (kind, saved) => Buffer.concat([Buffer.from(kind, "latin1"), serialize(saved)]);

class Match {
  /** @type {Claim | undefined} */
  #claim;
  /** @type {Promise<boolean> | undefined} */
  #saving;
  /** @type {Promise<boolean> | undefined} */
  #nextSave;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #savedAt = 0;
  #savedId = 0;
  /** @type {unknown} why the last save failed */
  #error;
  #failures = 0;
  #begunAt = performance.now();
  #joinedAt = -Infinity;
  /** Clients whose leave has begun. */
  #left = new WeakSet();
  /** The leaves that are under way. @type {Map<unknown, Promise<void>>} */
  #leaving = new Map();
  #hasShutdownBegun = false;
  /** Whether the room is locked only because it has to finish in a process that leaves. */
  #isLockedToStay = false;
  #options = {};

  /**
   * @param {Fleet} fleet
   * @param {any} room
   * @param {Plan} plan
   */
  constructor(fleet, room, plan) {
    this.fleet = fleet;
    this.internals = fleet.internals;
    this.room = room;
    this.plan = plan;
    this.kind = fleet.kind(room.roomName, plan);
    this.seats = new Seats(this.internals, room, plan.reconnectSeconds);
    /** @type {"creating" | "restoring" | "playing" | "moved" | "over"} */
    this.stage = "creating";
    /** Whether new players wait for the next owner. */
    this.isAboutToMove = false;
  }

  /**
   * Creates the room, or restores it.
   *
   * @param {any} options
   * @param {(options: any, details: { restored: boolean }) => unknown} onCreate
   */
  async create(options, onCreate) {
    const { room, fleet, internals, plan } = this;
    const arrival = fleet.arrival(options);
    if (arrival) [this.stage, room.roomId] = ["restoring", arrival.roomId];
    const defaults = internals.definitions().find(([name]) => name === room.roomName)?.[2] ?? {};
    this.#options = structuredClone(Object.fromEntries(Object.entries(options).filter(([key]) => !(key in defaults))));
    await onCreate(options, { restored: Boolean(arrival) });
    if (room.state?.constructor !== plan.State) {
      throw new QuorateError("CONFIG", `the state of the room '${room.roomName}' is not of the class that movable() was given as 'state'`);
    }
    if (arrival) {
      [room.roomId, this.#claim, this.#failures] = [arrival.roomId, arrival.claim, arrival.failures];
      await this.#restore(arrival.saved);
    } else {
      this.#claim = await this.#claimNew();
    }
    fleet.matches.set(room.roomId, this);
    // Before any client hears an id, the next successor must know how far they go.
    await this.#claim.save(this.#snapshot(false));
    this.stage = "playing";
    internals.afterReservation(room, () => this.save());
    internals.onFullState(room, (client) => this.seats.confirm(client));
    this.#timer = setInterval(() => this.#look(), Math.min(plan.saveEveryMs || RETRY_MS, RETRY_MS)).unref();
    this.#claim.lost.addEventListener("abort", () => this.#checkLoss());
    fleet.announceSoon();
  }

  async #claimNew() {
    const claim = await this.fleet.node.claim(PREFIX + this.room.roomId);
    if (claim && !claim.saved) return claim;
    await claim?.release();
    throw new QuorateError("ERR", `a room with the id '${this.room.roomId}' exists already`);
  }

  /** @param {any} saved */
  async #restore(saved) {
    const { room, internals, plan } = this;
    const gap = saved.isPlanned ? 0 : GAP;
    if (plan.State) {
      room.state = plan.shape.restore(saved.state, gap);
      internals.setNextId(room.state, saved.nextId + gap);
    }
    room.clock.elapsedTime = saved.elapsed;
    await room.setMatchmaking({ locked: false, maxClients: Infinity });
    await this.seats.restore(saved.seats);
    await room.setMatchmaking({ locked: saved.isLocked, maxClients: saved.maxClients });
    Object.assign(internals.listing(room), saved.listing, { locked: room.locked });
    room.autoDispose = saved.autoDispose;
    await room.onRestoreRoom?.(saved.cached);
  }

  /** @param {boolean} isPlanned whether clients know nothing newer */
  #snapshot(isPlanned) {
    const { room, internals, plan } = this;
    const listing = { ...internals.listing(room) };
    for (const own of ["roomId", "processId", "publicAddress", "clients", "locked"]) delete listing[own];
    this.#savedAt = performance.now();
    this.#savedId = plan.State ? internals.nextId(room.state) : 0;
    return pack(this.kind, {
      name: room.roomName,
      options: this.#options,
      isPlanned,
      failures: this.#failures,
      state: plan.shape.save(room.state),
      nextId: this.#savedId,
      elapsed: room.clock.elapsedTime,
      seats: this.seats.save(),
      isLocked: !this.#isLockedToStay && internals.isLockedByGame(room),
      maxClients: room.maxClients,
      autoDispose: room.autoDispose,
      listing,
      cached: room.onCacheRoom?.(),
    });
  }

  /** Saves the room as it is now or later, and gives whether that worked. A failure warns, and is tried again. @returns {Promise<boolean>} */
  save() {
    if (this.#saving) {
      return (this.#nextSave ??= this.#saving.then(() => {
        this.#nextSave = undefined;
        return this.save();
      }));
    }
    if (this.stage !== "playing") return Promise.resolve(false);
    return (this.#saving = this.#saveNow().finally(() => (this.#saving = undefined)));
  }

  /** Saves the room as it is now or later, and rejects if that fails. */
  async saveOrFail() {
    if (await this.save()) return;
    if (this.stage === "playing") throw this.#error;
    throw new QuorateError("LOST", `the room ${this.room.roomId} is ${this.stage}, so this process does not save it`);
  }

  async #saveNow() {
    try {
      await this.#claim?.save(this.#snapshot(false));
      this.#error = undefined;
    } catch (error) {
      if (this.stage === "playing" && !this.#error) warn(`the room ${this.room.roomId} is not saved: ${/** @type {Error} */ (error).message}`);
      this.#error = error;
    }
    return !this.#error;
  }

  #look() {
    this.#checkLoss();
    const { room, plan } = this;
    const now = performance.now();
    const isProven = this.#failures > 0 && now - this.#begunAt > PROVEN_MS;
    if (isProven) this.#failures = 0;
    const isDue = plan.saveEveryMs > 0 && now - this.#savedAt >= plan.saveEveryMs - Math.min(plan.saveEveryMs, RETRY_MS) / 2;
    const hasManyIds = plan.State && this.internals.nextId(room.state) - this.#savedId > GAP / 2;
    if (isProven || (!this.#saving && (isDue || hasManyIds || this.#error))) this.save();
  }

  /** Whether Colyseus serves the room, which it begins to do some time after `create`. */
  get isOpen() {
    return this.stage === "playing" && this.internals.core.matchMaker.getLocalRoomById(this.room.roomId) === this.room;
  }

  #checkLoss() {
    if (!this.#claim?.lost.aborted || !this.isOpen) return;
    warn(`this process has lost the room ${this.room.roomId}; if the cluster has a save of it, it goes on from there`);
    this.#stop(async () => {});
  }

  /** Stops the room here and sends its players off to reconnect. @param {() => Promise<unknown>} then */
  #stop(then) {
    const { room, fleet } = this;
    this.stage = "moved";
    clearInterval(this.#timer);
    const stopped = this.internals.stop(room, MAY_RECONNECT);
    const unlisted = fleet.unlist(room.roomId).catch(() => {});
    fleet.track(Promise.all([stopped, unlisted]).then(then).finally(() => fleet.forget(this)));
  }

  /** Asks the cluster whether this process still is the owner. One that was frozen may not have heard otherwise yet. */
  async isOwner() {
    const owner = await this.fleet.node.owner(PREFIX + this.room.roomId);
    return this.stage === "playing" && owner?.epoch === this.#claim?.epoch;
  }

  /** The same, until the cluster answers. */
  async #owns() {
    while (this.stage === "playing" && !this.#claim?.lost.aborted) {
      try {
        return await this.isOwner();
      } catch {
        if (this.fleet.playsWhenCutOff) return this.stage === "playing";
        await sleep(RETRY_MS);
      }
    }
    return false;
  }

  /** @param {any} client @param {() => unknown} onJoin */
  async join(client, onJoin) {
    this.seats.join(client);
    await onJoin();
    // The client gets its token only after this.
    await this.save();
    this.#joinedAt = performance.now();
  }

  /** @param {any} client @param {() => unknown} onReconnect */
  async reconnect(client, onReconnect) {
    this.seats.reconnect(client);
    await onReconnect();
    // The next owner would refuse a token that is in no save.
    const isSaved = await Promise.race([this.save(), sleep(TOKEN_MAX_MS, false, { ref: false })]);
    if (!isSaved) this.seats.keepToken(client);
    this.seats.checkOpen(client);
  }

  /**
   * @param {any} client
   * @param {number} code
   * @param {(() => unknown) | undefined} onDrop
   * @param {() => unknown} onLeave
   */
  async drop(client, code, onDrop, onLeave) {
    if (this.stage === "moved") return;
    this.seats.prepare(client, code);
    try {
      if (!this.seats.isQuiet(client)) await onDrop?.();
    } finally {
      // Without `onDrop`, Colyseus calls `onLeave` at once, and that may allow a reconnection.
      if (!this.seats.drop(client, code) && !onDrop) await this.leave(client, onLeave);
    }
  }

  /** @param {any} client @param {() => unknown} onLeave */
  async leave(client, onLeave) {
    if (this.#left.has(client)) return;
    this.#left.add(client);
    const leaving = this.#leave(client, onLeave).finally(() => this.#leaving.delete(client));
    this.#leaving.set(client, leaving);
    return leaving;
  }

  /** @param {any} client @param {() => unknown} onLeave */
  async #leave(client, onLeave) {
    if (!(await this.#owns())) return;
    try {
      await onLeave();
    } finally {
      this.seats.leave(client);
      this.save();
    }
  }

  /** @param {() => unknown} onDispose */
  async dispose(onDispose) {
    // Colyseus does not wait for the leaves of dropped players.
    if (this.stage === "playing") await Promise.allSettled(this.#leaving.values());
    const { stage, fleet } = this;
    if (stage === "moved") return;
    this.stage = "over";
    clearInterval(this.#timer);
    // A room that fails to be restored, or is refused by a process that leaves, is not over: the fleet releases it.
    if (stage === "restoring" || fleet.isArriving(this.room.roomId)) return fleet.forget(this);
    if (await this.#finish().finally(() => fleet.forget(this))) await onDispose();
  }

  /** Deletes the claim. Gives false if another process has the room. */
  async #finish() {
    for (let mayBeDone = false; ; await sleep(RETRY_MS)) {
      try {
        await this.#claim?.finish();
        return true;
      } catch (error) {
        const { code } = /** @type {QuorateError} */ (error);
        if (code === "LOST" || code === "STOPPED") return mayBeDone && !(await this.fleet.node.saved(PREFIX + this.room.roomId).catch(() => true));
        mayBeDone ||= code === "UNKNOWN";
      }
    }
  }

  /** Gives whether a call of `lock` is the one with which Colyseus begins a shutdown, which must not move with the room. */
  isLockOfShutdown() {
    const { matchMaker } = this.internals.core;
    this.#isLockedToStay = false;
    if (this.#hasShutdownBegun || matchMaker.state !== matchMaker.MatchMakerState.SHUTTING_DOWN) return false;
    this.#hasShutdownBegun = true;
    return true;
  }

  /**
   * Moves the room to another process, as soon as its players can follow and a process can take it.
   *
   * @param {(() => unknown) | undefined} onBeforeShutdown the game's own, for a room that has to stay
   */
  async handOver(onBeforeShutdown) {
    const { room, fleet } = this;
    let hasStayed = false;
    for (; this.stage === "playing"; await sleep(RETRY_MS)) {
      if (await fleet.canHandOver(this.kind)) {
        if (await this.#move()) return;
      } else if (!hasStayed) {
        hasStayed = true;
        warn(`no other process has the room '${room.roomName}' with this schema; ${room.roomId} finishes here`);
        const wasLocked = this.internals.isLockedByGame(room);
        const locked = room.lock();
        this.#isLockedToStay = !wasLocked;
        await locked;
        if (onBeforeShutdown) return void (await onBeforeShutdown());
      }
    }
  }

  /** Gives false if the room cannot be saved. */
  async #move() {
    const { room, fleet, internals } = this;
    this.isAboutToMove = true;
    const until = performance.now() + HOOKS_MAX_MS;
    const isBusy = () => internals.isJoining(room) || [...this.#leaving.keys()].some((client) => !this.seats.isKept(client));
    const mustWait = () => performance.now() - this.#joinedAt < YOUNG_MS || (isBusy() && performance.now() < until);
    const settle = async () => {
      while (this.stage === "playing" && !this.#error && !fleet.hasCrashed && mustWait()) await sleep(LOOK_MS);
    };
    await settle();
    await fleet.turn(room.clients.length);
    // A save that works shows that the last one will. Until then the room can still stay.
    await this.save();
    await settle();
    this.isAboutToMove = false;
    if (this.stage !== "playing" || internals.isDisposing(room)) return true;
    const claim = /** @type {Claim} */ (this.#claim);
    /** @type {Buffer | undefined} */
    let last;
    try {
      if (this.#error && !fleet.hasCrashed) return false;
      // From here to the stop, no message is handled.
      room.broadcastPatch();
      last = this.#snapshot(!fleet.hasCrashed);
    } catch (error) {
      warn(`the room ${room.roomId} cannot be saved: ${/** @type {Error} */ (error).message}`);
      if (!fleet.hasCrashed) return false;
    }
    this.#stop(() => fleet.release(claim, last));
    return true;
  }
}

module.exports = { FAILURES_MAX, KIND_LENGTH, Match, PREFIX, YOUNG_MS, kindOf, pack, unpack, warn };
