// The per-process state behind `attach`: owns the components that all rooms share, and sequences startup and shutdown.
// It has what forwarding needs. The parts for movable rooms are in `machinery.cjs`, which it loads when the game first
// has such a room.
//
// Invariant: a process that is shutting down accepts no rooms, and exits only when its own rooms have moved or ended.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { callingFile } = require("../internals/node/stack.cjs");
const { Aside } = require("../hosting/store-hand-over.cjs");
const { survey } = require("../client/claim.cjs");
const { isOutage } = require("../client/bookkeeping.cjs");
const { checkDeploy } = require("../hosting/deploy-check.cjs");
const { QuorateError } = require("../error.cjs");
const { checkTransport } = require("../internals/colyseus/check.cjs");
const { copyStateFrames } = require("../internals/colyseus/state-frames.cjs");
const { Health } = require("../hosting/health.cjs");
const { Node } = require("../node.cjs");
const { shutdown } = require("../process/shutdown.cjs");
const { outside } = require("./tasks/scopes.cjs");
const { guardJoins } = require("./matchmaker/joins.cjs");
const { redirectJoins } = require("./routing/redirect-joins.cjs");
const { stopListening } = require("./routing/stop-listening.cjs");
const { Lifecycle } = require("./lifecycle.cjs");
const { Listings } = require("./matchmaker/listings.cjs");
const { Reservations } = require("./matchmaker/reservations.cjs");
const { Gaps } = require("./matchmaker/waiting-searches.cjs");
const { Outage } = require("./recovery/outage.cjs");
const { Peers } = require("./recovery/stalled-peers.cjs");
const { ProcessTable } = require("./move/process-table.cjs");
const { Router } = require("./routing/router.cjs");
const { PREFIX } = require("./save/format.cjs");
const { Survey } = require("./save/lookup.cjs");
const { sleep, until, within } = require("./wait.cjs");
const { warn } = require("../warnings.cjs");

const RETRY_MS = 500;
/**
 * How long a shutdown waits for join requests on connections that were just accepted. After that, Colyseus refuses
 * them.
 */
const ACCEPTED_MS = 100;
/** How long a shutdown waits for the joins in flight. */
const JOINS_MS = 2_000;
/** Forwarded players are rerouted at least this long before the drain deadline. */
const REROUTE_MS = 3_000;
/** How long an exit waits for a game that has awaited the same shutdown, and may have its own work to finish. */
const OWN_EXIT_MS = 3_000;

/** Marks the callbacks that a shutdown awaits. */
const inShutdown = new AsyncLocalStorage();

