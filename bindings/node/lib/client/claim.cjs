// A claim: exclusive, cluster-wide ownership of a name, together with the state that its last owner saved.
//
// Invariant: each claim has at most one call in flight and one queued save. A newer save replaces the queued one.
"use strict";

const { limitArguments, optionsOf } = require("./arguments.cjs");
const { QuorateError } = require("../error.cjs");

/** @typedef {string | Uint8Array} Data */

/**
 * Refuses what is neither a string nor bytes, which would be saved as "[object Object]".
 *
 * @param {string} what
 * @param {unknown} value
 * @returns {Data}
 */
function data(what, value) {
  if (typeof value === "string" || value instanceof Uint8Array) return value;
  throw new TypeError(`${what} is a string or bytes, not ${value === null ? "null" : typeof value}`);
}

/**
 * Calls an asynchronous method of the native addon.
 *
 * @param {any} shared
 * @param {string} method
 * @param {unknown[]} words
 * @returns {Promise<any>}
 */
function ask(shared, method, ...words) {
  return shared.ask((/** @type {number} */ call) => shared.native[method](call, ...words));
}

class Claim {
  #shared;
  #number;
  #loss = new AbortController();
  /** @type {Promise<unknown>} */
  #last = Promise.resolve();
  /** @type {{ state: Data, isDurable: boolean, done: Promise<void> } | undefined} */
  #waiting;
  /** Whether `release` or `finish` is running or has succeeded. If so, the end of the claim does not abort `lost`. */
  #isEnding = false;
  #hasEnded = false;

  /**
   * @param {any} shared
   * @param {number} number
   * @param {Data} name
   */
  constructor(shared, number, name) {
    this.#shared = shared;
    this.#number = number;
    this.name = name;
    this.epoch = 0;
    /** @type {Buffer | null} */
    this.saved = null;
    this.givenUp = false;
    this.lost = this.#loss.signal;
    shared.responders.set(number, () => {
      shared.responders.delete(number);
      this.#hasEnded = true;
      if (!this.#isEnding) this.#lose();
    });
  }

  /**
   * @param {Data} state
   * @param {{ durable?: boolean }} [options]
   */
  async save(state, options) {
    const isDurable = Boolean(optionsOf("save", options, "durable").durable);
    state = copy(state);
    const waiting = (this.#waiting ??= this.#queueSave(state));
    waiting.state = state;
    waiting.isDurable ||= isDurable;
    try {
      await waiting.done;
    } catch (error) {
      // An ordinary save may share its turn with a durable one, but does not need the store.
      if (isDurable || !(error instanceof QuorateError && error.code === "NOTSTORED")) throw error;
    }
  }

  /** @param {Data} state */
  #queueSave(state) {
    /** @type {{ state: Data, isDurable: boolean, done: Promise<void> }} */
    const waiting = {
      state,
      isDurable: false,
      done: this.#inTurn(() => {
        if (this.#waiting === waiting) this.#waiting = undefined;
        return this.#use(waiting.isDurable ? "save-durable" : "save", waiting.state);
      }),
    };
    return waiting;
  }

  /** @param {Data} [state] */
  async release(state) {
    return this.#end("release", state === undefined ? undefined : copy(state));
  }

  async finish() {
    return this.#end("finish", undefined);
  }

