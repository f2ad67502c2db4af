// The parts of a process that only movable rooms need: the tracking of their timers and errors, the analysis of their
// code, their restoration, and the monitor of faults. `fleet.cjs` loads this when a game first has such a room.
//
// Invariant: nothing else replaces a timer function, or starts a thread.
"use strict";

const { setOwners } = require("../graph/reflect/packages.cjs");
const { prolongNextTimeout, watchPresence, watchProcess } = require("./tasks/async-context.cjs");
const { leaveScope } = require("./tasks/scopes.cjs");
const { endsOnlyItsRoom, watchErrors } = require("./tasks/uncaught-errors.cjs");
const { Arrival } = require("./move/arrival.cjs");
const { releaseRooms } = require("./move/through-store.cjs");
const { acceptArrivals } = require("./move/rpc.cjs");
const { LockedRooms } = require("./matchmaker/locked-rooms.cjs");
const { OptionsLimit } = require("./matchmaker/options-limit.cjs");
const { Singletons } = require("./matchmaker/singletons.cjs");
const { injectFaults } = require("./faults/injected.cjs");
const { Monitor } = require("./faults/monitor.cjs");
const { Delivery } = require("./delivery/delivery.cjs");
const { Durability } = require("./delivery/durability.cjs");
const { keepCrashing } = require("./rehearse/imitate-crashes.cjs");
const { keepMoving } = require("./rehearse/test-move.cjs");
const { offerSamples } = require("./rehearse/samples.cjs");
const { matches } = require("./room/movable-class.cjs");
const { ModuleChanges } = require("../graph/analyze/module-changes.cjs");
const { Analyses } = require("./room/analyses.cjs");
const { RoomTypes } = require("./room/room-types.cjs");
const { ClusterLimits } = require("./save/cluster-limits.cjs");
const { Schedule } = require("./save/schedule.cjs");
const { VacantRooms } = require("./recovery/vacant-rooms.cjs");

/** The copies of Colyseus that report the creation of each room. @type {WeakSet<object>} */
const patched = new WeakSet();

class Machinery {
  // For the modules of forwarding, which must not load those that have them.
  endsOnlyItsRoom = endsOnlyItsRoom;
  prolongNextTimeout = prolongNextTimeout;
  noteReturn = Delivery.noteReturn;

  /** @type {Map<number, Schedule>} */
  #schedules = new Map();
  /** The groups of services that run until the server shuts down. @type {Set<string>} */
  #running = new Set();
  #ownsRoom = (/** @type {string} */ roomId) => this.fleet.matches.has(roomId);

  /** @param {import("./fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    const { internals, presence, driver, server, matchMaker, node, nodeId, namespace, lifecycle, listings } = fleet;
    this.fleet = fleet;
    // If one room's code creates another room, leave the creator's async context, so that the new room's timers are not
    // attributed to the creator.
    if (!patched.has(internals)) internals.beforeEachRoom(leaveScope);
    if (!patched.has(internals)) internals.beforeEachRoom(ModuleChanges.beginPlay);
    patched.add(internals);
    setOwners(fleet.settings.packages);
    watchProcess();
    watchErrors();
    watchPresence(presence);
    presence.calls.forbid();
    const { handle } = presence;
    this.limits = new ClusterLimits(handle);
    this.durability = new Durability(handle);
    const { exitsOnHang } = fleet.settings;
    /** @type {Monitor} */
    this.monitor = new Monitor({ handle, lifecycle, nodeId, exitsOnHang, ownsRoom: this.#ownsRoom });
    /** @type {Analyses} */
    const analyses = new Analyses({
      internals,
      lifecycle,
      services: { presence, driver, server },
      exported: fleet.exported,
      matches: fleet.matches,
      isListening: () => Boolean(fleet.router.http?.listening),
      all: () => types.all(),
    });
    /** @type {RoomTypes} */
    const types = new RoomTypes({ internals, namespace, lifecycle, analyses, passes: this.#passes.bind(this) });
    this.types = types;
    this.lockedRooms = new LockedRooms({ node, driver, matchMaker, types });
    this.optionsLimit = new OptionsLimit(driver, types, this.limits);
    /** @type {VacantRooms} */
    this.vacantRooms = new VacantRooms(fleet);
    const { vacantRooms } = this;
    /** @type {Singletons} */
    this.singletons = new Singletons({ internals, node, namespace, lifecycle, listings, types, vacantRooms });
    listings.guardMovableRooms(types, this.singletons);
  }

  /** Does the slow part of the analysis, so that this process can take rooms as soon as it listens. */
  async beforeListen() {
    if (this.fleet.takesRooms && this.fleet.hostsMovable) await this.types.analyses.prepare();
  }

  /** Starts what must run before this process announces its room types. A further call starts what is missing. */
  async start() {
    const { fleet } = this;
    const { node, lifecycle } = fleet;
    const newArrival = () => new Arrival(fleet);
    this.limits.refresh();
    await this.#once("services", async () => {
      // The platform may stop the old process as soon as this one listens. That process must see a successor, or it
      // would release rooms that this release may be unable to restore.
      await fleet.startService(() => acceptArrivals(node, lifecycle, newArrival, this.#ownsRoom));
      await fleet.startService(() => offerSamples(node, fleet.matches, this.types));
    });
    if (fleet.takesRooms && fleet.hostsMovable) await this.#once("hosting", () => this.#prepareToHost());
    await this.#once("listeners", () => fleet.startService(() => this.lockedRooms.listen()));
  }

  async #prepareToHost() {
    const { fleet } = this;
    await fleet.startService(() => this.monitor.start());
    await fleet.startService(async () => injectFaults(fleet.matches));
    await this.types.analyses.complete();
  }

  /** Begins to restore the rooms that have no owner. */
  async watch() {
    const { fleet } = this;
    await fleet.startService(() => this.vacantRooms.watch());
    await this.#once("rehearsals", async () => {
      const { moveEveryMs, crashEveryMs } = fleet.settings;
      if (moveEveryMs > 0) keepMoving(fleet, moveEveryMs);
      if (crashEveryMs > 0) keepCrashing(fleet.matches, fleet.node, fleet.lifecycle, crashEveryMs);
    });
  }

  /** Calls `start`, unless that was done since the server began to listen. @param {string} group @param {() => Promise<unknown>} start */
  async #once(group, start) {
    if (this.#running.has(group)) return;
    this.#running.add(group);
    await Promise.all([start(), this.fleet.startService(async () => () => void this.#running.delete(group))]);
  }

  /** @param {AbortSignal} cancelled */
  releaseRooms(cancelled) {
    const { joins, arrivals } = this.fleet;
    return releaseRooms(this.fleet.matches, () => joins.size + arrivals.size === 0, cancelled);
  }

  /** Returns the schedule that all rooms with this `saveEveryMs` share. @param {number} everyMs */
  scheduleFor(everyMs) {
    const { node, driver, outage } = this.fleet;
    if (!this.#schedules.has(everyMs))
      this.#schedules.set(everyMs, new Schedule({ everyMs, node, handle: driver.handle, outage }));
    return /** @type {Schedule} */ (this.#schedules.get(everyMs));
  }

  /**
   * Returns whether a room handler's event should reach the game. Hides `leave` events caused by a move, and all events
   * of a duplicate singleton room, which it stops on `create`.
   *
   * @param {string} event
   * @param {any} room
   */
  #passes(event, room) {
    if (!this.singletons.isSurplus(room?.roomId))
      return event !== "leave" || matches.get(room)?.status.stage !== "moved";
    if (event === "create") this.singletons.dismiss(room);
    return false;
  }
}

exports.Machinery = Machinery;
