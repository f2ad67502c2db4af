// Recognizes the objects that each process has for itself, because they stand for something outside of it.
"use strict";

const { Agent } = require("node:http");
const { Server } = require("node:net");
const { Stream } = require("node:stream");
const { types } = require("node:util");
const { dataOf } = require("./values.cjs");

const CLIENT_DEPTH = 4;

/** @param {unknown} value */
const isConnection = (value) => value instanceof Stream || value instanceof Agent || value instanceof Server;

/** @param {object} value */
const isLogger = (value) => ["child", "info", "warn", "error"].every((method) => method in value);

/**
 * Returns whether an object is a connection, a client that holds one, a logger or a formatter.
 *
 * @param {any} value
 * @param {(value: object) => boolean} isData whether to look inside an object
 */
function isService(value, isData) {
  if (
    isConnection(value) ||
    String(value[Symbol.toStringTag]).startsWith("Intl.") ||
    value instanceof TextEncoder ||
    value instanceof TextDecoder
  )
    return true;
  const has = (/** @type {string} */ method) => method in value;
  if (isLogger(value)) return true;
  if (!["on", "connect"].every(has) || !["close", "end", "quit", "disconnect"].some(has)) return false;
  let level = [/** @type {any} */ (value)];
  for (let depth = 0; depth < CLIENT_DEPTH; depth++) {
    const fields = level.flatMap(dataOf);
    // A client that has not connected yet has only an address.
    if (fields.some(([key, field]) => isConnection(field) || /^(host|hosts|url|connectionString)$/.test(key)))
      return true;
    level = [...new Set(fields.map(([, field]) => field))].filter(
      (field) => typeof field === "object" && field && !types.isProxy(field) && isData(field),
    );
  }
  return false;
}

/** Returns whether an object is the instance that its class keeps for the whole process. @param {any} value */
function isSingleton(value) {
  const Class = value.constructor;
  if (typeof Class !== "function") return false;
  // A class that keeps several of its instances, as `Team.RED` and `Team.BLUE`, has constants.
  const kept = dataOf(Class).filter(([, field]) => field instanceof Class);
  return kept.length === 1 && kept[0][1] === value;
}

module.exports = { isLogger, isService, isSingleton };