  /**
   * @param {string} verb
   * @param {Data | undefined} state
   */
  #end(verb, state) {
    this.#waiting = undefined;
    return this.#inTurn(async () => {
      if (this.#isEnding) throw this.#error();
      this.#isEnding = true;
      try {
        await this.#use(verb, state);
      } catch (error) {
        this.#isEnding = false;
        if (this.#hasEnded) this.#lose();
        throw error;
      }
    });
  }

  /** @param {() => Promise<void>} call */
  #inTurn(call) {
    const done = this.#last.then(call);
    this.#last = done.catch(() => {});
    return done;
  }

  /**
   * @param {string} verb
   * @param {Data | undefined} state
   */
  async #use(verb, state) {
    const queue = (verb === "save" || verb === "finish") && this.#shared.batchQueue;
    const isOwner = queue
      ? await this.#shared.ask((/** @type {number} */ call) => queue.save(call, this.#number, state))
      : await ask(this.#shared, "useClaim", this.#number, verb, state);
    if (isOwner) return;
    this.#hasEnded = true;
    if (!this.#isEnding) this.#lose();
    throw this.#error();
  }

  /** Returns the number by which the addon knows a claim. @param {object} claim */
  static numberOf(claim) {
    return /** @type {Claim} */ (claim).#number;
  }

  /** Makes a claim's next calls wait for a promise. @param {object} claim @param {Promise<void>} promise */
  static delay(claim, promise) {
    const own = /** @type {Claim} */ (claim);
    own.#last = own.#last.then(() => promise);
  }

  #error() {
    return new QuorateError(
      "LOST",
      `the claim on '${this.name}' with epoch ${this.epoch} has ended; this had no effect`,
    );
  }

  #lose() {
    this.#loss.abort(this.#error());
  }
}

/**
 * Validates a state and copies its bytes, so that the caller cannot modify it while the save is queued.
 *
 * @param {unknown} state
 */
function copy(state) {
  const checked = data("a state", state);
  return typeof checked === "string" ? checked : Buffer.from(checked);
}

/**
 * Claims a name; returns null if it has an owner.
 *
 * @param {any} shared
 * @param {Data} name
 * @param {number | undefined} keepMs
 * @param {boolean} isInternal whether it is a room's, which a trial gets too, and whose saves do not wait for the store
 */
async function claim(shared, name, keepMs, isInternal) {
  data("a name", name);
  if (keepMs !== undefined && !(Number.isSafeInteger(keepMs) && keepMs >= 0))
    throw new RangeError(`keepMs is a whole number from 0, not ${keepMs}`);
  return request(shared, name, (number) => ask(shared, "claim", name, keepMs, number, isInternal));
}

/** Claims the name of a singleton; returns null if it has an owner. @param {any} shared @param {string} name */
const claimSingleton = (shared, name) => request(shared, name, (number) => ask(shared, "claimSingleton", name, number));

/**
 * @param {any} shared
 * @param {Data} name
 * @param {(number: number) => Promise<[number, Buffer | null, boolean] | null>} send asks the addon for the claim
 */
async function request(shared, name, send) {
  const number = shared.next();
  // Create the `Claim` first, because the addon may report its loss before it answers this request.
  const made = new Claim(shared, number, name);
  let granted;
  try {
    granted = await send(number);
  } finally {
    if (!granted) shared.responders.delete(number);
  }
  if (!granted) return null;
  [made.epoch, made.saved, made.givenUp] = granted;
  return made;
}

/**
 * Registers `listener` with the addon, for claims that lose their owner (`vacant`) or for incoming streams (`listen`).
 * Returns a function that unregisters it.
 *
 * @param {any} shared
 * @param {"vacant" | "listen"} method
 * @param {Data} name
 * @param {(...values: any[]) => void} listener
 * @param {...unknown} options further arguments of the method
 */
async function follow(shared, method, name, listener, ...options) {
  const number = shared.next();
  const end = () => {
    shared.responders.delete(number);
    shared.native.endRespond(number);
  };
  shared.responders.set(number, listener);
  await ask(shared, method, name, number, ...options).catch((error) => {
    end();
    throw error;
  });
  return end;
}

/**
 * Returns for each name whether it has an owner, and at least the last `tailLength` bytes of its saved state.
 *
 * @param {any} shared
 * @param {string[]} names
 * @param {number} tailLength
 * @returns {Promise<Array<[boolean, Buffer | null]>>}
 */
function survey(shared, names, tailLength) {
  return ask(shared, "survey", names, tailLength);
}

limitArguments(Claim.prototype, { save: 2, release: 1, finish: 0 });

const numberOfClaim = Claim.numberOf;
const delayClaim = Claim.delay;

module.exports = { ask, claim, claimSingleton, data, delayClaim, follow, numberOfClaim, survey };
