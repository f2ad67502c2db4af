// Checks of the options that the functions of `quorate/colyseus` take. Each throws an error that names the option.
"use strict";

const { QuorateError } = require("../error.cjs");

const SAVE_EVERY_MIN_MS = 20;

/** @param {string} text */
const wrong = (text) => new QuorateError("CONFIG", text);

/** @param {string} call @param {object} rest */
function refuseUnknown(call, rest) {
  const [name] = Object.keys(rest);
  if (name !== undefined) throw wrong(`${call}() has no option '${name}'`);
}

/** @param {string} name @param {number} value @param {number} min */
function checkPeriod(name, value, min) {
  if (value !== 0 && !(Number.isFinite(value) && value >= min))
    throw wrong(`${name} is 0 or at least ${min}, not ${value}`);
}

/** @param {string} name @param {unknown} list @param {string} type @param {string} what */
function checkList(name, list, type, what) {
  if (!Array.isArray(list) || list.some((one) => typeof one !== type || one === null))
    throw wrong(`'${name}' is an array of ${what}`);
}

/** @param {Record<string, unknown>} options */
function checkSwitches(options) {
  for (const [name, value] of Object.entries(options))
    if (typeof value !== "boolean") throw wrong(`${name} is true or false, not ${value}`);
}

module.exports = { SAVE_EVERY_MIN_MS, checkList, checkPeriod, checkSwitches, refuseUnknown, wrong };
