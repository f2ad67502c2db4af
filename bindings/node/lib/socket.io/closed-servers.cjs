// Decides when a node leaves after its Socket.IO server has closed.
//
// A closed server can still send, as it can with the Redis adapter, and nothing tells when the program has finished. So a
// node that the adapter has started stays until the process ends, or until its closed servers are garbage collected. It
// does not keep the process alive, and it does not stay if another of its users tells it to leave.
//
// Invariant: once `prepareExit` has resolved, the process may exit without waiting for anything else.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { ask } = require("../client/claim.cjs");
const { Aside } = require("../hosting/store-hand-over.cjs");
const { shutdown } = require("../process/shutdown.cjs");

/** How long a node may take to join its cluster, or to upload to its store, before it leaves instead of staying. */
const WAIT_MAX_MS = 10_000;

/** The number of closed servers that can still use each node. @type {Map<any, number>} */
const counts = new Map();
/** The handles of closed servers, which only finish sending. @type {WeakSet<object>} */
const closingHandles = new WeakSet();

const collected = new FinalizationRegistry((/** @type {any} */ shared) => {
  const count = (counts.get(shared) ?? 0) - 1;
  if (count > 0) return void counts.set(shared, count);
  counts.delete(shared);
  if (counts.size === 0) process.off("beforeExit", leaveAll);
  shared.leaveUnused();
});

function leaveAll() {
  for (const shared of counts.keys()) shared.leaveUnused();
}

/** @param {Promise<unknown>} promise */
function succeedsInTime(promise) {
  const succeeds = promise.then(() => true).catch(() => false);
  return Promise.race([succeeds, sleep(WAIT_MAX_MS, false, { ref: false })]);
}

/** Notes that these handles belong to a closed server. @param {object[]} handles */
function noteClosing(handles) {
  for (const handle of handles) closingHandles.add(handle);
}

/** @param {any} shared */
const hasOtherUsers = (shared) => [...shared.handles].some((handle) => !handle.isMarked && !closingHandles.has(handle));

/** Makes a node leave when `owner` has been collected or the process ends. @param {any} shared @param {object} owner */
function keepWhileReachable(shared, owner) {
  if (counts.size === 0) process.on("beforeExit", leaveAll);
  counts.set(shared, (counts.get(shared) ?? 0) + 1);
  collected.register(owner, shared);
}

/**
 * Does the slow parts of a leave while the node keeps serving, so that the rest fits into the exit of the process. A node
 * for which that fails leaves now.
 *
 * @param {any} shared
 * @param {boolean} hasJoined whether the node is known to have joined its cluster
 */
async function prepareExit(shared, hasJoined) {
  if (shared.left || hasOtherUsers(shared)) return shared.left;
  const { native } = shared;
  if (Aside.of(shared).isPrepared || (shutdown.hasSignal && !hasJoined)) return shared.leave();
  shared.endExitWatch ??= shutdown.leaveAtExit(native);
  if (!hasJoined) {
    // The pending calls of a node that cannot join would keep the process alive.
    const ready = shared.servers.inBackground(() => shared.ask((/** @type {number} */ call) => native.ready(call)));
    return void succeedsInTime(ready).then((isReady) => isReady || shared.leaveUnused());
  }
  // A hand-over cannot be undone, so a new server must start another node.
  if (shutdown.hasSignal) shared.forget();
  await shared.handOverBeforeExit();
  if (native.hasStore && !(await succeedsInTime(ask(shared, "durable"))) && !hasOtherUsers(shared))
    await shared.leave();
}

module.exports = { keepWhileReachable, noteClosing, prepareExit };
