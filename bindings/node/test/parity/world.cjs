// One Colyseus server with quorate, its network and its time. It lets one thing happen at a time, and waits for the
// cluster's answers in between, so that a scenario always plays the same way.
"use strict";

const time = require("./time.cjs");
const { EventEmitter } = require("node:events");
const { join } = require("node:path");
const { setImmediate: nextTurn } = require("node:timers/promises");
const { Link } = require("./link.cjs");
const { core, load, schema } = require("./pieces.cjs");

const PATIENCE_MS = 30_000;
/** quorate puts some work off by a turn of the event loop, and some waits for several conditions in a row. */
const QUIET_TURNS = 3;
const QUIET_POLLS = 4;

/** Emits `turn` in each turn of the event loop, `link` for each connection, and `report` for each error. */
class World extends EventEmitter {
  /** Returns the links, in the order in which they deliver. */
  links = () => [];
  /** The writes of listings, in the order of their start. Each has `answer` once the cluster has done it. */
  #writes = [];

  /** `folder` has the package under test. */
  constructor(folder) {
    super();
    this.part = (name) => require(join(folder, "lib/colyseus", `${name}.cjs`));
    this.quorate = this.part("index").make(core, schema, load("@colyseus/core/package.json").version);
    const transport = new (load("@colyseus/ws-transport").WebSocketTransport)({ pingInterval: 0 });
    const ignore = () => {};
    const error = (text) => this.emit("report", "logged", String(text).split("\n")[0]);
    const logger = { debug: ignore, info: ignore, warn: ignore, error };
    const options = { transport, logger, greet: false, gracefullyShutdown: false, quorate: { alone: true } };
    this.server = this.quorate.defineServer(options);
    this.#connectInMemory(transport);
    this.#answerInOrder(this.server.options.driver);
    this.sdk = load("@colyseus/sdk");
    for (const name of ["uncaughtException", "unhandledRejection", "warning"])
      process.removeAllListeners(name).on(name, (error) => this.emit("report", name, error?.message ?? error));
  }

  /** The cluster may answer two writes in one turn or in two, which would interleave their callers differently. */
  #answerInOrder(driver) {
    for (const name of ["persist", "remove"]) {
      const method = driver[name];
      driver[name] = (...words) =>
        new Promise((resolve) => {
          const write = {};
          this.#writes.push(write);
          const done = method.apply(driver, words);
          Promise.allSettled([done]).then(() => (write.answer = () => resolve(done)));
        });
    }
  }

  #connectInMemory({ server, wss }) {
    const connect = (link, { host }) => {
      this.emit("link", host, link);
      server.emit("connection", link.server);
      return link.client;
    };
    globalThis.WebSocket = class extends load("ws").WebSocket {
      constructor(url) {
        const link = new Link();
        super(url, { createConnection: (options) => connect(link, options) });
        link.socket = this;
      }
    };
    // `ws` never reads from a socket again after a listener has thrown, so throw that exception from outside it.
    wss.prependListener("connection", (socket) => {
      socket.emit = (...words) => {
        try {
          return EventEmitter.prototype.emit.apply(socket, words);
        } catch (error) {
          setImmediate(() => {
            throw error;
          });
        }
      };
    });
  }

  async start() {
    await this.finish(this.server.listen(0, "127.0.0.1"));
    await this.pass(1_000);
  }

  async #awaitCluster() {
    const { calls, native } = this.server.options.presence.handle.shared;
    const end = time.realNow() + PATIENCE_MS;
    for (let quiet = 0; quiet < QUIET_TURNS; quiet = calls.size > 0 ? 0 : quiet + 1) {
      if (time.realNow() > end) throw new Error("the cluster does not answer");
      await (calls.size > 0 && !native.isInMemory ? time.realSleep(1) : nextTurn());
      this.emit("turn");
    }
    const at = this.#writes.findIndex(({ answer }) => answer);
    if (at < 0) return;
    this.#writes.splice(at, 1)[0].answer();
    await this.#awaitCluster();
  }

  /** Waits until the server has nothing to do without time or the network. */
  async rest() {
    await this.#awaitCluster();
    for (let polls = 0; polls < QUIET_POLLS && time.wakePolls(); polls++) await this.#awaitCluster();
  }

  /** Lets everything happen that is due within `ms`. */
  async pass(ms = 0) {
    const end = time.now() + ms;
    do await this.rest();
    while (this.links().some((link) => link.deliver()) || time.fireNext(end));
  }

  /** Lets everything happen that takes no time, until `condition` holds. */
  async until(what, condition) {
    const end = time.realNow() + PATIENCE_MS;
    for (await this.pass(); !condition(); await this.pass()) {
      if (time.realNow() > end) throw new Error(`${what} does not end`);
      await time.realSleep(1);
    }
  }

  async finish(promise) {
    let isSettled = false;
    Promise.allSettled([promise]).then(() => (isSettled = true));
    await this.until("a call", () => isSettled);
    return promise;
  }
}

module.exports = { World };
