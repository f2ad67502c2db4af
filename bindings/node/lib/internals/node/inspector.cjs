// Reads what JavaScript hides: the variables of a closure, the parts of a bound function, and private fields.
// It uses a session of `node:inspector` inside this process, which opens no port and never pauses it.
// A call takes about 0.3 ms, so callers cache the results.
"use strict";

const { promiseHooks } = require("node:v8");
const { runInThisContext } = require("node:vm");

const GROUP = "quorate";
const BOX = 'globalThis[Symbol.for("quorate.inspected")]';
const JOB = `${BOX}.value`;

/** @typedef {{ description: string, object: Record<string, any> }} Scope */
/** @typedef {{ url: string, hash: string, length: number }} Script `hash` is that of its text. */
/** @typedef {{ scriptId: string, lineNumber: number, columnNumber: number }} Location */

/** @type {import("node:inspector").Session | undefined} */
let session;
/** Passes values between this module and the inspector. @type {{ value?: any }} */
let box;
let boxId = "";

/**
 * Sends an inspector command and returns its result, or undefined on error. A session on the same thread responds
 * synchronously.
 *
 * @param {string} method
 * @param {object} parameters
 * @returns {any}
 */
function post(method, parameters) {
  let answer;
  session?.post(method, parameters, (_, result) => (answer = result));
  return answer;
}

/** Returns whether this runtime has an inspector. */
function canInspect() {
  if (box) return boxId !== "";
  box = runInThisContext(`${BOX} ??= {}`);
  try {
    session = new (require("node:inspector").Session)();
    session.connect();
    boxId = post("Runtime.evaluate", { expression: BOX }).result.objectId;
  } catch {
    session = undefined;
  }
  return boxId !== "";
}

/**
 * Converts an inspector `RemoteObject` to the actual value.
 *
 * @param {any} remote
 */
function fetchValue({ objectId, unserializableValue, value }) {
  if (!objectId && !unserializableValue) return value;
  post("Runtime.callFunctionOn", {
    objectId: boxId,
    functionDeclaration: "function (value) { this.value = value; }",
    arguments: [{ objectId, unserializableValue }],
  });
  return box.value;
}

/**
 * Returns hidden properties of an object, such as `[[Scopes]]` or `#count`.
 *
 * @param {object} object
 * @param {string[]} names
 * @returns {Record<string, any>}
 */
function hiddenOf(object, names) {
  if (!canInspect()) return {};
  box.value = object;
  try {
    const { objectId } = post("Runtime.callFunctionOn", {
      objectId: boxId,
      functionDeclaration: "function () { return this.value; }",
      objectGroup: GROUP,
    }).result;
    const { internalProperties = [], privateProperties = [] } = post("Runtime.getProperties", {
      objectId,
      ownProperties: true,
    });
    const found = [...internalProperties, ...privateProperties].filter(
      ({ name, value }) => value && names.includes(name),
    );
    return Object.fromEntries(found.map(({ name, value }) => [name, fetchValue(value)]));
  } finally {
    box.value = undefined;
    post("Runtime.releaseObjectGroup", { objectGroup: GROUP });
  }
}

/**
 * Returns where a function is defined, and copies of its scopes: the innermost first, without the global one.
 *
 * @param {Function} callback
 * @returns {{ scopes: Scope[], location?: Location }}
 */
function scopesOf(callback) {
  const hidden = hiddenOf(callback, ["[[Scopes]]", "[[FunctionLocation]]"]);
  /** @type {Scope[]} */
  const scopes = Array.from(hidden["[[Scopes]]"] ?? []);
  return {
    scopes: scopes.filter(({ description }) => description !== "Global" && description !== "Script"),
    location: hidden["[[FunctionLocation]]"],
  };
}

/** @type {WeakMap<Function, ReturnType<typeof scopesOf>>} */
const inspected = new WeakMap();

/**
 * Like `scopesOf`, but cached: the variables have the values that they had at the first call.
 *
 * @param {Function} code
 */
function firstScopesOf(code) {
  if (!inspected.has(code)) inspected.set(code, scopesOf(code));
  return /** @type {ReturnType<typeof scopesOf>} */ (inspected.get(code));
}

/** Returns the innermost scope that has a variable. @param {Scope[]} scopes @param {string} name */
const scopeWith = (scopes, name) => scopes.find(({ object }) => Object.hasOwn(object, name));

/** The scripts that this process had loaded when the debugger was last asked, by their ids. @type {Map<string, Script>} */
const loadedScripts = new Map();

/**
 * Runs `work` with the debugger enabled. Enabling it reports all scripts, which updates `loadedScripts`. It is disabled
 * again before any game code can run.
 *
 * @template T
 * @param {() => T} work
 */