/** @typedef {import("./room/match.cjs").Match} Match */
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
  /** The instance for the most recently attached server. @type {Fleet | undefined} */
  static latest;
  /** The file that has called `attach`. */
  attachedIn = callingFile();
  /**
   * The parts for movable rooms, once any process of the game has defined such a room.
   *
   * @type {import("./machinery.cjs").Machinery | undefined}
   */
  machinery;
  /** Whether this process has defined a movable room itself. */
  hostsMovable = false;
  #stopWatchingForSaves = () => {};
  /** The work between the call of `listen` and the opening of the port. @type {Promise<void> | undefined} */
  #preparing;
  /** The last step of the start, from when the server listens until it has shut down. @type {Promise<unknown> | undefined} */
  #started;
  lifecycle = new Lifecycle();
  /** The rooms of this process that can move. @type {Map<string, Match>} */
  matches = new Map();
  /** @type {Map<string, import("./move/arrival.cjs").Arrival>} */
  arrivals = new Map();
  /** Empty until the server listens. */
  #nodeId = Promise.resolve("");
  /** Returns the id of this process' node, which each start of the server reads anew. */
  nodeId = () => this.#nodeId;
  /**
   * The functions that unregister this process' listeners at shutdown.
   *
   * @type {Array<() => void>}
   */
  #stops = [];
  /** The latest shutdown, without the exit. @type {Promise<void> | undefined} */
  #shutdown;
  /** Whether a later call has joined that shutdown, and means to end the process itself. */
  #isExitClaimed = false;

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
    const { matchMaker, lifecycle, matches, arrivals } = this;
    const machinery = () => this.machinery;
    const isInOutage = () => this.outage.isHalted && !lifecycle.isLeaving;
    /** @type {Set<Promise<unknown>>} */
    this.joins = guardJoins(matchMaker.controller, { isInOutage, machinery });
    this.server = server;
    this.settings = settings;
    this.exported = exported;
    this.presence = presence;
    this.driver = driver;
    /** That of the listings. A room never moves to a process with another. @type {import("../namespace.cjs").Namespace} */
    this.namespace = driver.handle.namespace;
    this.takesRooms = !isStandaloneMatchMaker;
    /** @type {import("../../index.js").Node} */
    this.node = /** @type {any} */ (new Node(presence));
    /** @type {any} */ (this.node).handle.isInternal = true;
    this.aside = Aside.of(presence.handle.shared);
    /** @type {import("../hosting/server-report.cjs").ServerReport} */
    const servers = presence.handle.shared.servers;
    presence.handle.shared.starting.manage();
    this.serverState = servers.add(() => outside(() => this.machinery?.beforeListen()));
    internals.onWaitForBoot(server, (isListen) => (isListen ? this.#prepareToListen() : servers.noteCall()));
    copyStateFrames(internals);
    this.survey = new Survey((names, tailLength) => survey(presence.handle.shared, names, tailLength));
    /** @type {ProcessTable} */
    this.processes = new ProcessTable(this);
    if (this.takesRooms) presence.roomCounts.createsOwnRooms = () => this.processes.isOnlyOfDeploy();
    const { node, aside, processes } = this;
    const { handle } = presence;
    const peers = new Peers({ node, handle, matchMaker, processes });
    /** @type {Peers} */
    this.peers = peers;
    const { playsWhenCutOff } = settings;
    const dropPlayers = () => this.router.dropMovable();
    /** @type {Outage} */
    this.outage = new Outage({ node, handle, aside, peers, lifecycle, matches, playsWhenCutOff, dropPlayers });
    /** @type {Router} */
    this.router = new Router(this);
    const installMachinery = () => this.#install();
    const gaps = new Gaps({
      node,
      driver,
      survey: this.survey,
      processes,
      peers,
      lifecycle,
      machinery,
      installMachinery,
    });
    const reservations = new Reservations(node, presence, peers);
    /** @type {Listings} */
    this.listings = new Listings({
      internals,
      node,
      driver,
      presence,
      matches,
      arrivals,
      gaps,
      reservations,
      machinery,
    });
    this.#guardShutdown();
    if (server.transport) this.#useTransport(server.transport);
    else
      internals.transportOf(server).then(
        (transport) => this.#useTransport(transport),
        () => {},
      );
    Fleet.latest = this;
  }

  // Only code that deals with a movable room may use these, because they install the machinery.
  get types() {
    return this.#install().types;
  }

  get limits() {
    return this.#install().limits;
  }

  get monitor() {
    return this.#install().monitor;
  }

  get durability() {
    return this.#install().durability;
  }

  get vacantRooms() {
    return this.#install().vacantRooms;
  }

  get singletons() {
    return this.#install().singletons;
  }

  get lockedRooms() {
    return this.#install().lockedRooms;
  }

  get optionsLimit() {
    return this.#install().optionsLimit;
  }

  /** Prepares this process for movable rooms of its own. */
  hostMovableRooms() {
    if (this.hostsMovable) return;
    this.hostsMovable = true;
    this.#install();
    this.#startMachineryLate();
  }

  /** Prepares this process for the movable rooms of others. Its searches and calls must wait while those move. */
  noteMovableRooms() {
    if (this.machinery || this.lifecycle.isLeaving) return;
    this.#install();
    this.#startMachineryLate();
  }

  #install() {
    return (this.machinery ??= new (require("./machinery.cjs").Machinery)(this));
  }

  /** Analyzes the game's code, and only then lets the node ask for a vote and for the store's lease. */
  #prepareToListen() {
    return (this.#preparing ??= outside(async () => {
      // After the port has opened, the analysis is completed, and a failure is reported.
      await this.machinery?.beforeListen().catch(() => {});
      // The process is about to exit, and must not open its port.
      if (this.lifecycle.isLeaving && shutdown.hasSignal) await new Promise(() => {});
      this.serverState.noteListening();
      await this.presence.handle.shared.starting.finish();
    }));
  }

  /** Starts the machinery in a server that listens already, and tells the other processes. */
  #startMachineryLate() {
    if (!this.#started) return;
    outside(() =>
      this.#runInStart(async () => {
        if (this.lifecycle.isLeaving) return;
        await this.#install().start();
        await this.processes.announce();
        await this.#install().watch();
        this.#stopWatchingForSaves();
        await this.#finishStart();
      }),
    );
  }

  /** Runs `step` after the earlier steps of the start. @param {() => Promise<void>} step */
  #runInStart(step) {
    /** @type {Promise<unknown>} */
    const done = (this.#started?.then(step) ?? step())
      .catch((error) => this.#warnOfNoTakeover(error))
      .finally(() => this.lifecycle.starting === done && (this.lifecycle.starting = undefined));
    this.lifecycle.starting = this.#started = done;
  }

  /** @param {Error} error */
  #warnOfNoTakeover(error) {
    if (!this.lifecycle.isLeaving) warn("QUORATE_NO_TAKEOVER", `this process takes no rooms over: ${error.message}`);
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
    redirectJoins(http, this.aside, this.matchMaker, this.serverState);
    const state = () => (this.lifecycle.isLeaving ? "leaving" : this.lifecycle.starting ? "joining" : "ready");
    new Health(this.presence.handle, state).serveOn(http);
    http.on("listening", () => {
      checkDeploy(this.presence.handle);
      this.#started = undefined;
      this.#runInStart(() => this.#serve());
    });
  }

  async #serve() {
    // A game's tests start the same server again for each suite.
    if (this.lifecycle.hasEnded) {
      this.outage.reset();
      this.lifecycle.reset();
      /** @type {any} */ (this.node).handle.isMarked = false;
    }
    this.#nodeId = this.presence.handle
      .status({ withMembers: false })
      .then((/** @type {any} */ status) => status.node.id);
    this.#nodeId.catch(() => {});
    const prepare = (/** @type {AbortSignal} */ cancelled) => outside(() => this.#stepAside(cancelled));
    this.#stops.push(outside(() => this.aside.join({ prepare, resume: () => this.#resume() })));
    // Machinery that is installed from now on is started in a step of its own.
    const { machinery } = this;
    await Promise.all([this.startService(() => this.peers.open()), machinery?.start()]);
    this.#stops.push(...(await this.router.listen()));
    await Promise.all([this.startService(() => this.listings.listen()), this.startService(() => this.peers.listen())]);
    await this.processes.enter();
    await (machinery?.watch() ?? this.startService(() => this.#watchForSaves()));
    await this.#finishStart();
  }

  async #finishStart() {
    this.peers.greet();
    // The node is now reading which rooms are vacant already. A later read takes at least as long.
    await this.survey.of(PREFIX).catch(() => {});
  }

  /** Notices a saved room that has no owner. An earlier release of the game may have left it. */
  async #watchForSaves() {
    const check = async (/** @type {string} */ name) => {
      this.listings.expect(name.slice(PREFIX.length));
      // A game's own claim may have such a name too.
      const found = this.machinery ? undefined : await this.survey.of(name).catch(() => undefined);
      if (found?.summary) this.noteMovableRooms();
    };
    const stop = await this.node.vacant(PREFIX, check, { delay: false });
    this.#stopWatchingForSaves();
    return (this.#stopWatchingForSaves = stop);
  }

  /** Prepares for a hand-over through the store. @param {AbortSignal} cancelled */
  async #stepAside(cancelled) {
    if (this.machinery) await this.machinery.releaseRooms(cancelled);
    else await until(() => cancelled.aborted || this.joins.size === 0, JOINS_MS);
  }

  /** Takes rooms again after this process was aside. The cluster may now have a successor's data. */
  #resume() {
    if (this.lifecycle.isLeaving) return;
    this.processes.enter();
    const watch = () => this.machinery?.vacantRooms.watch() ?? this.#watchForSaves();
    this.startService(watch).catch((error) => this.#warnOfNoTakeover(error));
  }

  /**
   * Starts a service that runs until shutdown. Waits while the cluster is unavailable.
   *
   * @param {() => Promise<() => void>} start returns the function that stops the service
   */
  async startService(start) {
    for (; ; await sleep(RETRY_MS)) {
      try {
        return void this.#stops.push(await start());
      } catch (error) {
        if (!isOutage(error) || this.lifecycle.isLeaving) throw error;
      }
    }
  }

  #guardShutdown() {
    const shutDown = this.server.gracefullyShutdown.bind(this.server);
    this.server.gracefullyShutdown = (exit = true, /** @type {unknown} */ error) =>
      exit && this.machinery?.endsOnlyItsRoom(error)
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
    this.lifecycle.hasCrashed ||= error !== undefined;
    if (this.lifecycle.isLeaving) {
      if (!this.#shutdown || inShutdown.getStore()) return;
      this.#isExitClaimed ||= !exit;
      // The first caller gets any error.
      const ended = this.#shutdown.catch(() => {});
      return within(ended, this.lifecycle.deadlineMax - performance.now() + OWN_EXIT_MS);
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
    const { lifecycle } = this;
    lifecycle.isLeaving = true;
    if (lifecycle.hasCrashed) this.driver.handle.shared.abandonBoot();
    lifecycle.startDrain(this.settings, this.router.movableCount);
    this.processes.announce();
    // Stop listening, so that the load balancer sends new connections to other processes. Open connections are not
    // affected. But keep listening if players connect to this process' own address.
    const { http } = this.router;
    const hasPlainRooms = this.internals.definitions().some(([name]) => !this.machinery?.types.isMovable(name));
    const isAddressed = this.matchMaker.publicAddress && (this.settings.keepsPublicAddress || hasPlainRooms);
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
      if (lifecycle.hasCrashed) http.close();
      else await stopListening(http).then(() => sleep(ACCEPTED_MS));
    }
    if (!lifecycle.hasCrashed && this.joins.size > 0) await within(Promise.allSettled(this.joins), JOINS_MS);
    await Promise.allSettled(lifecycle.underWay);
    const ended = shutDown();
    // Draining the rooms may last until the process is killed, so start rerouting forwarded players before the
    // deadline.
    const isDone = await within(
      ended.then(() => true),
      lifecycle.deadline - performance.now() - REROUTE_MS,
    );
    await Promise.all([ended, isDone || this.router.drain()]);
    while (lifecycle.underWay.size > 0) await Promise.allSettled(lifecycle.underWay);
    await this.router.drain();
    await Promise.allSettled(this.#stops.splice(0).map((stop) => exit || stop()));
    // On exit, leave the cluster even if other parts of the program still use the node.
    await (exit ? this.driver.handle.shared.leave() : this.node.leave());
    this.#started = undefined;
    lifecycle.hasEnded = true;
  }

  /** Returns the schedule that all rooms with this `saveEveryMs` share. @param {number} everyMs */
  scheduleFor(everyMs) {
    return this.#install().scheduleFor(everyMs);
  }
}

exports.Fleet = Fleet;
