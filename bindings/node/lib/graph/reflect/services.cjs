// Recognizes services: objects such as connections, loggers and singletons, which belong to the process. They are not
// saved, and a restored room uses those of its new process.
"use strict";

const { Agent } = require("node:http");
const { Server } = require("node:net");
const { Stream } = require("node:stream");
const { types } = require("node:util");
const { dataOf } = require("./values.cjs");

const CLIENT_DEPTH = 4;

/** @param {unknown} value */
const isConnection = (value) => value instanceof Stream || value instanceof Agent || value instanceof Server;

/** Returns whether an object has a method or a getter, and not just data that a client has named so. @param {object} value @param {string} name */
function hasMethod(value, name) {
  if (!(name in value)) return false;
  for (let holder = value; holder; holder = Object.getPrototypeOf(holder)) {
    const field = Object.getOwnPropertyDescriptor(holder, name);
    if (field) return typeof (field.get ?? field.value) === "function";
  }
  // A proxy answers for itself.
  return true;
}

/** @param {object} value */
const isLogger = (value) => ["child", "info", "warn", "error"].every((method) => hasMethod(value, method));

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
  const has = (/** @type {string} */ method) => hasMethod(value, method);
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

/**
 * Returns whether an object is a singleton: the only instance that its class holds in a static field.
 *
 * @param {any} value
 */
function isSingleton(value) {
  const Class = value.constructor;
  if (typeof Class !== "function") return false;
  // Several static instances, such as `Team.RED` and `Team.BLUE`, are enum-like constants and not singletons.
  const kept = dataOf(Class).filter(([, field]) => field instanceof Class);
  return kept.length === 1 && kept[0][1] === value;
}

module.exports = { isLogger, isService, isSingleton };
