// Warns when a server starts if its next deploy would lose matches, and says what to change. The rules are the
// crate's, in `src/node/hosting/deploys.rs`.
//
// An attached server warns in these cases, where a URL counts as a secret:
//
// - Railway (`RAILWAY_REPLICA_ID` or `RAILWAY_DEPLOYMENT_ID`): it has no secret, or no draining time in
//   `RAILWAY_DEPLOYMENT_DRAINING_SECONDS` or `QUORATE_GRACE_SECONDS`. With a volume, it needs a store or a data folder
//   in place of the secret.
// - Render (`RENDER`): it has no secret, or on the free plan no store.
// - Fly.io (`FLY_APP_NAME`): it has no secret, or it sees no other machine and has neither a store nor a data folder.
// - Heroku (`DYNO`): it has no store.
// - Cloud Run (`K_REVISION`): it lacks a secret or a store.
//
// There is no warning on Colyseus Cloud (`COLYSEUS_CLOUD`), whose processes share a machine.
//
// The warning also names a start through `npm start` or a similar script, which may not pass SIGTERM on. That applies
// on other hosts too, if there is a secret and `NODE_ENV` is `production`, except under PM2 and systemd.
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
  return addon.deployWarning(entriesOf(env), JSON.stringify(setup)) ?? undefined;
}

/** Prints the warning for the node of `handle`, which must have started. Never rejects. @param {any} handle */
async function checkDeploy(handle) {
  const { env } = process;
  const { native, options } = handle.shared;
  const { alone, dataDir } = JSON.parse(options);
  if (alone || testRun() || env.QUORATE_TEST_FLEET || env.QUORATE_TRIAL) return;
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
