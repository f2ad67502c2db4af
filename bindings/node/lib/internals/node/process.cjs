// The private members and the patches of `process`.
"use strict";

const { builtinModules } = require("node:module");
const { constants } = require("node:os");
const { intercept } = require("../intercept.cjs");

/** @typedef {import("../intercept.cjs").Handler} Handler */

/** @type {NodeJS.EventEmitter} */
const events = process;

/** Intercepts the process' events. Unlike a listener, this does not count as handling them. @param {Handler} handler */
const interceptEvents = (handler) => intercept(process, "emit", handler);

/** Intercepts the signals that this process sends. @param {Handler} handler */
const interceptKill = (handler) => intercept(process, "kill", handler);

/**
 * Calls `notify` before any code learns how many listeners an event has. Returns the function that ends this.
 *
 * @param {string} event
 * @param {() => void} notify
 */
function watchListenerCount(event, notify) {
  const stops = ["listeners", "listenerCount"].map((method) =>
    intercept(process, method, (words, ask) => {
      if (words[0] === event) notify();
      return ask(...words);
    }),
  );
  return () => stops.forEach((stop) => stop());
}

/** Returns the hooks that restore a signal's default action when its last listener goes. @returns {any[]} */
const signalHooks = () => events.listeners("removeListener").filter(({ name }) => name === "stopListeningIfSignal");

/** Keeps signals from getting their default action back. Returns the function that ends this. */
function suspendSignalHooks() {
  const hooks = signalHooks();
  for (const hook of hooks) events.off("removeListener", hook);
  return () => {
    for (const hook of hooks) {
      events.prependListener("removeListener", hook);
      for (const signal of Object.keys(constants.signals)) hook(signal);
    }
  };
}

/** Returns the modules of Node.js that are loaded already. */
function loadedModules() {
  const loaded = new Set(/** @type {any} */ (process).moduleLoadList);
  return builtinModules
    .filter((name) => name[0] !== "_" && loaded.has(`NativeModule ${name}`))
    .map((name) => require(name));
}

module.exports = {
  interceptEvents,
  interceptKill,
  loadedModules,
  signalHooks,
  suspendSignalHooks,
  watchListenerCount,
};
