// The per-process state behind `attach`: owns the components that all rooms share, and sequences startup and shutdown.
//
// Invariant: a process that is shutting down accepts no rooms, and exits only when its own rooms have moved or ended.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { randomUUID } = require("node:crypto");
const { beforeListen } = require("../internals/node/http.cjs");
const { Aside } = require("../hosting/store-hand-over.cjs");
const { survey } = require("../client/claim.cjs");
const { isOutage } = require("../client/bookkeeping.cjs");
const { checkDeploy } = require("../hosting/deploy-check.cjs");
const { QuorateError } = require("../error.cjs");
const { checkTransport } = require("../internals/colyseus/check.cjs");
const { copyStateFrames } = require("../internals/colyseus/state-frames.cjs");
const { Health } = require("../hosting/health.cjs");
const { LOCAL } = require("../local/claims.cjs");
const { Node } = require("../node.cjs");
const { ServerReport } = require("../hosting/server-report.cjs");
const { watchPresence, watchProcess } = require("./tasks/async-context.cjs");
const { outside } = require("./tasks/scopes.cjs");
const { redirectJoins, releaseRooms } = require("./move/through-store.cjs");
const { acceptArrivals } = require("./move/rpc.cjs");
const { listScripts } = require("../internals/node/inspector.cjs");
const { setOwners } = require("../graph/reflect/packages.cjs");
const { guardJoins } = require("./matchmaker/joins.cjs");
const { stopListening } = require("./routing/stop-listening.cjs");
const { Listings } = require("./matchmaker/listings.cjs");
const { LockedRooms } = require("./matchmaker/locked-rooms.cjs");
const { OptionsLimit } = require("./matchmaker/options-limit.cjs");
const { matches } = require("./room/movable-class.cjs");
const { injectFaults } = require("./faults/injected.cjs");
const { Monitor } = require("./faults/monitor.cjs");
const { offerTraces } = require("./faults/traces.cjs");
const { Outage } = require("./recovery/outage.cjs");
const { RateLimit } = require("./move/rate-limit.cjs");
const { Peers } = require("./recovery/stalled-peers.cjs");
const { Processes } = require("./move/process-table.cjs");
const { Durability } = require("./delivery/durability.cjs");
const { keepCrashing } = require("./rehearse/imitate-crashes.cjs");
const { keepMoving } = require("./rehearse/test-move.cjs");
const { offerSamples } = require("./rehearse/samples.cjs");
const { RoomTypes } = require("./room/room-types.cjs");
const { Router } = require("./routing/router.cjs");
const { ClusterLimits } = require("./save/cluster-limits.cjs");
const { PREFIX } = require("./save/format.cjs");
const { Schedule } = require("./save/schedule.cjs");
const { Singletons } = require("./matchmaker/singletons.cjs");
const { Survey } = require("./save/lookup.cjs");
const { endsOnlyItsRoom, watchErrors } = require("./tasks/uncaught-errors.cjs");
const { VacantRooms } = require("./recovery/vacant-rooms.cjs");
const { backOff, sleep, within } = require("./wait.cjs");
const { warn } = require("../warnings.cjs");

/** The key of the hash from room id to the reason why that room cannot move. The status page shows it. */
const OBSTACLES = "colyseus:unmovable";
const OBSTACLE_LENGTH_MAX = 400;
const RETRY_MS = 500;
/**
 * How long a shutdown waits for join requests on connections that were just accepted. After that, Colyseus refuses
 * them.
 */
const ACCEPTED_MS = 100;
/** How long a shutdown waits for the joins in flight. */
const JOINS_MS = 2_000;
const RELEASE_TRIES = 5;
const RELEASE_PAUSE_MS = 100;
/** Forwarded players are rerouted at least this long before the drain deadline. */
const REROUTE_MS = 3_000;
/** How long an exit waits for a game that has awaited the same shutdown, and may have its own work to finish. */
const OWN_EXIT_MS = 3_000;

/** Marks the callbacks that a shutdown awaits. */
const inShutdown = new AsyncLocalStorage();

