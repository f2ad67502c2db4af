// Tells a process that is slow from one that is dead, when the cluster only sees that both are silent.
//
// A process opens a *sign*: a TCP port at which its node's thread answers with one word (see `src/life_sign.rs`). The
// kernel accepts connections even while the process is stopped, and refuses them once it has died.
//
// The sign uses TCP because over UDP a stopped process looks like a dead machine. It delays only the restore of rooms
// and the answers of Socket.IO, so the cluster's sessions keep their meaning. The price is one more open port, and up
// to 250 ms more before the rooms of a dead machine are restored.
//
// Invariant: a sign only ever makes a caller wait longer. Where none can be read, the process counts as dead.
"use strict";

const { connect } = require("node:net");
const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { ask } = require("./claim.cjs");

/** How long a connection may take, and then its answer. Voters are within 200 ms of each other. */
const WAIT_MS = 250;
/** How long an answer is reused. */
const FRESH_MS = 200;
/** How long an unreachable sign is not tried again, because each try costs its caller `WAIT_MS`. */
const UNREACHABLE_MS = 5_000;
/** When TCP begins to check that the machine of a stopped process is still there. */
const KEEP_ALIVE_MS = 2_000;
const ANSWER_LENGTH_MAX = 64;
const ANSWERS = ["running", "blocked", "waking", "hung"];

/** @typedef {{ host: string, port: number, node: string, limitMs: number }} Sign */
/**
 * - `running`: its JavaScript runs.
 * - `blocked`: its event loop is blocked. After `limitMs`, it is `hung`.
 * - `stopped`: the process exists, but none of its threads runs. After `limitMs`, it is `frozen`.
 * - `waking`: it has just come back from being stopped or hung, and may still be rejoining the cluster.
 * - `gone`: the sign is closed.
 * - `unreachable`: its machine does not answer, or it has no sign.
 *
 * @typedef {"running" | "blocked" | "hung" | "stopped" | "frozen" | "waking" | "gone" | "unreachable"} State
 */

/** One connection to a sign. It stays open while the process is stopped, and so sees it wake or die. */
class Probe {
  /** @type {State | undefined} */
  #state;
  #isConnected = false;
  #startedAt = performance.now();
  #sign;
  /** @type {Promise<unknown>} */
  #judged;

  /** @param {Sign} sign @param {(state: State) => void} onEnd */
  constructor(sign, onEnd) {
    this.#sign = sign;
    const socket = connect({ host: sign.host, port: sign.port, keepAlive: true, keepAliveInitialDelay: KEEP_ALIVE_MS });
    let text = "";
    socket.unref().setEncoding("latin1");
    socket.on("connect", () => (this.#isConnected = true));
    socket.on("data", (more) => (text += more).length > ANSWER_LENGTH_MAX && socket.destroy());
    socket.on("error", (/** @type {NodeJS.ErrnoException} */ { code }) => {
      // After a long turn of the event loop, `#awaitSilence` ends between this event and `close`.
      if (code === "ECONNREFUSED") this.#state ??= "gone";
      else if (code !== "ECONNRESET") this.#state = "unreachable";
    });
    const closed = new Promise((resolve) => socket.once("close", resolve)).then(() => {
      // Another program may have got the port of a dead process.
      const answer = /** @type {State | undefined} */ (ANSWERS.find((word) => text === `${sign.node} ${word}\n`));
      onEnd((this.#state ??= answer ?? "gone"));
    });
    this.#judged = Promise.race([closed, this.#awaitSilence(socket)]);
  }

  /** @param {import("node:net").Socket} socket */
  async #awaitSilence(socket) {
    // The extra turn reads what has arrived while this process' own event loop was blocked.
    const wait = () => sleep(WAIT_MS, undefined, { ref: false }).then(() => nextTurn());
    await wait();
    if (this.#isConnected) return wait();
    this.#state ??= "unreachable";
    socket.destroy();
  }

  /** @returns {Promise<State>} */
  async read() {
    await this.#judged;
    return this.#state ?? (performance.now() - this.#startedAt < this.#sign.limitMs ? "stopped" : "frozen");
  }
}

/** Checks a sign that comes from the cluster's state. @param {Sign | undefined} sign @returns {sign is Sign} */
const isSign = (sign) =>
  typeof sign?.host === "string" && Number.isInteger(sign.port) && sign.port > 0 && sign.port < 2 ** 16;

/** The latest probe of each sign, which all its readers share. @type {Map<string, Probe>} */
const probes = new Map();

/**
 * Returns the state of the process that has opened a sign. Takes one round trip or two, and at most half a second.
 * Never rejects.
 *
 * @param {Sign | undefined} sign
 * @returns {Promise<State>}
 */
async function readSign(sign) {
  if (!isSign(sign)) return "unreachable";
  const key = `${sign.node} ${sign.port}`;
  const forget = (/** @type {State} */ state) =>
    sleep(state === "unreachable" ? UNREACHABLE_MS : FRESH_MS, undefined, { ref: false }).then(() =>
      probes.delete(key),
    );
  const probe = probes.get(key) ?? new Probe(sign, forget);
  probes.set(key, probe);
  return probe.read();
}

/** Returns whether a process is held up, but within its limit. @param {State | undefined} state */
const isStalled = (state) => state === "blocked" || state === "stopped" || state === "waking";

/**
 * Opens a sign for this process. There is none if the node's address belongs to another machine, as behind a NAT.
 *
 * @param {any} shared
 * @returns {Promise<{ sign: Sign | undefined, close: () => void }>}
 */
async function openSign(shared) {
  const { native } = shared;
  const number = shared.next();
  const close = () => native.endRespond(number);
  const opened = await ask(shared, "openSign", number).catch((error) => {
    close();
    throw error;
  });
  const [host, port, node, limitMs] = opened ?? [];
  return { sign: opened ? { host, port, node, limitMs } : undefined, close };
}

module.exports = { isSign, isStalled, openSign, readSign };
