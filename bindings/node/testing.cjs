// `quorate/testing`: a game's real processes, on a network that a test can cut. `testing.d.ts` documents the calls.
//
// A child process, `quorate chaos --control`, runs the game's processes and relays the packets between them. This file
// sends it commands, called steps. So a test that blocks its event loop delays no packet, and one that is killed leaves
// nothing running.
"use strict";

const { spawn } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { renameSync, rmSync, writeFileSync } = require("node:fs");
const { tmpdir } = require("node:os");
const { join } = require("node:path");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { FAULTS, VARIABLE } = require("./lib/colyseus/faults/injected.cjs");

const LOG_LENGTH_MAX = 1_000_000;
const LOG_LINES_IN_ERROR = 40;
const POLL_INTERVAL_MS = 50;

/** @typedef {import("./testing.js").FleetOptions} FleetOptions */

class Fleet {
  /** @type {number[]} */
  ports = [];
  log = "";
  #child;
  #answers;
  #timeoutMs;
  /** @type {Promise<unknown>} the child's exit code, or the error of its start */
  #ended;
  /** @type {Promise<unknown>} */
  #lastStep = Promise.resolve();
  #waiters = 0;
  /** @type {import("./lib/colyseus/faults/injected.cjs").Bug[]} */
  #bugs = [];
  #bugsFile = join(tmpdir(), `quorate-bugs-${randomUUID()}`);

  /** @param {string[]} command @param {FleetOptions} options */
  constructor(command, options) {
    const { machines = 3, timeoutMs = 60_000, waitForPort = true, urlOptions, rngSeed, ...others } = options;
    const { waitForNodes = true, cwd, env, verbose, ...unknown } = others;
    if (!Array.isArray(command) || command.length === 0)
      throw new TypeError('the command must be an array, such as ["node", "server.mjs"]');
    for (const name of Object.keys(unknown)) throw new TypeError(`${name} is not an option of a test fleet`);
    const words = ["chaos", "--control", `--machines=${machines}`, `--timeout=${timeoutMs}ms`];
    if (waitForPort) words.push("--wait-for-port");
    if (!waitForNodes) words.push("--without-nodes");
    if (urlOptions) words.push(`--url-options=${urlOptions}`);
    if (rngSeed !== undefined) words.push(`--rng-seed=${rngSeed}`);
    // Pass NODE_OPTIONS under another name, so that they apply only to the game's processes. A module preloaded into
    // the child could print to its stdout, and corrupt the answers.
    const nodeOptions = { ...process.env, ...env }.NODE_OPTIONS;
    const child = spawn(process.execPath, [join(__dirname, "bin/quorate.cjs"), ...words, "--", ...command], {
      cwd,
      env: {
        ...process.env,
        ...env,
        NODE_OPTIONS: undefined,
        QUORATE_GAME_NODE_OPTIONS: nodeOptions,
        [VARIABLE]: this.#bugsFile,
      },
    });
    this.#child = child;
    this.#timeoutMs = timeoutMs;
    this.#ended = new Promise((resolve) => child.once("close", resolve).once("error", resolve));
    this.#answers = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
    // Ignore write errors. If the child has exited, `#answer` reports that.
    child.stdin.on("error", () => {});
    child.stderr.setEncoding("utf8").on("data", (text) => {
      this.log = (this.log + text).slice(-LOG_LENGTH_MAX);
      if (verbose) process.stderr.write(text);
    });
  }

  /** @param {string[]} command @param {FleetOptions} [options] */
  static async start(command, options = {}) {
    const fleet = new Fleet(command, options);
    try {
      fleet.ports = await fleet.#answer();
      await fleet.settle();
      return fleet;
    } catch (error) {
      // Closing could only report the same failure again.
      await fleet.close().catch(() => {});
      throw error;
    }
  }

  /** @param {number} machine */
  url(machine, path = "") {
    if (!this.ports[machine])
      throw new RangeError(`there is no machine ${machine}; the fleet has 0 to ${this.ports.length - 1}`);
    return `http://127.0.0.1:${this.ports[machine]}${path}`;
  }