/** @typedef {import("./room/match.cjs").Match} Match */
/** @typedef {import("../../index.js").Claim} Claim */
/**
 * The options of `attach`, and the times that `grace-period.cjs` derives from them.
 *
 * @typedef {object} Settings
 * @property {boolean} playsWhenCutOff
 * @property {boolean} exitsOnHang
 * @property {boolean} keepsPublicAddress
 * @property {boolean} passesSockets
 * @property {boolean} replaysOnFly
 * @property {Record<string, "game" | "library">} packages
 * @property {number} moveEveryMs
 * @property {number} crashEveryMs
 * @property {number} saveEveryMs
 * @property {number} drainMs
 * @property {number} crashMs
 * @property {number} drainMaxMs
 */

/** @param {string} why */
const refuse = (why) => new QuorateError("CONFIG", `attach() needs a server ${why}`);

class Fleet {
  /**
   * Set from when the server listens until this process knows which rooms have no owner.
   *
   * @type {Promise<unknown> | undefined}
   */
  starting;
  /** The rooms of this process that can move. @type {Map<string, Match>} */
  matches = new Map();
  /** @type {Map<string, import("./move/arrival.cjs").Arrival>} */
  arrivals = new Map();
  /**
   * The name of the creation option that marks a room as being restored. Random, because clients can pass options too
   * and must not forge it.
   */
  mark = randomUUID();
  /** The shutdown deadline, as a `performance.now()` time. Rooms that have not moved by then are closed. */
  deadline = Infinity;
  /** The time beyond which the deadline is not put off, because the platform kills the process soon after. */
  #deadlineMax = Infinity;
  /** The id of this process' node. */
  id = Promise.resolve(LOCAL);
  /**
   * The functions that unregister this process' listeners at shutdown.
   *
   * @type {Array<() => void>}
   */
  #stops = [];
  /** @type {Set<Promise<unknown>>} */
  #underWay = new Set();
  #rateLimit = new RateLimit();
  /** The latest shutdown, without the exit. @type {Promise<void> | undefined} */
  #shutdown;
  /** Whether a later call has joined that shutdown, and means to end the process itself. */
  #isExitClaimed = false;
  /** @type {Map<number, Schedule>} */
  #schedules = new Map();
  /** Whether this process plays copies of rooms for `quorate rehearse`. */
  isRehearsing = false;
  isLeaving = false;
  hasEnded = false;
  /** Whether the process leaves because of an uncaught error. */
  hasCrashed = false;
  /**
   * Counts the events, such as leader changes, after which the cluster may have lost recent saves. A change makes rooms
   * save even if they are unchanged.
   */
  failovers = 0;

  /**
   * @param {import("../internals/colyseus/core.cjs").Internals} internals
   * @param {any} server
   * @param {Settings} settings
   * @param {unknown[]} exported the functions of `quorate/colyseus`
   */
  constructor(internals, server, settings, exported) {
    const { presence, driver, isStandaloneMatchMaker } = server.options;
    if (!presence?.handle?.shared || !driver?.handle?.shared)
      throw refuse("with a ClusterPresence and a ClusterDriver");
    if (server.transport && !internals.httpOf(server.transport))
      throw refuse("whose 'transport' is a WebSocketTransport");
    if (internals.httpOf(server.transport)?.listening)
      throw refuse("that does not listen yet: call it before listen()");
    this.internals = internals;
    this.matchMaker = internals.core.matchMaker;
    /** @type {LockedRooms} */
    this.lockedRooms = new LockedRooms(this);
    /** @type {OptionsLimit} */
    this.optionsLimit = new OptionsLimit(this);
    this.joins = guardJoins(
      this.matchMaker.controller,
      () => this.outage.isHalted && !this.isLeaving,
      this.lockedRooms,
      this.optionsLimit,
    );
    this.server = server;
    this.settings = settings;
    this.exported = exported;
    this.presence = presence;
    this.driver = driver;
    this.takesRooms = !isStandaloneMatchMaker;
    /** False on platforms without the native addon, where the node cannot reach other processes. */
    this.hasCluster = "connect" in presence.handle.shared.native;
    /** @type {import("../../index.js").Node} */
    this.node = /** @type {any} */ (new Node(presence));
    this.limits = new ClusterLimits(presence.handle);
    this.aside = Aside.of(presence.handle.shared);
    const servers = ServerReport.of(presence.handle.shared);
    this.serverState = servers.add();
    internals.onWaitForBoot(server, (isListen) => (isListen ? this.serverState.noteListening() : servers.noteCall()));
    setOwners(settings.packages);
    copyStateFrames(internals);
    watchProcess();
    watchErrors();
    watchPresence(presence);
    this.survey = new Survey((names, tailLength) => survey(presence.handle.shared, names, tailLength));
    /** @type {Processes} */
    this.processes = new Processes(this);
    if (this.takesRooms) presence.roomCounts.createsOwnRooms = () => this.processes.isOnlyOfDeploy();
    /** @type {Peers} */
    this.peers = new Peers(this);
    /** @type {Monitor} */
    this.monitor = new Monitor(this);
    /** @type {Outage} */
    this.outage = new Outage(this);
    /** @type {Durability} */
    this.durability = new Durability(this);
    /** @type {RoomTypes} */
    this.types = new RoomTypes(this);
    /** @type {Router} */
    this.router = new Router(this);
    /** @type {Listings} */
    this.listings = new Listings(this, driver, presence);
    /** @type {VacantRooms} */
    this.vacantRooms = new VacantRooms(this);
    /** @type {Singletons} */
    this.singletons = new Singletons(this);
    this.#guardShutdown();
    for (const event of /** @type {const} */ (["leaderChanged", "resumed", "missed"]))
      this.node.on(event, () => this.failovers++);
    if (server.transport) this.#useTransport(server.transport);
    else
      internals.transportOf(server).then(
        (transport) => this.#useTransport(transport),
        () => {},
      );
  }

