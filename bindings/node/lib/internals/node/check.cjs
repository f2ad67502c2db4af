// Lists what this package uses of Node.js beyond its documentation, and checks that it exists.
//
// file           reads or patches                              in order to
// timers.cjs     a timer's _idleTimeout, _repeat, _destroyed   pause and save a room's timers
//                set and clear of timeouts and intervals       find a room's timers
//                performance.now, timeOrigin, hrtime, uptime   continue a room's clocks after a move
// process.cjs    process.emit                                  contain errors without counting as their handler
//                process.kill, stopListeningIfSignal           leave before a fatal signal; ignore a duplicate
//                process.listeners, listenerCount              see an error tracker, once a restored room has thrown
//                process.moduleLoadList                        keep Node.js' own objects out of saves
// sockets.cjs    a socket's _handle                            hand a player's socket to the addon
//                process._getActiveHandles                     close the ports before a leave; find Redis clients
//                listen, connect, _write, _writev              isolate the process of a rehearsal
// http.cjs       emit and listen of the game's server          answer before its listeners; prepare before it opens
// stack.cjs      Error.prepareStackTrace, during one call      tell whose code calls
// inspector.cjs  V8's internal properties                      read closures and private fields
// once.cjs       the variables of the wrapper of once          save a listener that fires once
// listeners.cjs  the counter on a list of listeners            restore an emitter
// buffers.cjs    the mark and the size of a pool               save a small Buffer without its neighbours
// v8-format.cjs  the bytes of v8.serialize                     write a save without copying the room first
//
// The inspector is opened and checked only for movable rooms. Without it, such a room reports that it cannot move.
// A handle exists only while its socket is open, so `plainHandle` checks each one. If `canEncode` finds another format,
// the runtime's own serializer writes the saves. `hidden-classes.cjs` compares objects through three intrinsics of V8,
// which it checks itself. Without them, saves are only slower.
"use strict";

const { Socket } = require("node:net");
const { clearTimeout, setTimeout } = require("node:timers");
const { isMainThread } = require("node:worker_threads");
const { warn } = require("../../warnings.cjs");
const { missingMembers } = require("../members.cjs");
const { canInspect, hiddenOf } = require("./inspector.cjs");
const { canReadOnce } = require("./once.cjs");
const { signalHooks } = require("./process.cjs");
const { currentFrames } = require("./stack.cjs");

/** The checks that have run. @type {Set<Function>} */
const done = new Set();

/** Returns the names of the members that this runtime lacks. */
function missingOfNode() {
  const timeout = setTimeout(() => {}, 1);
  clearTimeout(timeout);
  /** @type {Array<[object, string[]]>} */
  const needed = [
    [Object(timeout), ["_idleTimeout", "_repeat", "_destroyed"]],
    [process, ["moduleLoadList", "_getActiveHandles"]],
    [Socket.prototype, ["_handle", "_write", "_writev"]],
  ];
  const missing = missingMembers(...needed);
  if (isMainThread && signalHooks().length === 0) missing.push("stopListeningIfSignal");
  if (currentFrames(1).length === 0) missing.push("prepareStackTrace");
  return missing;
}

/** Returns the internal properties that the inspector does not show. */
function missingOfInspector() {
  if (!canInspect()) return [];
  /** @type {Array<[object, string[]]>} */
  const samples = [
    [missingOfNode, ["[[Scopes]]", "[[FunctionLocation]]"]],
    [missingOfNode.bind({}), ["[[TargetFunction]]", "[[BoundThis]]", "[[BoundArgs]]"]],
    [Promise.resolve(1), ["[[PromiseState]]", "[[PromiseResult]]"]],
  ];
  const missing = samples.flatMap(([sample, names]) => missingMembers([hiddenOf(sample, names), names]));
  return missing.length > 0 || canReadOnce() ? missing : ["the known variables of EventEmitter.once"];
}

/**
 * Warns once if a member is missing. A node works without them, and Bun and Deno are known to differ.
 *
 * @param {() => string[]} findMissing
 */
function checkOnce(findMissing) {
  if (done.has(findMissing) || process.versions.bun || process.versions.deno) return;
  done.add(findMissing);
  const missing = findMissing().join(", ");
  if (missing)
    warn(
      "QUORATE_UNTESTED_VERSION",
      `Node.js ${process.version} lacks ${missing}, so moves of rooms and hand-overs may fail`,
    );
}

const checkNode = () => checkOnce(missingOfNode);
const checkInspector = () => checkOnce(missingOfInspector);

module.exports = { checkInspector, checkNode, missingOfInspector, missingOfNode };
