// The environment variables that choose a fleet: in `process.env`, and in a project's `.env` files.
// Invariant: nothing here changes `process.env`, and no message contains a value, because they are secrets.
"use strict";

const { readFileSync, readdirSync, statSync } = require("node:fs");
const { join } = require("node:path");
const { parseEnv } = require("node:util");

const FLEET_VARIABLES = ["QUORATE_URL", "QUORATE_SECRET", "QUORATE_STORE"];
const FILE_BYTES_MAX = 1024 * 1024;

/**
 * Lists variables for the addon. It cannot read them itself: on Bun, in a worker thread and under Jest, `process.env`
 * is not the environment of the process.
 *
 * @param {NodeJS.ProcessEnv} env
 * @returns {string[][]}
 */
const entriesOf = (env) =>
  Object.entries(env).flatMap(([name, value]) => (value === undefined ? [] : [[name, String(value)]]));

/** The last seen values of the variables that choose a fleet. */
class FleetVariables {
  #values = FLEET_VARIABLES.map((name) => process.env[name]);

  /**
   * Returns the name of a variable that has got a new value since the last call. Removing one does not count, because
   * programs do that to hide a secret from their child processes.
   *
   * @returns {string | undefined}
   */
  takeChange() {
    let changed;
    for (const [at, name] of FLEET_VARIABLES.entries()) {
      const value = process.env[name];
      if (!value || value === this.#values[at]) continue;
      this.#values[at] = value;
      changed ??= name;
    }
    return changed;
  }
}

/**
 * Reads a `.env` file. One that is missing or unreadable has no variables.
 *
 * @param {string} folder
 * @param {string} name
 * @returns {NodeJS.Dict<string>}
 */
function readEnvFile(folder, name) {
  try {
    const stats = statSync(join(folder, name));
    // Reading a pipe, as secret managers create, could block.
    if (!stats.isFile() || stats.size > FILE_BYTES_MAX) return {};
    const text = readFileSync(join(folder, name), "utf8").replace(/^\uFEFF/, "");
    return parseEnv(text);
  } catch {
    return {};
  }
}

/**
 * Returns the variables that choose a fleet and have the value of a `.env` file in one of `folders`. Files for tests,
 * such as `.env.test`, and `.env.example` do not count.
 *
 * @param {string[]} folders
 * @returns {string[]}
 */
function namesFromEnvFiles(folders) {
  const names = FLEET_VARIABLES.filter((name) => process.env[name]);
  if (names.length === 0) return [];
  const files = folders.flatMap((folder) => {
    try {
      const found = readdirSync(folder).filter((file) => /^\.env(\.|$)/.test(file) && !/\.(test|example)/.test(file));
      return found.map((file) => readEnvFile(folder, file));
    } catch {
      return [];
    }
  });
  return names.filter((name) => files.some((file) => file[name] === process.env[name]));
}

exports.entriesOf = entriesOf;
exports.FleetVariables = FleetVariables;
exports.namesFromEnvFiles = namesFromEnvFiles;
exports.readEnvFile = readEnvFile;
