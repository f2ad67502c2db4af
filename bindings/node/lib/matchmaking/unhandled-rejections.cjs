// Keeps a call that fails in an outage from ending a Colyseus process.
//
// Games rarely catch errors of the presence, and Colyseus closes all rooms at an unhandled rejection. With Redis, a stall
// of other game processes fails no call, so it must not cost the matches of a healthy process here.
//
// Invariant: other rejections, and programs that listen for `unhandledRejection`, are not affected.
"use strict";

const { interceptEvents } = require("../internals/node/process.cjs");
const { isOutage } = require("../client/bookkeeping.cjs");
const { QuorateError } = require("../error.cjs");
const { warn } = require("../warnings.cjs");

/** Failures within this time share one warning. */
const QUIET_MS = 1_000;

let isWatching = false;
let warnedAt = -Infinity;
/** Further errors that must not end the process, each with the function that reports it. @type {WeakMap<object, () => void>} */
const spared = new WeakMap();

/** @param {any} error */
const isOfOutage = (error) => [error, error?.cause].some((it) => it instanceof QuorateError && isOutage(it));

/** @param {Error} error */
function warnOfRejection(error) {
  if (performance.now() - warnedAt < QUIET_MS) return;
  warnedAt = performance.now();
  warn(
    "QUORATE_UNHANDLED_OUTAGE",
    `a call of the presence or the driver has failed, and nothing catches its error. The code after that call has not run, but the process goes on: ${error.message}`,
  );
}

/** Turns unhandled rejections that an outage has caused into warnings, from now on. */
function surviveOutages() {
  if (isWatching) return;
  isWatching = true;
  // Wrap `process.emit`, because a listener would count as the handler of all rejections.
  interceptEvents((words, emit) => {
    const [name, error] = words;
    if (name !== "unhandledRejection" || process.listenerCount(name) > 0) return emit(...words);
    const report = spared.get(error) ?? spared.get(error?.cause);
    if (report) report();
    else if (isOfOutage(error)) warnOfRejection(error);
    else return emit(...words);
    return true;
  });
}

/** Calls `report` instead of ending the process, if nothing catches `error`. @param {unknown} error @param {() => void} report */
function surviveRejection(error, report) {
  surviveOutages();
  spared.set(Object(error), report);
}

module.exports = { surviveOutages, surviveRejection };