  /** @param {number} machine */
  isolate = (machine) => this.#step({ isolate: machine });
  /** @param {number[]} one @param {number[]} other */
  cut = (one, other) => this.#step({ cut: [one, other] });
  /** @param {number[]} from @param {number[]} to */
  cutOneWay = (from, to) => this.#step({ cutOneWay: [from, to] });
  /** @param {number[]} one @param {number[]} other @param {number} delayMs */
  delay = (one, other, delayMs) => this.#step({ delay: [one, other, delayMs] });
  /** @param {number[]} one @param {number[]} other @param {number} share */
  lose = (one, other, share) => this.#step({ lose: [one, other, share] });
  heal = () => this.#step("heal");
  /** @param {number} machine */
  kill = (machine) => this.#step({ kill: machine });
  /** @param {number} machine */
  stop = (machine) => this.#step({ stop: machine });
  /** @param {number} machine */
  restart = (machine) => this.#step({ restart: machine });
  /** @param {number} machine */
  stall = (machine) => this.#step({ stall: machine });
  /** @param {number} machine */
  resume = (machine) => this.#step({ resume: machine });
  settle = () => this.#step("settle");

  /** @param {string} roomId @param {keyof typeof FAULTS} fault @param {{ message?: string | number }} [options] */
  async breakRoom(roomId, fault, { message, ...unknown } = {}) {
    if (typeof roomId !== "string") throw new TypeError("breakRoom needs the id of a room");
    if (!Object.hasOwn(FAULTS, fault))
      throw new TypeError(`a room's fault is one of ${Object.keys(FAULTS).join(", ")}, not ${fault}`);
    for (const name of Object.keys(unknown)) throw new TypeError(`${name} is not an option of breakRoom`);
    await this.#lastStep;
    this.#bugs.push({ roomId, fault, message });
    writeFileSync(`${this.#bugsFile}.new`, JSON.stringify(this.#bugs), { flag: "wx" });
    renameSync(`${this.#bugsFile}.new`, this.#bugsFile);
  }

  /** @param {() => unknown} condition */
  async until(condition) {
    let isLate = false;
    let timer;
    let cause;
    const deadline = new Promise((resolve) => (timer = setTimeout(resolve, this.#timeoutMs)));
    deadline.then(() => (isLate = true));
    while (!isLate) {
      try {
        const value = await Promise.race([condition(), deadline]);
        if (value) {
          clearTimeout(timer);
          return value;
        }
      } catch (error) {
        cause = error;
      }
      await sleep(POLL_INTERVAL_MS);
    }
    throw this.#error(`not within ${this.#timeoutMs} ms: ${condition}`, cause);
  }

  async close() {
    // The processes that a broken room has ended are no failure of the fleet.
    if (this.#bugs.splice(0).length > 0) {
      await Promise.allSettled(this.ports.map((_, machine) => this.kill(machine)));
      rmSync(this.#bugsFile, { force: true });
    }
    this.#child.stdin.end();
    if ((await this.#keepAlive(this.#ended)) !== 0) throw this.#error("the fleet has failed");
  }

  /** @param {string | object} step */
  #step(step) {
    const line = `${JSON.stringify(step)}\n`;
    const answer = this.#lastStep.then(() => {
      this.#child.stdin.write(line);
      return this.#answer();
    });
    this.#lastStep = answer.catch(() => {});
    return this.#keepAlive(answer);
  }

  async #answer() {
    const line = await this.#answers.next();
    if (line.done) throw this.#error(`the fleet has ended with ${await this.#ended}`);
    const { value, error } = JSON.parse(line.value);
    if (error) throw this.#error(error);
    return value ?? undefined;
  }

  /**
   * Lets the child keep this process alive only while a call waits for it. A test that fails before `close` then
   * ends, and the child with it.
   *
   * @template T
   * @param {Promise<T>} promise
   */
  async #keepAlive(promise) {
    /** @type {any[]} */
    const handles = [this.#child, ...this.#child.stdio];
    if (this.#waiters++ === 0) handles.forEach((handle) => handle.ref?.());
    try {
      return await promise;
    } finally {
      if (--this.#waiters === 0) handles.forEach((handle) => handle.unref?.());
    }
  }

  /** @param {string} text @param {unknown} [cause] */
  #error(text, cause) {
    const lines = this.log.trimEnd().split("\n").slice(-LOG_LINES_IN_ERROR);
    return new Error([text, ...lines].join("\n"), cause ? { cause } : {});
  }
}

module.exports = { Fleet };
