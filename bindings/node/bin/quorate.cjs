#!/usr/bin/env node
// `npx quorate`: status, doctor, keygen, backup, restore, recover and chaos.
// The addon shares these commands with the `quorate` program.
"use strict";

const { entriesOf } = require("../lib/variables.cjs");

/** @returns {number} the exit code */
function main() {
  /** @type {{ runCommandLine?: (words: string[], variables: string[][]) => number }} */
  const addon = require("../lib/native.cjs");
  if (!addon.runCommandLine)
    throw new Error(
      `these commands need the addon for ${require("../lib/platform.cjs").platform}, which is not installed`,
    );
  // On a signal, `chaos` stops the processes that it has started. Node.js would exit before that by default, so install
  // empty handlers.
  if (process.argv[2] === "chaos") for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => {});
  // `testing.cjs` passes the game's NODE_OPTIONS under another name, so that they apply to the game's processes but not
  // to this one.
  if (process.env.QUORATE_GAME_NODE_OPTIONS) process.env.NODE_OPTIONS = process.env.QUORATE_GAME_NODE_OPTIONS;
  return addon.runCommandLine(process.argv.slice(2), entriesOf(process.env));
}

try {
  process.exitCode = main();
} catch (error) {
  console.error(`quorate: ${error instanceof Error ? error.message : error}`);
  process.exitCode = 1;
}
