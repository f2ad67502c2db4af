// Checks the arguments of a `Node`, so that a mistake fails at the call and not later in a callback or in stored data.
// A presence takes whatever `RedisPresence` takes, except for arguments that a write would drop.
// Invariant: a value with a meaningful `toString`, such as a number or a date, is accepted.
"use strict";

/** @param {unknown} value */
const kind = (value) => (value === null ? "null" : Array.isArray(value) ? "array" : typeof value);

/** @param {string} what @param {unknown} value */
function checkFunction(what, value) {
  if (typeof value !== "function") throw new TypeError(`${what} must be a function, not ${kind(value)}`);
}

/** Refuses what would be sent as "[object Object]", or as source code. @param {string} what @param {unknown} value */
function checkData(what, value) {
  if (typeof value === "string" || value instanceof Uint8Array) return;
  if (Number.isNaN(value)) throw new TypeError(`${what} is NaN`);
  const isOpaque = kind(value) === "object" && [undefined, Object.prototype.toString].includes(Object(value).toString);
  if (
    isOpaque ||
    Array.isArray(value) ||
    ArrayBuffer.isView(value) ||
    typeof value === "function" ||
    typeof value === "symbol"
  ) {
    throw new TypeError(
      `${what} must be a string, a number or bytes, not ${kind(value)}; JSON.stringify makes a string`,
    );
  }
}

/** @param {string} what @param {unknown} value */
function checkName(what, value) {
  if (value === undefined || value === null) throw new TypeError(`${what} must be a string, not ${value}`);
  checkData(what, value);
}

/** @param {unknown} channel @param {unknown} payload */
function checkMessage(channel, payload) {
  checkName("a channel", channel);
  checkData("a payload", payload);
}

/** @param {unknown} word */
const checkWord = (word) => checkName("an argument of a command", word);

/** @param {unknown} words */
function checkCommand(words) {
  if (!Array.isArray(words)) throw new TypeError(`a command must be an array of words, not ${kind(words)}`);
  if (1 in words && words[1] === undefined) throw new TypeError(`the first argument of ${words[0]} is undefined`);
  words.forEach((word) => (Array.isArray(word) ? word.forEach(checkWord) : checkWord(word)));
}

/** @param {string} what @param {unknown} value */
function checkMilliseconds(what, value) {
  if (typeof value !== "number" || !(value >= 0 && value < 2 ** 32)) {
    throw new RangeError(`${what} must be a number from 0 to ${2 ** 32 - 1}, not ${String(value)}`);
  }
}

/**
 * Validates and returns the options object of `call`.
 *
 * @param {string} call
 * @param {unknown} options
 * @param {string[]} known
 * @returns {Record<string, any>}
 */
function optionsOf(call, options, ...known) {
  if (options === undefined) return {};
  if (kind(options) !== "object") throw new TypeError(`the options of ${call} must be an object, not ${kind(options)}`);
  const unknown = Object.keys(Object(options)).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`${call} has no option ${unknown}; it has ${known.join(", ")}`);
  return Object(options);
}

/** Returns whether arguments end with the item, its place and its collection, as `map` and `forEach` pass them. @param {any[]} given */
function isFromIteration(given) {
  const [item, place, all] = given.slice(-3);
  if (given.length < 3) return false;
  if (Array.isArray(all)) return Number.isInteger(place) && all[place] === item;
  return (all instanceof Set && place === item) || (all instanceof Map && all.get(place) === item);
}

/**
 * Returns an error if a call has more than `count` arguments. Those that an iteration adds do not count.
 *
 * @param {string} call
 * @param {ArrayLike<unknown>} all
 * @param {number} count
 */
function surplusOf(call, all, count) {
  if (all.length <= count) return undefined;
  const given = Array.from(all);
  if (given.slice(count, isFromIteration(given) ? -2 : undefined).every((it) => it === undefined)) return undefined;
  return new TypeError(`${call} takes ${count === 1 ? "1 argument" : `${count} arguments`} at most, not ${all.length}`);
}

/**
 * Makes methods that return a promise reject surplus arguments, and arrays, which a command would spread over the places
 * of other arguments. `counts` has how many each method takes. With `Infinity`, it takes any number, and arrays too.
 *
 * @param {any} prototype
 * @param {Record<string, number>} counts
 */
function limitArguments(prototype, counts) {
  for (const [name, count] of Object.entries(counts)) {
    const method = prototype[name];
    const { [name]: checked } = {
      /** @param {any[]} given */
      [name](...given) {
        const isIterated = given.length >= 3 && typeof given.at(-1) === "object" && isFromIteration(given);
        if (isIterated && count === Infinity)
          return Promise.reject(new TypeError(`${name} has got the index and the collection of an iteration too`));
        if (isIterated) given.length -= 2;
        const hasArray = count !== Infinity && name !== "transaction" && given.some(Array.isArray);
        const error = hasArray ? new TypeError(`${name} takes no array`) : surplusOf(name, given, count);
        return error ? Promise.reject(error) : method.apply(this, given);
      },
    };
    Object.defineProperty(prototype, name, { value: checked, writable: true, configurable: true });
  }
}

/** Throws if a call has more than `count` arguments. @param {string} call @param {ArrayLike<unknown>} given @param {number} count */
function checkCount(call, given, count) {
  const error = surplusOf(call, given, count);
  if (error) throw error;
}

module.exports = {
  checkCommand,
  checkCount,
  checkData,
  checkFunction,
  checkMessage,
  checkMilliseconds,
  checkName,
  limitArguments,
  optionsOf,
  surplusOf,
};
