// Limits the reads that the addon answers on JavaScript's thread. Such a read ends no turn of the event loop, so a loop
// of them would keep all timers and sockets waiting, which it does not with Redis.
//
// Invariant: a turn of the event loop makes direct reads only within `TURN_MS` of its first one.
"use strict";

const { performance } = require("node:perf_hooks");
const { setImmediate } = require("node:timers");

const TURN_MS = 1;

/** When the direct reads of this turn must end, if it has made one. @type {number | undefined} */
let deadline;

const hasReadDirectly = () => deadline !== undefined;

const mayReadDirectly = () => deadline === undefined || performance.now() < deadline;

/** The result of a direct read. The first of a turn starts that turn's time. */
class DirectAnswer {
  /** @param {unknown} value */
  constructor(value) {
    this.value = value;
    if (deadline !== undefined) return;
    deadline = performance.now() + TURN_MS;
    setImmediate(() => (deadline = undefined));
  }
}

exports.DirectAnswer = DirectAnswer;
exports.hasReadDirectly = hasReadDirectly;
exports.mayReadDirectly = mayReadDirectly;
