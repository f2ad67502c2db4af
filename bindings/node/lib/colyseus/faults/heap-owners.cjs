// Finds the room that fills the heap over many calls. The call that meets the limit is often another room's.
//
// Once the heap is filling, V8's sampling heap profiler runs, and each room's code is called through a function with a
// name of its own. The profile then shows which room has allocated the objects that are still alive.
"use strict";

const { PerformanceObserver, constants } = require("node:perf_hooks");
const { getHeapStatistics } = require("node:v8");
const { runInThisContext } = require("node:vm");
const { sampleHeap, startHeapSampling } = require("../../internals/node/inspector.cjs");
const { running } = require("../tasks/running.cjs");

/** The parts of the heap's limit, after a full collection, from which the profiler runs and from which it is read. */
const FILLING = 0.3;
const LOW = 0.7;
/** A reading costs a full collection, so the next one waits until the heap has grown by this part of its limit. */
const STEP = 0.05;
/**
 * A room fills the heap if it holds `SHARE_MIN` of what the profiler has seen, and that is `SEEN_MIN` of the limit. The
 * profiler misses most allocations of optimised code, so its sizes are far too low.
 */
const SHARE_MIN = 0.8;
const SEEN_MIN = 0.02;
/** A room is only large, and no danger, if the next step takes this many times as long as the last one. */
const STEADY_FACTOR = 4;
const STEADY_MIN_MS = 20_000;
const STEADY_MAX_MS = 3_600_000;
const SAMPLES_MAX = 2_000;
const NAME = "quorateRoom";

/** @typedef {import("../tasks/activity.cjs").Activity} Activity */
/** @typedef {{ number: number, bytes: number }} Owner */

/** Returns the memory that the container allows. */
const memoryMax = () => process.constrainedMemory?.() || Infinity;

/** Returns the size at which the heap ends the process. V8's own figure includes the space for young objects. */
function heapMax() {
  const flags = `${process.env.NODE_OPTIONS} ${process.execArgv.join(" ")}`;
  const megabytes = Number([...flags.matchAll(/--max[-_]old[-_]space[-_]size=(\d+)/g)].at(-1)?.[1]) || Infinity;
  // A container's memory must also hold the code and the node.
  return Math.min(megabytes * 2 ** 20, getHeapStatistics().heap_size_limit, memoryMax() * 0.6);
}

/** Returns the live bytes by room number. 0 stands for all other code. */
function bytesByRoom() {
  /** @type {Map<number, number>} */
  const bytes = new Map();
  const head = sampleHeap();
  const open = head ? [{ node: head, outer: 0 }] : [];
  for (const { node, outer } of open) {
    const name = node.callFrame.functionName;
    const number = name.startsWith(NAME) ? Number(name.slice(NAME.length)) : outer;
    bytes.set(number, (bytes.get(number) ?? 0) + node.selfSize);
    for (const child of node.children) open.push({ node: child, outer: number });
  }
  return bytes;
}

/** @param {number} limit @returns {Owner | undefined} */
function findOwner(limit) {
  const all = [...bytesByRoom()].map(([number, bytes]) => ({ number, bytes }));
  const total = all.reduce((sum, { bytes }) => sum + bytes, 0);
  return all.find(({ number, bytes }) => number > 0 && bytes >= Math.max(limit * SEEN_MIN, total * SHARE_MIN));
}

/** @type {WeakMap<Activity, (code: () => any) => Generator>} */
const callers = new WeakMap();

/** @param {Activity} activity @param {() => any} code */
function callByName(activity, code) {
  // The profiler sees no frame of an inlined function, and V8 never inlines the body of a generator.
  if (!callers.has(activity))
    callers.set(activity, runInThisContext(`(function* ${NAME}${activity.number}(code) { return code(); })`));
  return callers.get(activity)?.(code).next().value;
}

/**
 * Reports when little of the heap is left, with the room that fills it if there is one, and when that has passed. Returns
 * the function that stops this.
 *
 * @param {(isLow: boolean, owner?: Owner) => void} report
 */
function watchHeap(report) {
  const limit = heapMax();
  const usedPart = () => getHeapStatistics().used_heap_size / limit;
  let readAt = 0;
  let grownSince = performance.now();
  /** @type {NodeJS.Timeout | undefined} */
  let steady;
  const observer = new PerformanceObserver((list) => {
    const isFull = (/** @type {any} */ { detail }) => detail?.kind === constants.NODE_PERFORMANCE_GC_MAJOR;
    if (!list.getEntries().some(isFull)) return;
    const used = usedPart();
    if (used < LOW - STEP) grownSince = performance.now();
    if (used >= FILLING && !running.around && startHeapSampling(limit / SAMPLES_MAX)) running.around = callByName;
    if (used >= Math.max(LOW, readAt + STEP)) {
      const ms = Math.min(STEADY_MIN_MS + (performance.now() - grownSince) * STEADY_FACTOR, STEADY_MAX_MS);
      [readAt, grownSince] = [used, performance.now()];
      clearTimeout(steady);
      steady = setTimeout(() => report(readAt > 0), ms).unref();
      report(true, findOwner(limit));
    } else if (readAt > 0 && used < LOW - STEP) {
      readAt = 0;
      report(false);
    }
  });
  observer.observe({ entryTypes: ["gc"] });
  return () => observer.disconnect();
}

module.exports = { heapMax, memoryMax, watchHeap };
