// Changes flags of V8 while the process runs, on the runtimes where that was tested.
"use strict";

const v8 = require("node:v8");
const { isMainThread } = require("node:worker_threads");

/** That of Node.js 26. An intrinsic aborts the process on an argument that its version does not expect. */
const TESTED_V8 = /^14\.6\./;

function maySetFlags() {
  const { bun, deno, electron, v8: version } = process.versions;
  // All threads share V8's flags, and changing a frozen one aborts the process.
  const isAllowed = isMainThread && !bun && !deno && !electron && !/freeze.flags/.test(process.execArgv.join());
  return isAllowed && TESTED_V8.test(version);
}

/**
 * Runs work that happens once. For such code, inlining costs the optimizing compiler more time than it saves.
 * The analysis of a game runs in this way, and the flag is restored before the server listens.
 *
 * @param {() => Promise<void>} work
 */
async function withoutInlining(work) {
  if (!maySetFlags() || /turbo.inlining/.test(process.execArgv.join())) return work();
  v8.setFlagsFromString("--no-turbo-inlining");
  try {
    return await work();
  } finally {
    v8.setFlagsFromString("--turbo-inlining");
  }
}

module.exports = { TESTED_V8, maySetFlags, withoutInlining };