  /** @param {unknown} transport */
  #useTransport(transport) {
    const http = this.internals.httpOf(transport);
    if (!http) throw refuse("whose 'transport' is a WebSocketTransport");
    checkTransport(transport);
    this.internals.provideWebSocket(transport);
    this.serverState.watch(http);
    this.internals.onPlayerSocket(transport, (socket) => this.serverState.notePlayer(socket));
    this.router.takeOver(http);
    redirectJoins(this, http);
    const state = () => (this.isLeaving ? "leaving" : this.starting ? "joining" : "ready");
    new Health(this.presence.handle, state).serveOn(http);
    // The slowest step of the analysis comes before the port opens. The rest reads module variables, which a game may
    // still set right after `listen`.
    beforeListen(http, () => {
      if (this.takesRooms && this.types.all().length > 0) listScripts();
    });
    http.on("listening", () => {
      checkDeploy(this.presence.handle);
      this.limits.refresh();
      this.starting = this.#serve()
        .catch(
          (error) =>
            this.isLeaving || warn("QUORATE_NO_TAKEOVER", `this process takes no rooms over: ${error.message}`),
        )
        .finally(() => (this.starting = undefined));
    });
  }

  async #serve() {
    // A game's tests start the same server again for each suite.
    if (this.hasEnded) this.outage.reset();
    if (this.hasEnded)
      [this.isLeaving, this.hasEnded, this.deadline, this.#rateLimit, /** @type {any} */ (this.node).handle.isMarked] =
        [false, false, Infinity, new RateLimit(), false];
    if (this.hasCluster)
      this.id = this.presence.handle.status({ withMembers: false }).then((/** @type {any} */ status) => status.node.id);
    this.id.catch(() => {});
    const prepare = (/** @type {AbortSignal} */ cancelled) => outside(() => releaseRooms(this, cancelled));
    this.#stops.push(outside(() => this.aside.join({ prepare, resume: () => this.#resume() })));
    // The platform may stop the old process as soon as this one listens. That process must see a successor, or it would
    // release rooms that this release may be unable to restore.
    if (this.hasCluster) this.#stops.push(await acceptArrivals(this));
    await this.#begin(() => this.peers.open());
    if (this.takesRooms) this.#stops.push(await this.monitor.start(), injectFaults(this));
    for (const { name } of this.takesRooms ? this.types.all() : []) {
      this.types.prepare(name);
      // Yield between room types. Analyzing them all at once could block the event loop long enough to be reported as a
      // stall.
      await sleep(0);
    }
    if (this.hasCluster) this.#stops.push(...(await this.router.listen()), await offerSamples(this));
    await Promise.all([this.listings, this.lockedRooms].map((one) => this.#begin(() => one.listen())));
    await Promise.all([this.#begin(() => this.peers.listen()), this.#begin(() => offerTraces(this))]);
    await this.processes.enter();
    await this.#begin(() => this.vacantRooms.watch());
    this.peers.greet();
    if (this.settings.moveEveryMs > 0) keepMoving(this, this.settings.moveEveryMs);
    if (this.settings.crashEveryMs > 0) keepCrashing(this, this.settings.crashEveryMs);
    // The node is now reading which rooms are vacant already. A later read takes at least as long.
    await this.survey.of(PREFIX).catch(() => {});
  }

  /** Takes rooms again after this process was aside. The cluster may now have a successor's data. */
  #resume() {
    if (this.isLeaving) return;
    this.processes.enter();
    this.#begin(() => this.vacantRooms.watch()).catch(
      (error) => this.isLeaving || warn("QUORATE_NO_TAKEOVER", `this process takes no rooms over: ${error.message}`),
    );
  }

  /**
   * Starts a service that runs until shutdown. Waits while the cluster is unavailable.
   *
   * @param {() => Promise<() => void>} start returns the function that stops the service
   */
  async #begin(start) {
    for (; ; await sleep(RETRY_MS)) {
      try {
        return void this.#stops.push(await start());
      } catch (error) {
        if (!isOutage(error) || this.isLeaving) throw error;
      }
    }
  }

  #guardShutdown() {
    const shutDown = this.server.gracefullyShutdown.bind(this.server);
    this.server.gracefullyShutdown = (exit = true, /** @type {unknown} */ error) =>
      exit && endsOnlyItsRoom(error)
        ? Promise.resolve()
        : outside(() => this.#shutDownOnce(() => inShutdown.run(true, shutDown, false, error), exit, error));
  }

  /**
   * Begins a shutdown, or waits for the running one. A game's own signal handler is often the second caller, and exits as
   * soon as its call resolves.
   *
   * @param {() => Promise<void>} shutDown Colyseus' own graceful shutdown
   * @param {boolean} exit
   * @param {unknown} error
   */
  async #shutDownOnce(shutDown, exit, error) {
    this.hasCrashed ||= error !== undefined;
    if (this.isLeaving) {
      if (!this.#shutdown || inShutdown.getStore()) return;
      this.#isExitClaimed ||= !exit;
      // The first caller gets any error.
      const ended = this.#shutdown.catch(() => {});
      return within(ended, this.#deadlineMax - performance.now() + OWN_EXIT_MS);
    }
    this.#isExitClaimed = false;
    await (this.#shutdown = this.#leave(shutDown, exit));
    if (!exit) return;
    if (this.#isExitClaimed) await sleep(OWN_EXIT_MS);
    process.exit(error ? 1 : 0);
  }

  /**
   * Shuts down: stops accepting connections, drains the rooms, reroutes forwarded players, and leaves the cluster.
   *
   * @param {() => Promise<void>} shutDown Colyseus' own graceful shutdown
   * @param {boolean} exit
   */
  async #leave(shutDown, exit) {
    this.isLeaving = true;
    if (this.hasCrashed) this.driver.handle.shared.abandonBoot?.();
    const { drainMs, crashMs, drainMaxMs } = this.settings;
    this.deadline = performance.now() + (this.hasCrashed ? crashMs : drainMs);
    this.#deadlineMax = performance.now() + (this.hasCrashed ? 2 * crashMs : drainMaxMs);
    this.#rateLimit = new RateLimit(this.router.movableCount, this.deadline);
    this.processes.announce();
    // Stop listening, so that the load balancer sends new connections to other processes. Open connections are not
    // affected. But keep listening if players connect to this process' own address.
    const { http } = this.router;
    const isAddressed =
      this.matchMaker.publicAddress && (this.settings.keepsPublicAddress || !this.types.areAllMovable);
    if (
      !isAddressed &&
      (
        await within(
          this.processes.others().catch(() => undefined),
          RETRY_MS,
        )
      )?.size !== 0 &&
      http?.listening
    ) {
      if (this.hasCrashed) http.close();
      else await stopListening(http).then(() => sleep(ACCEPTED_MS));
    }
    if (!this.hasCrashed && this.joins.size > 0) await within(Promise.allSettled(this.joins), JOINS_MS);
    await Promise.allSettled(this.#underWay);
    const ended = shutDown();
    // Draining the rooms may last until the process is killed, so start rerouting forwarded players before the
    // deadline.
    const isDone = await within(
      ended.then(() => true),
      this.deadline - performance.now() - REROUTE_MS,
    );
    await Promise.all([ended, isDone || this.router.drain()]);
    while (this.#underWay.size > 0) await Promise.allSettled(this.#underWay);
    await this.router.drain();
    await Promise.allSettled(this.#stops.splice(0).map((stop) => exit || stop()));
    // On exit, leave the cluster even if other parts of the program still use the node.
    await (exit ? this.driver.handle.shared.leave() : this.node.leave());
    this.hasEnded = true;
  }

  /** Restarts the drain deadline if the server's own `onBeforeShutdown` has used up the time. */
  allowTimeToMove() {
    const now = performance.now();
    if (this.deadline - now < RETRY_MS) this.deadline = Math.min(now + this.settings.drainMs, this.#deadlineMax);
  }

  /**
   * Runs `work`, which disconnects `players` players, under the shutdown's rate limit. After a crash it runs at once.
   *
   * @param {number} players
   * @param {() => unknown} work
   */
  async inTurn(players, work) {
    await (this.hasCrashed ? work() : this.#rateLimit.inTurn(players, work));
  }

  /**
   * Makes shutdown wait until `promise` settles.
   *
   * @template T
   * @param {Promise<T>} promise
   */
  track(promise) {
    this.#underWay.add(promise);
    return promise.finally(() => this.#underWay.delete(promise));
  }

  /**
   * Releases a claim with `last` as its final save, retrying on errors. After `RELEASE_TRIES` failures, releases it
   * with the previous save.
   *
   * @param {Claim} claim
   * @param {Buffer | undefined} last
   */
  async release(claim, last) {
    for (let tries = 1, pause = RELEASE_PAUSE_MS; !claim.lost.aborted; tries++) {
      try {
        return await claim.release(last);
      } catch (error) {
        if (last && tries >= RELEASE_TRIES) {
          warn(
            "QUORATE_ROOM_SET_BACK",
            `${claim.name} goes on from an earlier save: ${/** @type {Error} */ (error).message}`,
          );
          last = undefined;
        } else if (tries > RELEASE_TRIES && this.isLeaving) {
          // Give up: the cluster releases the claim when this node's session ends.
          return;
        }
        if (tries > RELEASE_TRIES) pause = backOff(pause);
        await sleep(pause);
      }
    }
  }

  /** Returns the schedule that all rooms with this `saveEveryMs` share. @param {number} everyMs */
  scheduleFor(everyMs) {
    if (!this.#schedules.has(everyMs)) this.#schedules.set(everyMs, new Schedule(this, everyMs));
    return /** @type {Schedule} */ (this.#schedules.get(everyMs));
  }

  /** @param {Match} match */
  forget(match) {
    this.optionsLimit.forget(match);
    if (this.matches.get(match.room.roomId) === match) this.matches.delete(match.room.roomId);
    this.monitor.forget(match.activity);
    this.processes.noteLoad();
  }

  /**
   * Removes `mark` from a room's creation options. Returns the `Arrival` that is restoring the room, or undefined for a
   * new room.
   *
   * @param {any} options
   */
  arrivalFor(options) {
    const roomId = options?.[this.mark];
    if (roomId !== undefined) delete options[this.mark];
    return this.arrivals.get(roomId);
  }

  /**
   * Returns whether a room handler's event should reach the game. Hides `leave` events caused by a move, and all events
   * of a duplicate singleton room, which it stops on `create`.
   *
   * @param {string} event
   * @param {any} room
   */
  passes(event, room) {
    if (!this.singletons.isSurplus(room?.roomId)) return event !== "leave" || matches.get(room)?.stage !== "moved";
    if (event === "create") this.singletons.dismiss(room);
    return false;
  }

  /**
   * Publishes the reason why a room cannot move, for the status page. `undefined` clears it.
   *
   * @param {string} roomId
   * @param {string | undefined} obstacle
   */
  showObstacle(roomId, obstacle) {
    (obstacle
      ? this.node.bound.hset(OBSTACLES, roomId, obstacle.slice(0, OBSTACLE_LENGTH_MAX))
      : this.node.hdel(OBSTACLES, roomId)
    ).catch(() => {});
  }
}

module.exports = { Fleet };
