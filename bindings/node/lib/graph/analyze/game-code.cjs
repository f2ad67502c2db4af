// The game's own functions that one room type can reach, and the keys under which their analyses are remembered.
//
// Invariant: two functions have the same key only if their texts are equal, and all that those name is alike too.
"use strict";

/** @typedef {import("../reflect/home.cjs").Home} Home */

/** @type {WeakMap<Home[], GameCode>} */
const known = new WeakMap();

class GameCode {
  /** @type {Map<unknown, Home>} */
  #byCode;
  /** @type {Map<Home, string>} */
  #keys = new Map();
  #startValues;

  /** @param {Pick<import("./program.cjs").Program, "gameHomes" | "startValues">} program */
  static of(program) {
    if (!known.has(program.gameHomes)) known.set(program.gameHomes, new GameCode(program));
    return /** @type {GameCode} */ (known.get(program.gameHomes));
  }

  /** @param {Pick<import("./program.cjs").Program, "gameHomes" | "startValues">} program */
  constructor({ gameHomes, startValues }) {
    this.homes = gameHomes;
    this.#startValues = startValues;
    this.#byCode = new Map(gameHomes.map((home) => [home.code, home]));
  }

  /** Returns the home of a value, if that is one of the game's functions. @param {unknown} value */
  homeOf(value) {
    return this.#byCode.get(value);
  }

  /** Throws if the function cannot be parsed. @param {Home} home */
  keyOf(home) {
    let key = this.#keys.get(home);
    if (key) return key;
    const { digest, functions } = this.#startValues.lookups.of(home.code);
    const foreign = functions.flatMap((code, at) => (this.#byCode.has(code) ? [] : [at]));
    this.#keys.set(home, (key = `${digest} ${home.shortMax} ${foreign}`));
    return key;
  }
}

exports.GameCode = GameCode;
