// The lifecycle of one movable room in this process: creation, ownership and disposal. Ownership is a claim, a
// cluster-wide lock that also stores the room's latest save. `hooks.cjs` wraps the game's hooks, `saver.cjs` saves the
// room, and `departure.cjs` and `arrival.cjs` move it.
//
// Invariant: the game's `onLeave` and `onDispose` run only in the process that owns the room's claim.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { throwWithStatus } = require("../../internals/colyseus/matchmaker.cjs");
const { checkRoomId } = require("../../matchmaking/room-id.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { watchPromises } = require("../tasks/awaits.cjs");
const { RemoteCalls } = require("../matchmaker/remote-calls.cjs");
const { Arrival } = require("../move/arrival.cjs");
const { keepUnrestored } = require("../faults/set-aside.cjs");
const { Contents } = require("../save/contents.cjs");
const { Delivery } = require("../delivery/delivery.cjs");
const { HeldOutput } = require("../delivery/held-output.cjs");
const { HeldSeats } = require("../players/held-seats.cjs");
const { Leaves } = require("../players/leaves.cjs");
const { MAY_RECONNECT, WITH_ERROR } = require("../../internals/colyseus/player-socket.cjs");
const { Saver } = require("../save/saver.cjs");
const { PREFIX, familyFor, kindFor, pack, unpack } = require("../save/format.cjs");
const { Seats } = require("../players/seats.cjs");
const { Shape } = require("../state/shape.cjs");
const { SizeGuard } = require("../save/size-guard.cjs");
const { RoomStatus } = require("./status.cjs");
const { Ownership } = require("../recovery/ownership.cjs");
const { releaseClaim } = require("../save/release-claim.cjs");
const { sleep, until } = require("../wait.cjs");
const { messageOf, warn, warnOnce } = require("../../warnings.cjs");

/** The key of the hash from room id to the reason why that room cannot move. The status page shows it. */
const OBSTACLES = "colyseus:unmovable";
const OBSTACLE_LENGTH_MAX = 400;
const RETRY_MS = 1_000;
/** How long an ending room waits for reconnecting players, so that they receive its close code. */
const FAREWELL_MS = 1_000;
/** How long a shutdown waits for the held output of a room that has ended. */
const FLUSH_MS = 5_000;

/** @typedef {import("../../../index.js").Claim} Claim */
/** @typedef {import("../fleet.cjs").Fleet} Fleet */

class Match {
  joinedAt = -Infinity;
  /** Why the room cannot move. @type {string | undefined} */
  obstacle;
  options = {};
  kind = "";
  /**
   * The first save of a new room, if it is batched with the write of the listing. `withFirstSave` awaits it.
   *
   * @type {Promise<void> | undefined}
   */
  #firstSave;
  /** The deletion of the claim, once it has begun. @type {Promise<boolean> | undefined} */
  #finished;
  /** Whether that deletion has succeeded. */
  #isFinished = false;

  /**
   * @param {Fleet} fleet
   * @param {import("../tasks/activity.cjs").Activity} activity
   * @param {import("./room-types.cjs").Plan} plan
   */
  constructor(fleet, activity, plan) {
    const { room, internals } = activity;
    this.fleet = fleet;
    this.internals = internals;
    this.activity = activity;
    this.room = room;
    this.plan = plan;
    this.status = new RoomStatus(internals, room);
    this.saveEveryMs = plan.saveEveryMs ?? fleet.settings.saveEveryMs;
    this.hasCacheHooks = Boolean(room.onCacheRoom || room.onRestoreRoom);
    activity.strangers = new Set(
      internals
        .definitions()
        .map(([, Class]) => Class.name)
        .filter((name) => name && name !== room.constructor.name),
    );
    activity.tracksPromises = !this.hasCacheHooks;
    watchPromises();
    this.family = familyFor(internals.line + fleet.namespace.tag, room.roomName, plan.version);
    this.shape = Shape.of(internals.trees, plan.State);
    const { status, hasCacheHooks } = this;
    const { node, outage, durability } = fleet;
    /** @type {Ownership} */
    this.ownership = new Ownership(this);
    /** @type {Saver} */
    this.saver = new Saver(this);
    const { ownership, saver } = this;
    /** @type {Seats} */
    this.seats = new Seats({
      activity,
      plan,
      status,
      saver,
      ownership,
      node,
      outage,
      delivery: () => this.delivery,
      leaves: () => this.leaves,
    });
    const { seats } = this;
    const heldSeats = new HeldSeats({ activity, plan, status, seats, lockedRooms: fleet.lockedRooms });
    this.heldSeats = heldSeats;
    activity.isFrozen = () => status.frozen !== undefined || (status.stage === "restoring" && activity.isPaused);
    const classes = fleet.types.classesOf(room.roomName);
    activity.classes = classes;
    this.sleepsDeeply = plan.sleepsDeeply && !this.hasCacheHooks;
    if (plan.sleepsDeeply && this.hasCacheHooks)
      warnOnce(
        "QUORATE_DEEP_SLEEP_IGNORED",
        `'deepSleep' has no effect on the room '${room.roomName}', because it has onCacheRoom or onRestoreRoom. Remove the option or the hooks`,
      );
    activity.sleeper?.start(this.sleepsDeeply);
    this.size = new SizeGuard(fleet.limits, hasCacheHooks);
    /** @type {Contents} */
    this.contents = new Contents({
      activity,
      plan,
      status,
      classes,
      seats,
      size: this.size,
      hasCacheHooks,
      shape: () => this.shape,
    });
    /** @type {RemoteCalls} */
    this.remoteCalls = new RemoteCalls(activity, status, fleet.listings);
    const output =
      plan.holdsOutput !== false
        ? new HeldOutput({
            activity,
            status,
            seats,
            saver,
            durability,
            outage,
            isChosen: plan.holdsOutput === true,
            confirmOwnership: () => this.confirmOwnership(),
          })
        : undefined;
    /** @type {Delivery} */
    this.delivery = new Delivery({ activity, plan, status, seats, saver, hasCacheHooks, output, node, durability });
    const { handle } = fleet.driver;
    /** @type {Leaves} */
    this.leaves = new Leaves({ activity, status, seats, heldSeats, ownership, saver, delivery: this.delivery, handle });
  }

  get hasSchema() {
    return this.room.state instanceof this.internals.schema.Schema;
  }

  /**
   * Creates the room, or restores it.
   *
   * @param {any} options
   * @param {(options: any, details: { restored: boolean }) => unknown} onCreate
   * @param {() => void} intercept wraps the game's hooks
   */
  async create(options, onCreate, intercept) {
    const { room, fleet, internals, plan } = this;
    const arrival = Arrival.takeFrom(options, fleet.arrivals);
    if (arrival) [this.status.stage, room.roomId] = ["restoring", arrival.roomId];
    this.delivery.isSetBack = Boolean(arrival?.isSetBack);
    // A client keeps the address from its reservation, and would retry it after this process has ended.
    if (!fleet.settings.keepsPublicAddress) delete internals.listing(room).publicAddress;
    internals.postponeWaitForFirstPlayer(room);
    internals.keepDisposed(room);
    const givenId = room.roomId;
    let isIntercepted = false;
    const discard = () => this.discard(true);
    const build = async () => {
      if (!fleet.limits.areKnown) await fleet.limits.refresh();
      this.options = fleet.optionsLimit.keep(room.roomName, this.status, options, discard);
      for (const task of this.activity.tasks) task.isFixed = task.type === "handler";
      fleet.monitor.noteRoom(this.activity);
      const run = () => this.activity.run("onCreate", () => onCreate(options, { restored: Boolean(arrival) }));
      await (arrival ? arrival.runOnCreate(this.activity, run) : run());
      // Claims, URLs and other processes know the room by the text of its id, and a restore gives it that text too.
      if (typeof room.roomId !== "string") room.roomId = checkRoomId(room.roomId);
      // Turning `autoDispose` on starts a new timer.
      internals.postponeWaitForFirstPlayer(room);
      isIntercepted = true;
      intercept();
      if (plan.State && room.state?.constructor !== plan.State) {
        throw new QuorateError(
          "CONFIG",
          `the state of the room '${room.roomName}' is not of the class that movable() was given as 'state'`,
        );
      }
      this.shape = Shape.of(internals.trees, this.hasSchema ? room.state.constructor : undefined);
      this.kind = kindFor(internals.line + fleet.namespace.tag, room.roomName, plan.version, this.shape);
      if (arrival) await arrival.host(this);
      else if (!(await this.#begin(room.roomId === givenId))) return;
      this.status.stage = "playing";
      internals.saveReservations(
        room,
        () => fleet.driver.handle.batchWithSaves(),
        () => this.delivery.saveReservation(),
      );
      internals.delayReservations(room, (...words) => this.heldSeats.yieldTo(...words));
      this.remoteCalls.watch();
      this.saver.start();
      // The real fleet has this room, whose timers may do work that must happen only once.
      if (plan.isSingleton && !arrival && process.env.QUORATE_TRIAL) this.activity.pause();
      fleet.processes.noteLoad();
    };
    try {
      await (plan.isSingleton && !arrival ? fleet.singletons.create(room, build, discard) : build());
    } finally {
      // Colyseus calls `onDispose` even for a room whose `onCreate` has failed or was skipped.
      if (!isIntercepted) intercept();
      this.contents.endCreation();
      if (this.status.stage !== "playing") fleet.optionsLimit.forget(this.status);
      if (!this.status.claim) fleet.monitor.forget(this.activity);
    }
  }

  /** Claims and saves a new room. Returns false for a duplicate. @param {boolean} hasGivenId whether Colyseus has chosen its id */
  async #begin(hasGivenId) {
    const { room, fleet } = this;
    if (!this.hasCacheHooks) this.contents.noteOrigin();
    const claim = await fleet.node.claim(PREFIX + room.roomId);
    // When a process is slow to create a room, Colyseus 0.18 creates it elsewhere too, with the same id.
    if (!claim && hasGivenId && (await fleet.listings.yieldToTwin(room))) return false;
    if (!claim || (claim.saved && (await fleet.vacantRooms.canBeRestored(unpack(claim.saved))))) {
      await claim?.release();
      throw new QuorateError(
        "ERR",
        `a room with the id '${room.roomId}' exists already. If each process creates it, use 'singleton: true'`,
      );
    }
    if (claim.saved) {
      warn("QUORATE_SAVE_REPLACED", `a new room ${room.roomId} replaces a save that no process can restore`);
      await keepUnrestored(fleet.node, room.roomId, claim.saved, "a new room has taken its id");
    }
    this.adoptClaim(claim);
    // Save before any client sees the state. After a crash, the next owner needs the schema's id counter to avoid
    // reusing ids.
    const saving = this.saver.write();
    if (fleet.listings.areInserted && this.saver.hasCaptured && !this.plan.isSingleton) {
      fleet.driver.handle.batchWithSaves();
      // `withFirstSave` reports a failure, unless Colyseus discards the room before it lists it.
      (this.#firstSave = saving).catch(() => {});
    } else {
      await saving;
    }
    return true;
  }

  /**
   * Resolves like `inserted`, once the room is saved too. Colyseus routes no calls to the room until then. If the save
   * fails, this discards the room, as Colyseus does after an error in `onCreate`.
   *
   * @param {Promise<boolean>} inserted the write of the new room's listing
   */
  async withFirstSave(inserted) {
    const [saved] = await Promise.allSettled([this.#firstSave, inserted]);
    if (saved.status === "fulfilled") return inserted;
    this.internals.discard(this.room);
    return throwWithStatus(saved.reason);
  }

  /** @param {Claim} claim */
  adoptClaim(claim) {
    this.status.claim = claim;
    this.fleet.matches.set(this.room.roomId, this);
    this.fleet.monitor.noteRoom(this.activity);
    this.fleet.monitor.noteClaim(this.room.roomId, claim);
    // Assign `onabort` to replace any earlier handler: a move within this process passes the same claim to a new
    // `Match`.
    claim.lost.onabort = () => this.checkLoss();
  }

  /**
   * Returns a save that only says why the room cannot be restored.
   *
   * @param {string} lacks
   * @param {import("../save/format.cjs").Saved["owner"]} [owner] given if the room plays on
   */
  packNote(lacks, owner) {
    const { family } = this;
    // Only a singleton is created anew from a note. The options may be what makes the room too large.
    const options = this.plan.isSingleton ? this.options : {};
    return pack({ name: this.room.roomName, options, family, lacks, owner });
  }

  /**
   * Formats the warning or test failure for a room that cannot move because of `obstacle`.
   *
   * @param {string} obstacle
   */
  refusal(obstacle) {
    return `the room '${this.room.roomName}' (class ${this.room.constructor.name || "without a name"}) cannot move: ${obstacle}`;
  }

  /**
   * Reports why the room cannot move, as a warning and on the status page. `undefined` clears the report.
   *
   * @param {string | undefined} obstacle
   */
  reportObstacle(obstacle) {
    const { stage } = this.status;
    if (obstacle === this.obstacle || (obstacle && (stage === "moved" || stage === "over"))) return;
    this.obstacle = obstacle;
    const { node } = this.fleet;
    const { roomId } = this.room;
    const written = obstacle
      ? node.bound.hset(OBSTACLES, roomId, obstacle.slice(0, OBSTACLE_LENGTH_MAX))
      : node.hdel(OBSTACLES, roomId);
    written.catch(() => {});
    if (!obstacle) return;
    const text = this.refusal(obstacle);
    warnOnce(
      "QUORATE_ROOM_CANNOT_MOVE",
      text,
      [...this.seats.all.keys(), roomId].reduce((rest, id) => rest.replaceAll(id, ""), text).replace(/\d+/g, ""),
    );
  }

  /** Looks for what no event reports. The saver calls this once a second. */
  look() {
    this.checkLoss();
    this.delivery.stall.look();
    this.fleet.outage.pauseIfStuck(this);
  }

  checkLoss() {
    if (this.status.claim?.lost.aborted) this.#regainOrStop();
  }

  /** Takes a lost claim back, or stops the room if the match has gone on elsewhere. Returns whether it goes on here. */
  async #regainOrStop() {
    if (this.status.stage !== "playing" || this.status.frozen) return false;
    if (await this.ownership.regain()) return this.status.stage === "playing";
    if (!this.status.isOpen || this.status.frozen) return false;
    warn(
      "QUORATE_ROOM_OWNERSHIP_LOST",
      `this process has lost the room ${this.room.roomId}; if the cluster has a save of it, it goes on from there`,
    );
    this.stop();
    return false;
  }

  /**
   * Permanently stops this instance's saves, timers and handlers, without running the game's hooks.
   *
   * @param {boolean} hasLocalTwin whether another instance in this process still needs the entries in module-level maps
   */
  discard(hasLocalTwin) {
    this.reportObstacle(undefined);
    this.status.stage = "moved";
    this.saver.stop();
    this.activity.stop();
    this.delivery.output?.stop();
    this.seats.abandon();
    if (!hasLocalTwin && !this.hasCacheHooks) this.contents.unregister();
  }

  /** Stops the room in this process, and disconnects its players with a close code that makes them reconnect. */
  stop({ isListed = false, hasLocalTwin = false } = {}) {
    const { room, fleet } = this;
    this.discard(hasLocalTwin);
    const stopped = this.internals.stop(room, MAY_RECONNECT);
    const unlisted = isListed || fleet.listings.remove(room.roomId).catch(() => {});
    return fleet.lifecycle.track(Promise.all([stopped, unlisted]).finally(() => this.#forget()));
  }

  /** Stops the room, and releases its claim with `last`, or else with the previous save. @param {Buffer} [last] */
  stopAndRelease(last) {
    const { lifecycle } = this.fleet;
    return lifecycle.track(
      this.stop().then(() => releaseClaim(/** @type {Claim} */ (this.status.claim), last, lifecycle)),
    );
  }

  /** Removes the room from the records of this process. */
  #forget() {
    const { optionsLimit, matches, monitor, processes } = this.fleet;
    optionsLimit.forget(this.status);
    if (matches.get(this.room.roomId) === this) matches.delete(this.room.roomId);
    monitor.forget(this.activity);
    processes.noteLoad();
  }

  /**
   * Ends the room for good: disconnects its players with `code`, which runs the game's `onLeave` and `onDispose`.
   *
   * @param {number} code
   * @param {string} cause
   */
  async end(code, cause) {
    if (this.status.cause) return;
    this.status.cause = cause;
    warn("QUORATE_ROOM_ENDED", `the room ${this.room.roomId} ('${this.room.roomName}') ends: ${cause}`);
    if (code === WITH_ERROR) this.activity.pause();
    await until(() => this.status.isOpen && !this.seats.absentPlayers.isAwaiting, FAREWELL_MS);
    await this.status.frozen;
    if (this.status.stage === "playing") await this.room.disconnect(code);
  }

  /**
   * Makes an uncaught exception in this restored room end only the room. Otherwise a bad save would crash every process
   * that restores it.
   */
  containErrors() {
    this.activity.onError = (/** @type {any} */ error) => {
      if (this.status.cause || this.status.stage === "over")
        return warnOnce(
          "QUORATE_ROOM_ERROR",
          `a room '${this.room.roomName}' that has ended throws: ${messageOf(error)}`,
        );
      outside(() =>
        this.end(WITH_ERROR, `it was restored here, and has thrown ${error?.stack ?? messageOf(error)}`),
      ).catch(() => {});
    };
  }

  /**
   * Asks the cluster whether this process still owns the room. Local state is not enough: a process that was suspended
   * may not know yet that it has lost the claim.
   */
  async isOwner() {
    const owner = await this.fleet.node.owner(PREFIX + this.room.roomId);
    return this.status.stage === "playing" && owner?.epoch === this.status.claim?.epoch;
  }

  /**
   * Like `isOwner`, but waits for a move in progress, retries until the cluster answers, and takes a lost claim back.
   * With `whenCutOff: "play"`, an error counts as still owning the room.
   */
  async confirmOwnership() {
    while (this.status.stage === "playing") {
      try {
        await this.status.frozen;
        return (await this.isOwner()) || (await this.#regainOrStop());
      } catch {
        if (this.fleet.settings.playsWhenCutOff) return this.status.stage === "playing";
        await sleep(RETRY_MS);
      }
    }
    return (this.status.stage === "over" && this.#finished) || false;
  }

  /** @param {() => unknown} onDispose */
  async dispose(onDispose) {
    if (this.status.stage === "playing") await this.status.frozen;
    const { fleet, room } = this;
    const { stage } = this.status;
    if (stage === "moved") return;
    // The restore failed or was refused. The match can continue elsewhere, so keep its save and skip `onDispose`.
    if (stage === "restoring" || fleet.arrivals.get(room.roomId)?.match === this) {
      this.discard((fleet.matches.get(room.roomId) ?? this) !== this);
      this.internals.abandonSeats(room);
      return this.#forget();
    }
    const isOwner = this.#isFinished || (await this.#conclude());
    this.#forget();
    const { output } = this.delivery;
    if (output) fleet.lifecycle.track(output.flushed(FLUSH_MS).then(() => fleet.lifecycle.isLeaving && output.stop()));
    if (isOwner) await onDispose();
  }

  /**
   * Deletes the claim of a room that is being disposed of, in the same Raft log entry that removes its listing.
   * Colyseus waits for that removal, so `onDispose` need not wait. During a move, `dispose` deletes the claim later.
   */
  finishWithListing() {
    const { fleet, room } = this;
    if (this.status.stage !== "playing" || this.status.frozen || fleet.arrivals.has(room.roomId)) return this.#finished;
    if (!this.status.isDisposed && !(this.internals.isDisposing(room) && this.seats.all.size === 0)) return undefined;
    fleet.driver.handle.batchWithSaves();
    return this.#conclude();
  }

  /** Stops the room and deletes its claim, once. */
  #conclude() {
    if (this.#finished) return this.#finished;
    this.reportObstacle(undefined);
    this.status.stage = "over";
    this.saver.stop();
    this.activity.end(this.status.cause !== undefined);
    return (this.#finished = this.#finish().then((isOwner) => (this.#isFinished = isOwner)));
  }

  /** Deletes the claim. Returns false if another process has the room. */
  async #finish() {
    // For a singleton that was forced to end, leave a placeholder save, which makes another process recreate the room.
    const note =
      this.plan.isSingleton && (this.status.cause || (this.fleet.lifecycle.isLeaving && "its process has ended"));
    for (let mayBeDone = false; ; await sleep(RETRY_MS)) {
      try {
        await (note ? this.status.claim?.release(this.packNote(note)) : this.status.claim?.finish());
        return true;
      } catch (error) {
        const { code } = /** @type {QuorateError} */ (error);
        if (code === "LOST" && !mayBeDone && (await this.ownership.regain())) continue;
        if (code === "LOST" || code === "STOPPED")
          return mayBeDone && !(await this.fleet.node.saved(PREFIX + this.room.roomId).catch(() => true));
        mayBeDone ||= code === "UNKNOWN";
      }
    }
  }
}

exports.Match = Match;
