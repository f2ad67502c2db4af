// The route `/__ready` on the game's own port, for a platform's health check.
//
// `defineServer`, and `attach` for Colyseus or Socket.IO, answer it before any route of the game:
//
// - 200 `ready`: the node serves, or has been halted for less than 5 s, as in an election.
// - 503 `not ready: joining the cluster`, `not ready: copying the cluster's data` or `not ready: the game is starting`:
//   the process is starting.
// - 503 `not ready: the cluster is unavailable`: the node stays halted. `npx quorate status` gives the reason.
// - 503 `not ready: another instance has taken over`: the process has handed over through the store.
// - 503 `not ready: shutting down`: the server is closing.
//
// Colyseus' `server.listen` waits until the process has analyzed its movable rooms and joined its cluster, and no path
// of the server answers before that. A start can wait for minutes if machines are missing.
//
// A platform should not restart a process because this check fails, since the process may be waiting for other nodes
// while it holds the last copy of the state. Where one check decides both routing and restarts, as on Render, the fleet
// therefore needs a store.
//
// Invariant: anyone can reach that port, so each answer is a fixed text, from here or from the crate's
// `src/node/hosting/health.rs`.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { Aside } = require("./store-hand-over.cjs");
const { interceptRequests } = require("../internals/node/http.cjs");

const PATH = /^\/__ready\/?(\?|$)/;
/** How long a check waits for the status. A node has none while it waits for DNS. */
const STATUS_MAX_MS = 500;
/** How long it waits for a node that has passed the last check, and so is only busy. */
const BUSY_MAX_MS = 5_000;
const TEXTS = {
  ready: "ready",
  joining: "not ready: joining the cluster",
  leaving: "not ready: shutting down",
  aside: "not ready: another instance has taken over",
};

/** @typedef {keyof typeof TEXTS} State */

class Health {
  #handle;
  #serverState;
  #lastText = TEXTS.joining;
  /** The read that concurrent checks share. @type {Promise<string> | undefined} */
  #reading;

  /**
   * @param {any} handle
   * @param {() => State} serverState the state of the game's server, apart from its node
   */
  constructor(handle, serverState) {
    this.#handle = handle;
    this.#serverState = serverState;
  }

  /** @param {import("node:events").EventEmitter} http */
  serveOn(http) {
    interceptRequests(http, ({ method, url = "" }, response, pass) => {
      if (!PATH.test(url) || (method !== "GET" && method !== "HEAD")) return pass();
      this.#answer().then((text) => {
        const headers = { "content-type": "text/plain; charset=utf-8", "cache-control": "no-store" };
        response.writeHead(text === TEXTS.ready ? 200 : 503, headers).end(`${text}\n`);
      });
    });
  }

  async #answer() {
    const { shared } = this.#handle;
    if (Aside.of(shared).isAside) return TEXTS.aside;
    const ofServer = this.#serverState();
    if (ofServer !== "ready") return TEXTS[ofServer];
    this.#reading ??= this.#read()
      .catch(() => TEXTS.leaving)
      .then((text) => (this.#lastText = text))
      .finally(() => (this.#reading = undefined));
    const limitMs = this.#lastText === TEXTS.ready ? BUSY_MAX_MS : STATUS_MAX_MS;
    return Promise.race([this.#reading, sleep(limitMs, TEXTS.joining, { ref: false })]);
  }

  /** @returns {Promise<string>} */
  async #read() {
    const { shared } = this.#handle;
    return shared.ask((/** @type {number} */ call) => shared.native.health(call));
  }
}

exports.Health = Health;
