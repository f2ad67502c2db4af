// Reads the wrapper that `EventEmitter.once` puts around a listener.
//
// The wrapper is a closure. A save has it as `onceWrapper`, bound to a record of its state. That is the form of
// Node.js 22, which stored saves have.
"use strict";

const { EventEmitter } = require("node:events");
const { scopesOfEach } = require("./inspector.cjs");

/** @typedef {{ fired: boolean, wrapFn: any, target: EventEmitter, type: string | symbol, listener: Function }} State */

const VARIABLES = ["fired", "wrapper", "target", "type", "listener"];
const { toString } = Function.prototype;
const [SAMPLE] = new EventEmitter().once("", () => {}).rawListeners("");
const SAMPLE_TEXT = toString.call(SAMPLE);

// Saves name a task by its function. A minifier keeps the name of a method.
const { onceWrapper } = {
  /** @this {State} @param {unknown[]} args */
  onceWrapper(...args) {
    if (this.fired) return undefined;
    this.fired = true;
    this.target.removeListener(this.type, this.wrapFn);
    return Reflect.apply(this.listener, this.target, args);
  },
};

/** Returns whether a function has the code of a wrapper. @param {Function} callback */
const looksLikeOnce = (callback) => toString.call(callback) === SAMPLE_TEXT;

/** @type {string | undefined} */
let scriptId;

/**
 * Returns a copy of the state of each such closure, or undefined for one that Node.js has not made or that has other
 * variables. The order of the fields is that of stored saves.
 *
 * @param {Function[]} callbacks
 * @returns {Array<State | undefined>}
 */
function statesOfEach(callbacks) {
  scriptId ??= scopesOfEach([SAMPLE])[0].location?.scriptId;
  return scopesOfEach(callbacks).map(({ scopes, location }) => {
    const variables = scopes[0]?.object ?? {};
    if (location?.scriptId !== scriptId || !VARIABLES.every((name) => Object.hasOwn(variables, name))) return undefined;
    const { fired, wrapper, target, type, listener } = variables;
    return { fired, wrapFn: wrapper, target, type, listener };
  });
}

/** Returns whether the wrappers of this runtime have the known variables. */
const canReadOnce = () => statesOfEach([SAMPLE])[0] !== undefined;

module.exports = { canReadOnce, looksLikeOnce, onceWrapper, statesOfEach };
