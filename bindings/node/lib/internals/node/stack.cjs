// Reads the call stack as V8's frames.
// Invariant: `Error.prepareStackTrace` and `Error.stackTraceLimit` are restored before any other code runs.
"use strict";

const { IS_BUNDLED, LIB_FOLDER } = require("../../location.cjs");

const FRAMES = 8;
/** The prefix of this package's files. In a bundle, no file is known to be the game's. */
const OWN_FOLDER = IS_BUNDLED ? "" : LIB_FOLDER;

/** @typedef {{ stack?: unknown }} Trace */

/** Runs `work` while V8 gives a stack as its frames, and not as text. @template T @param {() => T} work */
function withFrames(work) {
  const { prepareStackTrace } = Error;
  Error.prepareStackTrace = (_, frames) => frames;
  try {
    return work();
  } finally {
    Error.prepareStackTrace = prepareStackTrace;
  }
}

/**
 * Captures the stack of the callers of `callee`. This is cheap as long as nothing reads the trace.
 *
 * @param {Function} callee
 * @returns {Trace}
 */
function traceBelow(callee, frames = FRAMES) {
  const { stackTraceLimit } = Error;
  const trace = {};
  Error.stackTraceLimit = frames;
  Error.captureStackTrace(trace, callee);
  Error.stackTraceLimit = stackTraceLimit;
  return trace;
}

/** @param {Trace} trace @returns {NodeJS.CallSite[]} */
const framesIn = (trace) => withFrames(() => (Array.isArray(trace.stack) ? trace.stack : []));

/** Whether a stack trace is formatted on first access, as in Node.js. Other runtimes may format it when it is captured. */
const READS_LATE = framesIn(traceBelow(traceBelow)).length > 0;

/** @param {Function} callee */
const traceOf = (callee, frames = FRAMES) =>
  READS_LATE ? traceBelow(callee, frames) : withFrames(() => traceBelow(callee, frames));

/**
 * Returns a hook that passes its two arguments to `prepare`, and captures the stack of its callers into the trace that
 * this may return. That is faster than `traceOf` within a hook, because V8 also decodes each frame that it leaves out.
 *
 * @param {(first: any, second: any) => Trace | undefined} prepare
 */
function tracingHook(prepare) {
  /** @param {unknown} first @param {unknown} second */
  return function hook(first, second) {
    const trace = prepare(first, second);
    if (!trace) return;
    if (!READS_LATE) return void (trace.stack = traceOf(hook).stack);
    const { stackTraceLimit } = Error;
    Error.stackTraceLimit = FRAMES;
    Error.captureStackTrace(trace, hook);
    Error.stackTraceLimit = stackTraceLimit;
  };
}

/** Returns the stack frames of the callers of `callee`, which must be running. @param {Function} callee */
const framesBelow = (callee, frames = FRAMES) => framesIn(traceOf(callee, frames));

/** Returns the file of the code that has called into this package. */
const callingFile = () =>
  framesBelow(callingFile)
    .map((frame) => frame.getFileName() ?? "node:")
    .find((file) => !file.startsWith("node:") && !file.startsWith(OWN_FOLDER));

/** Returns the frames of the call stack, of which the first are in this file. @param {number} limit */
function currentFrames(limit) {
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = limit;
  const frames = withFrames(() => new Error().stack);
  Error.stackTraceLimit = stackTraceLimit;
  return /** @type {NodeJS.CallSite[]} */ (Array.isArray(frames) ? frames : []);
}

module.exports = { FRAMES, OWN_FOLDER, callingFile, currentFrames, framesBelow, framesIn, traceOf, tracingHook };
