// Warns when a server starts if its next deploy would lose matches, and says what to change. The rules are the
// crate's, in `src/node/hosting/deploys.rs`.
//
// Invariant: a process gets at most one such warning, and none in development or in tests.
"use strict";

const { testRun } = require("../process/context.cjs");
const addon = require("../native.cjs");
const { entriesOf } = require("../process/variables.cjs");
const { warn } = require("../warnings.cjs");

const HAS_CHECKED = Symbol.for("quorate.hasCheckedDeploy");

/**
 * @typedef {object} Setup
 * @property {boolean} isShared whether the node has a secret, and so can meet other containers
 * @property {boolean} hasStore
 * @property {boolean} [hasDataDir]
 * @property {boolean} [hasOtherMachine]
 */

/**
 * Returns the warning for a process with these variables, or undefined if its deploys lose nothing.
 *
 * @param {NodeJS.ProcessEnv} env
 * @param {Setup} setup
 */
function deployWarning(env, setup) {
  return addon.deployWarning?.(entriesOf(env), JSON.stringify(setup)) ?? undefined;
}

/** Prints the warning for the node of `handle`, which must have started. Never rejects. @param {any} handle */
async function checkDeploy(handle) {
  const { env } = process;
  const { native, options } = handle.shared;
  const { alone, dataDir } = JSON.parse(options);
  if (native.isShared === undefined || alone || testRun() || env.QUORATE_TEST_FLEET || env.QUORATE_TRIAL) return;
  if (Reflect.get(globalThis, HAS_CHECKED)) return;
  Reflect.set(globalThis, HAS_CHECKED, true);
  const setup = { isShared: native.isShared, hasStore: native.hasStore, hasDataDir: Boolean(dataDir) };
  if (!deployWarning(env, setup)) return;
  /** @type {import("../client/status.js").Status | undefined} */
  const status = await handle.status().catch(() => undefined);
  const machines = new Set(status?.members.filter(({ alive }) => alive).map(({ host }) => host));
  const text = deployWarning(env, { ...setup, hasOtherMachine: machines.size > 1 });
  if (text) warn("QUORATE_UNSAFE_DEPLOY", text);
}

module.exports = { checkDeploy, deployWarning };
