// Keeps the addon's answers and messages from holding up the event loop.
//
// If the next batch arrives while the program handles the last one, Node.js calls the addon's callback again at once, up
// to a thousand times. No timer or socket would be served meanwhile.
"use strict";

const { performance } = require("node:perf_hooks");
const { scheduler } = require("node:timers/promises");

/**
 * Returns a function that calls `callback`. A further call in the same turn of the event loop waits until the sockets
 * have been served. So does every call on Bun and Deno, which do not count their turns.
 *
 * @param {() => void} callback
 */
function oncePerTurn(callback) {
  /** @type {number | undefined} */
  let lastTurn;
  return () => {
    const turn = performance.nodeTiming?.uvMetricsInfo?.loopCount;
    // Mock timers replace `setImmediate`, and the addon would never call again after a lost call.
    if (turn === lastTurn) return void scheduler.yield().then(callback);
    lastTurn = turn;
    callback();
  };
}

exports.oncePerTurn = oncePerTurn;