function withDebugger(work) {
  session?.on("Debugger.scriptParsed", ({ params: { scriptId, url, hash, length = 0 } }) =>
    loadedScripts.set(scriptId, { url, hash, length }),
  );
  post("Debugger.enable", {});
  const result = work();
  post("Debugger.disable", {});
  session?.removeAllListeners("Debugger.scriptParsed");
  return result;
}

/** Lists the scripts that are loaded now. The first call is slow, because V8 hashes the text of each. */
function listScripts() {
  if (canInspect()) withDebugger(() => {});
}

/** @param {string} scriptId */
function scriptOf(scriptId) {
  if (!loadedScripts.has(scriptId)) {
    loadedScripts.set(scriptId, { url: "", hash: "", length: 0 });
    if (scriptId) listScripts();
  }
  return /** @type {Script} */ (loadedScripts.get(scriptId));
}

/** Returns the text of a script, as it was loaded. That takes tens of milliseconds. @param {string} scriptId @returns {string} */
const sourceOfScript = (scriptId) =>
  withDebugger(() => post("Debugger.getScriptSource", { scriptId })?.scriptSource ?? "");

/** Returns the target, the `this` and the arguments of a bound function. @param {Function} callback @returns {any[] | undefined} */
function partsOfBound(callback) {
  const hidden = hiddenOf(callback, ["[[TargetFunction]]", "[[BoundThis]]", "[[BoundArgs]]"]);
  return (
    hidden["[[TargetFunction]]"] && [
      hidden["[[TargetFunction]]"],
      hidden["[[BoundThis]]"],
      ...Array.from(hidden["[[BoundArgs]]"]),
    ]
  );
}

/**
 * Runs code that uses private fields outside their class. The code finds `job` as `JOB`. It must have no function and no
 * block scope. An exception ends it silently, so it has to record its progress in `job`.
 *
 * @param {string} expression
 * @param {object} job
 */
function runWithPrivates(expression, job) {
  canInspect();
  box.value = job;
  // Only REPL mode can access a private field from outside its class. In that mode the inspector awaits a promise that
  // it holds weakly. If the promise is garbage collected first, the inspector responds during the collection, and V8
  // aborts the process. So keep the promises alive until the next turn.
  /** @type {unknown[]} */
  const promises = [];
  const stop = promiseHooks?.onInit((promise) => promises.push(promise));
  post("Runtime.evaluate", { expression, replMode: true, silent: true, objectGroup: GROUP });
  stop?.();
  setImmediate(() => (promises.length = 0));
  box.value = undefined;
}

/**
 * Reads the private fields of many objects in one call. Returns the values of each object in the order of `names`. The
 * result ends before the first object that lacks a field, and is empty if the runtime does not allow the access.
 *
 * @param {object[]} objects
 * @param {string[]} names names of fields from this process' own source, with their `#`. An accessor would be called.
 * @returns {unknown[][]}
 */
function getPrivates(objects, names) {
  /** @type {unknown[][]} */
  const rows = [];
  const job = { next: objects[0], add: (/** @type {unknown[]} */ row) => (job.next = objects[rows.push(row)]) };
  const fields = names.map((name) => `${JOB}.next.${name}`);
  runWithPrivates(`while (${JOB}.add([${fields}]));`, job);
  return rows;
}

/**
 * Sets a private field. Throws if the runtime does not allow it.
 *
 * @param {object} object
 * @param {string} name a name from this process' own source, with its `#`
 * @param {unknown} value
 */
function setPrivate(object, name, value) {
  const job = { object, value, isDone: false };
  runWithPrivates(`${JOB}.object.${name} = ${JOB}.value, ${JOB}.isDone = true`, job);
  if (!job.isDone) throw new Error(`the private field ${name} cannot be set`);
}

/** Starts to sample one allocation in about so many bytes. Returns whether that works. @param {number} samplingInterval */
const startHeapSampling = (samplingInterval) =>
  canInspect() && post("HeapProfiler.startSampling", { samplingInterval }) !== undefined;

/**
 * Collects the garbage, and returns the call tree of the sampled objects that are left.
 *
 * @returns {import("node:inspector").HeapProfiler.SamplingHeapProfileNode | undefined}
 */
const sampleHeap = () => post("HeapProfiler.getSamplingProfile", {})?.profile.head;

module.exports = {
  canInspect,
  firstScopesOf,
  getPrivates,
  scopeWith,
  hiddenOf,
  listScripts,
  loadedScripts,
  partsOfBound,
  sampleHeap,
  scopesOf,
  scriptOf,
  setPrivate,
  sourceOfScript,
  startHeapSampling,
};
