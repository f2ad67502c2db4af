// The environment variables that choose a fleet: in `process.env`, and in a project's `.env` files.
// Invariant: nothing here changes `process.env`, and no message contains a value, because the URL is a secret.
"use strict";

const FLEET_VARIABLES = ["QUORATE_URL", "QUORATE_STORE"];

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

module.exports = { entriesOf, FleetVariables };
