// The counter that Node.js keeps on an emitter's list of the listeners of one event.
//
// It counts the running calls of `emit`, during which the list is copied before a change. Without it, a listener that
// removes itself makes `emit` skip the next. A save leaves it out, and a restore adds it.
"use strict";

const { EventEmitter } = require("node:events");

/** Returns an emitter's lists of listeners. An event with a single listener has none. @param {any} emitter */
const listsOf = (emitter) =>
  Reflect.ownKeys(Object(emitter._events))
    .map((event) => Object.getOwnPropertyDescriptor(emitter._events, event)?.value)
    .filter((list) => Array.isArray(list) && list.every((listener) => typeof listener === "function"));

const [SAMPLE = []] = listsOf(new EventEmitter().on("", Boolean).on("", Boolean));

/** The key of the counter, if this runtime has one. */
const EMITTING = Object.getOwnPropertySymbols(SAMPLE).find(({ description }) => description === "events.emitting");

/** Returns whether an object has such lists. It need not inherit from `EventEmitter`. @param {object} value */
const needsCounters = (value) => EMITTING !== undefined && Object.hasOwn(value, "_eventsCount");

/** Gives the lists of a restored emitter their counters. @param {object} emitter */
function addCounters(emitter) {
  for (const list of listsOf(emitter)) if (EMITTING && !Object.hasOwn(list, EMITTING)) Reflect.set(list, EMITTING, 0);
}

module.exports = { EMITTING, addCounters, needsCounters };
