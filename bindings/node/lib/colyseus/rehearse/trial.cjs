// Restores a room's save in a child process, for `testMove` and `quorate rehearse`. The child runs `trial-process.cjs`,
// and loads either a fresh copy of the game or another build.
//
// Invariant: the child never keeps the test process alive, and exits with it.
"use strict";

const { fork } = require("node:child_process");
const { createRequire } = require("node:module");
const { resolve } = require("node:path");
const { fileURLToPath } = require("node:url");
const { LIB_FOLDER } = require("../../location.cjs");
const { within } = require("../wait.cjs");

/**
 * The environment variable that marks the child, so that it joins no cluster and forks no child of its own. Also the
 * key of the IPC messages.
 */
const VARIABLE = "QUORATE_TRIAL";
/** Placeholders for these variables in a rehearsal, for a game that uses quorate only if one of them is set. */
const NO_FLEET = { QUORATE_URL: `quorate://${"0".repeat(64)}@rehearsal.invalid`, QUORATE_SECRET: "0".repeat(64) };
const ANSWER_MAX_MS = 60_000;
const OUTPUT_MAX = 2_000;

/**
 * @typedef {object} Move
 * @property {undefined} [step]
 * @property {string} name the name of the room type
 * @property {string} className
 * @property {object} options the options for `movable`, for a module that exports only the class
 * @property {object} packages that option of `attach`, for such a module
 * @property {{ db: number, keyPrefix: string }} namespace those options of the driver, for such a module
 * @property {{ roomId: string, bytes: Buffer }} [save] Without it, the process only loads the game.
 */
/** @typedef {{ step: "rehearse", samples: import("./samples.cjs").Sample[], playMs: number }} Rehearsal */
/** @typedef {Move | Rehearsal | { step: "locate" }} Request */
/**
 * Where the game would look for its fleet: the options of its node, and the variables that it has loaded.
 *
 * @typedef {{ options: import("../../../index.js").NodeOptions, variables: Record<string, string> }} Whereabouts
 */
/**
 * @typedef {object} Answer
 * @property {string} [error]
 * @property {string} [release]
 * @property {Whereabouts} [whereabouts]
 * @property {import("./play-copies.cjs").Outcome[]} [outcomes]
 * @property {string[]} [warnings]
 */

/** @type {Map<string, SecondProcess>} */
const processes = new Map();

/** @param {string | URL} file */
const pathOf = (file) => (String(file).startsWith("file:") ? fileURLToPath(file) : resolve(String(file)));

/**
 * Returns the path of `trial-process.cjs` in the quorate that `target` resolves, which may be another version. Falls
 * back to this one.
 *
 * @param {string} target
 */
function programFor(target) {
  const name = "lib/colyseus/trial-process.cjs";
  try {
    return resolve(createRequire(target).resolve("quorate/package.json"), "..", name);
  } catch {
    return resolve(LIB_FOLDER, "..", name);
  }
}

class SecondProcess {
  #output = "";
  /** @type {Promise<unknown>} */
  #last = Promise.resolve();

  /** Returns the child process for the module `target`, and starts it on first use. @param {string} target */
  static of(target) {
    if (!processes.has(target)) processes.set(target, new SecondProcess(target));
    return /** @type {SecondProcess} */ (processes.get(target));
  }

  /** @param {string} target @param {string[]} [words] the game's own arguments @param {NodeJS.ProcessEnv} [variables] */
  constructor(target, words = [], variables = process.env) {
    this.target = target;
    const env = Object.entries(variables).filter(
      ([name, value]) =>
        value === Reflect.get(NO_FLEET, name) || !/^(QUORATE_(URL|SECRET|DATA_DIR)|NODE_TEST_CONTEXT)$/.test(name),
    );
    this.child = fork(programFor(target), [target, ...words], {
      env: { ...Object.fromEntries(env), [VARIABLE]: "1" },
      // Keep flags such as loaders, so that the child can load TypeScript if this process can.
      execArgv: process.execArgv.filter((word) => !/^--(test|inspect|watch)/.test(word)),
      serialization: "advanced",
      stdio: ["ignore", "ignore", "pipe", "ipc"],
    });
    this.child.stderr?.on("data", (text) => (this.#output = (this.#output + text).slice(-OUTPUT_MAX)));
    for (const handle of /** @type {any[]} */ ([this.child, this.child.channel, this.child.stderr])) handle?.unref();
    /** @type {Promise<Answer>} */
    this.ended = new Promise((done) => {
      const end = () => done({ error: `${target} has ended in a second process:\n${this.#output}` });
      this.child.on("close", end).on("error", end);
    });
  }

  /** @param {Request} request @param {number} [extraMs] how much longer than usual it may take @returns {Promise<Answer>} */
  ask(request, extraMs = 0) {
    const ms = ANSWER_MAX_MS + extraMs;
    const exchange = async () => {
      const { promise: answered, resolve } = Promise.withResolvers();
      // Ignore other IPC messages, such as those that the game sends for PM2.
      const hear = (/** @type {any} */ message) => message?.[VARIABLE] && resolve(message[VARIABLE]);
      this.child.on("message", hear).send({ [VARIABLE]: request }, () => {});
      // Keep the event loop alive while waiting, because the child's handles are unref'd.
      const alive = setInterval(() => {}, ANSWER_MAX_MS);
      const answer = await within(Promise.race([answered, this.ended]), ms);
      clearInterval(alive);
      this.child.off("message", hear);
      if (!answer) this.child.kill("SIGKILL");
      return answer ?? { error: `a second process with ${this.target} does not answer within ${ms / 1000} s` };
    };
    return (this.#last = this.#last.then(exchange));
  }
}

exports.NO_FLEET = NO_FLEET;
exports.SecondProcess = SecondProcess;
exports.VARIABLE = VARIABLE;
exports.pathOf = pathOf;
