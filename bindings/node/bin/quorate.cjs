#!/usr/bin/env node
// `npx quorate`: status, doctor, keygen, cli, proxy, monitor, keys, backup, restore, recover, reset, chaos and rehearse.
// The addon shares all but the last with the `quorate` program.
"use strict";

const { entriesOf, readEnvFile } = require("../lib/process/variables.cjs");

/** The variables that are taken from a `.env` file. */
const SETTING = /^(QUORATE_|AWS_|SSL_CERT_|TMPDIR$|XDG_STATE_HOME$)/;

/** The commands that take their fleet from a `.env` file, as the game does. */
const READS_FILE = ["status", "doctor", "cli", "proxy", "monitor", "keys", "backup"];
/** The commands that replace or delete a whole state. A file must not redirect them to a real fleet. */
const IGNORES_FILE = ["restore", "recover", "reset"];

/** Returns the value that chooses the fleet. An empty one chooses none. @param {NodeJS.ProcessEnv} variables */
const fleetOf = ({ QUORATE_URL, QUORATE_SECRET }) => QUORATE_URL || (QUORATE_SECRET ?? QUORATE_URL);

/**
 * Returns the environment of a command. Most commands add the settings of the `.env` file that the game would load.
 *
 * @param {string[]} words
 * @returns {NodeJS.ProcessEnv}
 */
function environment([command, ...flags]) {
  const { env } = process;
  const hasTarget = env.QUORATE_TEST_FLEET || flags.some((flag) => /quorate:\/\/|^--http\b/.test(flag));
  if (hasTarget || ![...READS_FILE, ...IGNORES_FILE].includes(command)) return env;
  for (const file of [`.env.${env.NODE_ENV || "development"}`, ".env"]) {
    const found = readEnvFile(".", file);
    const names = Object.keys(found).filter((name) => SETTING.test(name) && found[name] && env[name] === undefined);
    // The store and the credentials in the file belong to the fleet that it names.
    const isOtherFleet = fleetOf(found) && fleetOf(env) !== undefined && fleetOf(found) !== fleetOf(env);
    if (isOtherFleet || !names.some((name) => /^QUORATE_(URL|SECRET|STORE|RENDEZVOUS)$/.test(name))) continue;
    if (IGNORES_FILE.includes(command)) {
      console.error(`quorate: ${command} does not read ${file}; export its variables if you mean that fleet`);
      return env;
    }
    console.error(`quorate: using ${names.join(", ")} from ${file}`);
    return { ...env, ...Object.fromEntries(names.map((name) => [name, found[name]])) };
  }
  return env;
}

/** @returns {number} the exit code */
function runInAddon() {
  /** @type {{ runCommandLine: (words: string[], variables: string[][]) => number }} */
  const addon = require("../lib/native.cjs");
  // On a signal, `chaos` stops the processes that it has started. Node.js would exit before that by default, so install
  // empty handlers.
  if (process.argv[2] === "chaos") for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => {});
  // `testing.cjs` passes the game's NODE_OPTIONS under another name, so that they apply to the game's processes but not
  // to this one.
  if (process.env.QUORATE_GAME_NODE_OPTIONS) process.env.NODE_OPTIONS = process.env.QUORATE_GAME_NODE_OPTIONS;
  const words = process.argv.slice(2);
  const code = addon.runCommandLine(words, entriesOf(environment(words)));
  if (words.length === 1 && ["help", "--help", "-h"].includes(words[0]))
    console.log("\nFor a Colyseus game, `quorate rehearse` tries a new release on the running matches.");
  return code;
}

async function main() {
  const [command, ...words] = process.argv.slice(2);
  return command === "rehearse" ? require("../lib/colyseus/rehearse/command.cjs").rehearse(words) : runInAddon();
}

main().then(
  (code) => (process.exitCode = code),
  (error) => {
    console.error(`quorate: ${error instanceof Error ? error.message : error}`);
    process.exitCode = 1;
  },
);
