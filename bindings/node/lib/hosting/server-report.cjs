// Tells the node whether this process' servers listen and have players. The store's lease follows that.
//
// Invariant: in doubt, a server is not reported as "starting". Its node would not ask for the lease, so a game that
// needs the cluster in order to listen would never deploy.
"use strict";

const cluster = /** @type {import("node:cluster").Cluster} */ (/** @type {unknown} */ (require("node:cluster")));

/** The node takes a server that stops reporting for one that hangs. */
const REPORT_EVERY_MS = 2_000;

/** What one server is doing. */
class ServerState {
  players = 0;
  #report;
  #prepare;
  #isPreparing = false;

  /** @param {ServerReport} report @param {() => Promise<unknown> | undefined} [prepare] */
  constructor(report, prepare) {
    this.#report = report;
    this.#prepare = prepare;
    /** A worker may get its connections from the primary process, and never listen. */
    this.isListening = cluster.isWorker && !prepare;
  }

  /** Returns whether the server has done what it can do without the cluster. The first call begins that work. */
  isPrepared() {
    const prepare = this.#prepare;
    this.#prepare = undefined;
    const end = () => {
      this.#isPreparing = false;
      this.#report.update();
    };
    if (prepare?.()?.then(end, end)) this.#isPreparing = true;
    return !this.#isPreparing;
  }

  noteListening() {
    this.isListening = true;
    this.#report.update();
  }

  /** Notes a new player's attempt to join or reconnect, whether or not this process can serve it. */
  noteVisitor() {
    this.noteListening();
    this.#report.shared.native.noteVisitor();
  }

  /** Counts a player until its connection closes. @param {import("node:events").EventEmitter} connection */
  notePlayer(connection) {
    this.players++;
    this.noteListening();
    connection.once("close", () => {
      this.players--;
      this.#report.update();
    });
  }

  /** Notes when `http` listens, or is handed a connection by another server. @param {import("node:net").Server} http */
  watch(http) {
    if (http.listening) this.noteListening();
    else for (const event of ["listening", "connection"]) http.once(event, () => this.noteListening());
  }

  close() {
    this.#report.remove(this);
  }
}

/** The servers on one node. */
class ServerReport {
  /** @type {Set<ServerState>} */
  #servers = new Set();
  #hasGameWaited = false;
  #endWaitForCall = () => {};
  /** Resolves with the game's first call, and is `undefined` from then on. @type {Promise<void> | undefined} */
  firstCall = new Promise((resolve) => (this.#endWaitForCall = resolve));
  #isOwnCall = false;
  /** @type {string | undefined} */
  #reported;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /** @param {any} shared */
  constructor(shared) {
    this.shared = shared;
  }

  /** Begins to report a server. @param {() => Promise<unknown> | undefined} [prepare] its work before it asks for the lease */
  add(prepare) {
    const server = new ServerState(this, prepare);
    this.#servers.add(server);
    this.restart();
    return server;
  }

  /** @param {ServerState} server */
  remove(server) {
    this.#servers.delete(server);
    this.restart();
  }

  /** Notes a call that needs the cluster. Whether the game awaits it cannot be seen, so it counts from then on. */
  noteCall() {
    if (this.#isOwnCall) return;
    this.shared.starting?.noteCall();
    if (this.#hasGameWaited) return;
    this.#hasGameWaited = true;
    this.firstCall = undefined;
    this.#endWaitForCall();
    this.update();
  }

  /** Makes a call that does not keep the game from listening. @template T @param {() => T} call */
  inBackground(call) {
    const before = this.#isOwnCall;
    this.#isOwnCall = true;
    try {
      return call();
    } finally {
      this.#isOwnCall = before;
    }
  }

  /** Reports now, and then periodically until the native node leaves. */
  restart() {
    clearInterval(this.#timer);
    if (this.#servers.size === 0) return;
    const repeat = () => (this.shared.isGone ? clearInterval(this.#timer) : this.#send());
    this.#timer = setInterval(repeat, REPORT_EVERY_MS).unref();
    this.#send();
  }

  /** Reports the state if it has changed. */
  update() {
    if (this.#servers.size > 0 && this.#state() !== this.#reported) this.#send();
  }

  #send() {
    this.#reported = this.#state();
    this.shared.native.reportServer(this.#reported);
  }

  #state() {
    const servers = [...this.#servers];
    if (servers.some(({ players }) => players > 0)) return "playing";
    if (servers.some(({ isListening }) => isListening)) return "listening";
    if (!this.#hasGameWaited || !servers.every((server) => server.isPrepared())) return "starting";
    return cluster.isWorker ? "listening" : "waiting";
  }
}

exports.ServerReport = ServerReport;
exports.ServerState = ServerState;
