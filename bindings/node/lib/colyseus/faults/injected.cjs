// Gives a room the bug that a test has asked for with `Fleet.breakRoom` of `quorate/testing`.
//
// The test lists its bugs in a file, which each of its processes reads. So a bug follows its room, as a real one does.
// Invariant: nothing here runs without the variable that only a test fleet sets.
"use strict";

const { existsSync, readFileSync } = require("node:fs");
const { running } = require("../tasks/running.cjs");

const VARIABLE = "QUORATE_TEST_FAULTS";
const LOOK_MS = 200;

const FAULTS = {
  loop() {
    for (;;) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  },
  exit: () => process.exit(1),
  crash: () => process.kill(process.pid, "SIGSEGV"),
  heap() {
    for (const all = []; ;) all.push(Array.from({ length: 10_000 }, Math.random));
  },
};

/** @typedef {{ roomId: string, fault: keyof typeof FAULTS, message?: string | number }} Bug */

/** @param {string} file @returns {Bug[]} */
const readBugs = (file) => (existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : []);

/**
 * Returns the function that stops this.
 *
 * @param {ReadonlyMap<string, { status: import("../room/status.cjs").RoomStatus, activity: import("../tasks/activity.cjs").Activity }>} matches
 */
function injectFaults(matches) {
  const file = process.env[VARIABLE];
  if (!file) return () => {};
  const run = (/** @type {string | number | undefined} */ type, /** @type {string | undefined} */ only) => {
    for (const { roomId, fault, message } of readBugs(file)) {
      const match = message === type && (only ?? roomId) === roomId ? matches.get(roomId) : undefined;
      if (match?.status.isOpen && !match.activity.isPaused) match.activity.run(`the test's ${fault}`, FAULTS[fault]);
    }
  };
  const timer = setInterval(() => run(undefined, undefined), LOOK_MS).unref();
  running.beforeMessage = run;
  return () => {
    clearInterval(timer);
    running.beforeMessage = undefined;
  };
}

module.exports = { FAULTS, VARIABLE, injectFaults };
