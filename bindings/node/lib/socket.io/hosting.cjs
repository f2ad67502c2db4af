// What an attached Socket.IO server does for a hosting platform: it answers the health check, and sends its clients to
// the successor in a hand-over through the store (see `store-hand-over.cjs`).
//
// Invariant: a process that is aside has no clients, because they would miss the successor's broadcasts.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { forEachEngine, queryOf } = require("../internals/socket.io/server.cjs");
const { Aside } = require("../hosting/store-hand-over.cjs");
const { checkDeploy } = require("../hosting/deploy-check.cjs");
const { Health } = require("../hosting/health.cjs");

/** How long clients get to receive their last packets. One on long polling must ask for them. */
const CLOSE_MS = 1_000;
const POLL_MS = 20;

class Hosting {
  /** @type {any[]} */
  #engines = [];
  #fleet;
  /** @type {Health | undefined} */
  #health;
  /** Ends this server's part in hand-overs. */
  close = () => {};

  /** @param {import("./fleet.cjs").Fleet} fleet @param {any} server */
  constructor(fleet, server) {
    this.#fleet = fleet;
    this.open(fleet);
    forEachEngine(server, (engine) => this.#watch(engine, server.httpServer));
  }

  get #aside() {
    return Aside.of(this.#fleet.handle.shared);
  }

  /**
   * Begins to serve, at first or after a close.
   *
   * @param {import("./fleet.cjs").Fleet} fleet
   * @param {import("node:http").Server} [http] a server that listens again with its old engine
   */
  open(fleet, http) {
    this.#fleet = fleet;
    this.#health = new Health(fleet.handle, () => {
      if (fleet.closed || fleet.isOver) return "leaving";
      return fleet.isStarted ? "ready" : "joining";
    });
    if (http) this.#health.serveOn(http);
    this.close = this.#aside.join({ prepare: (cancelled) => this.#sendClientsAway(cancelled) });
    fleet.started.then(() => checkDeploy(fleet.handle));
  }

  /** @param {any} engine @param {import("node:http").Server | undefined} http */
  #watch(engine, http) {
    this.#engines.push(engine);
    if (http) this.#health?.serveOn(http);
    engine.use((/** @type {any} */ request, /** @type {unknown} */ _, /** @type {(error?: Error) => void} */ next) => {
      if (queryOf(request).sid) return next();
      next(this.#aside.isAside ? new Error("another instance has taken over") : undefined);
    });
    // A handshake may have begun before the hand-over.
    engine.on("connection", (/** @type {any} */ client) => this.#aside.isAside && client.close());
  }

  /** Closes each client's transport, which makes it reconnect, and saves what it needs to recover. @param {AbortSignal} cancelled */
  async #sendClientsAway(cancelled) {
    /** @type {any[]} */
    const clients = this.#engines.flatMap((engine) => Object.values(engine.clients));
    for (const client of clients) client.close();
    const end = performance.now() + CLOSE_MS;
    const open = () => clients.filter(({ readyState }) => readyState !== "closed");
    while (open().length > 0 && performance.now() < end && !cancelled.aborted) await sleep(POLL_MS);
    for (const client of open()) client.close(true);
    await Promise.all([this.#fleet.writes.flush(), this.#fleet.outbox.running]);
  }
}

exports.Hosting = Hosting;
