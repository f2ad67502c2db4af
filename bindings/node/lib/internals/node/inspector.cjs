// Reads what JavaScript hides: the variables of a closure, the parts of a bound function, and private fields.
// It uses a session of `node:inspector` inside this process, which opens no port and never pauses it.
// A call takes about 0.2 ms, and a third of that for each further object, so callers batch them and cache the results.
//
// Rooms are read in this way because real rooms keep data in closures. The price is that movable rooms need V8, and
// that even its inspector hides the `this` of an arrow function (see `colyseus/tasks/callback-this.cjs`).
"use strict";

const { promiseHooks } = require("node:v8");
const { runInThisContext } = require("node:vm");
const { runsTests } = require("./test-runner.cjs");

const GROUP = "quorate";
const BOX = 'globalThis[Symbol.for("quorate.inspected")]';
const JOB = `${BOX}.value`;
const BATCH_MAX = 100;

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

/** Returns why there is no inspector, and the remedy. @returns {[string, string]} */
function lackOfInspector() {
  const hooks = "onCacheRoom and onRestoreRoom";
  if (!Reflect.get(process, "permission")) return ["this runtime has no node:inspector", `Give the room ${hooks}`];
  return ["--permission forbids node:inspector", `Start Node.js with --allow-inspector, or give the room ${hooks}`];
}

/** Returns the inspector's id for each object. @param {object[]} objects @returns {string[]} */
function idsOf(objects) {
  box.value = objects.length === 1 ? objects[0] : objects;
  const { objectId } = post("Runtime.callFunctionOn", {
    objectId: boxId,
    functionDeclaration: "function () { return this.value; }",
    objectGroup: GROUP,
  }).result;
  if (objects.length === 1) return [objectId];
  const { result } = post("Runtime.getProperties", { objectId, ownProperties: true });
  return objects.map((_, at) => result[at].value.objectId);
}

/** @param {object[]} objects @param {string[]} names */
function readHidden(objects, names) {
  /** The values that JSON cannot carry. @type {Array<{ hidden: Record<string, any>, name: string, remote: object }>} */
  const missing = [];
  const all = idsOf(objects).map((id) => {
    const answer = post("Runtime.getProperties", { objectId: id, ownProperties: true });
    /** @type {Record<string, any>} */
    const hidden = {};
    for (const { name, value } of [...(answer.internalProperties ?? []), ...(answer.privateProperties ?? [])]) {
      if (!value || !names.includes(name)) continue;
      const { objectId, unserializableValue } = value;
      hidden[name] = value.value;
      if (objectId || unserializableValue) missing.push({ hidden, name, remote: { objectId, unserializableValue } });
    }
    return hidden;
  });
  if (missing.length === 0) return all;
  box.value = undefined;
  post("Runtime.callFunctionOn", {
    objectId: boxId,
    functionDeclaration: "function (...values) { this.value = values; }",
    arguments: missing.map(({ remote }) => remote),
  });
  missing.forEach(({ hidden, name }, at) => (hidden[name] = box.value[at]));
  return all;
}

/**
 * Returns hidden properties of each object, such as `[[Scopes]]` or `#count`.
 *
 * @param {object[]} objects at most a few hundred, because their values become the arguments of one call
 * @param {string[]} names
 * @returns {Array<Record<string, any>>}
 */
function hiddenOfEach(objects, names) {
  if (objects.length === 0 || !canInspect()) return objects.map(() => ({}));
  try {
    return readHidden(objects, names);
  } finally {
    box.value = undefined;
    post("Runtime.releaseObjectGroup", { objectGroup: GROUP });
  }
}

/** @param {object} object @param {string[]} names */
const hiddenOf = (object, names) => hiddenOfEach([object], names)[0];

/**
 * Returns where each function is defined, and copies of its scopes: the innermost first, without the global one.
 *
 * @param {Function[]} callbacks
 * @returns {Array<{ scopes: Scope[], location?: Location }>}
 */
function scopesOfEach(callbacks) {
  return hiddenOfEach(callbacks, ["[[Scopes]]", "[[FunctionLocation]]"]).map((hidden) => {
    /** @type {Scope[]} */
    const scopes = Array.from(hidden["[[Scopes]]"] ?? []);
    return {
      scopes: scopes.filter(({ description }) => description !== "Global" && description !== "Script"),
      location: hidden["[[FunctionLocation]]"],
    };
  });
}

/** @param {Function} callback */
const scopesOf = (callback) => scopesOfEach([callback])[0];

/** @type {WeakMap<Function, ReturnType<typeof scopesOf>>} */
const inspected = new WeakMap();
/** The last copy of each script's outermost scope, with its number of variables. @type {Map<string, [Scope, number]>} */
const outermost = new Map();

/** Makes the variables whose declarations have yet to run `undefined`. V8 throws when they are read. @param {Scope} scope */
function fillUndeclared({ object }) {
  for (const name of Object.keys(object)) {
    try {
      void object[name];
    } catch {
      delete object[name];
      object[name] = undefined;
    }
  }
}

/**
 * Caches the result of `scopesOf`. V8 makes a copy of a module's scope for each of its functions, which in a bundle
 * would take more memory than a container has. So equal copies are replaced by one.
 *
 * @param {Function} code
 * @param {ReturnType<typeof scopesOf>} found
 */
function noteScopes(code, found) {
  inspected.set(code, found);
  const { scopes, location: { scriptId = "" } = {} } = found;
  if (scopes.length === 0) return;
  scopes.forEach(fillUndeclared);
  const own = scopes[scopes.length - 1];
  const names = Object.keys(own.object);
  const [last, count] = outermost.get(scriptId) ?? [];
  const isSame = (/** @type {string} */ name) =>
    last && Object.hasOwn(last.object, name) && Object.is(last.object[name], own.object[name]);
  if (last && count === names.length && names.every(isSame)) scopes[scopes.length - 1] = last;
  else outermost.set(scriptId, [own, names.length]);
}

/**
 * Like `scopesOf`, but cached: the variables have the values that they had at the first call, or at `refreshScopes`.
 *
 * @param {Function} code
 */
function firstScopesOf(code) {
  if (!inspected.has(code)) noteScopes(code, scopesOf(code));
  return /** @type {ReturnType<typeof scopesOf>} */ (inspected.get(code));
}

/** @param {Function} code */
const isInspected = (code) => inspected.has(code);

/** Fills the cache of `firstScopesOf` for some dozens of functions at once, which is faster. @param {Function[]} functions */
function inspectEach(functions) {
  scopesOfEach(functions).forEach((found, at) => noteScopes(functions[at], found));
}

/** Fills that cache without the inspector. @param {Function} code @param {ReturnType<typeof scopesOf>} found */
function assumeScopes(code, found) {
  inspected.set(code, found);
}

/** Gives the cached scopes of some functions their present values. Each scope is read once. @param {Function[]} functions */
function refreshScopes(functions) {
  const seen = new Set();
  const needed = functions.filter((code) => {
    const unseen = firstScopesOf(code).scopes.filter((scope) => !seen.has(scope));
    for (const scope of unseen) seen.add(scope);
    return unseen.length > 0;
  });
  while (needed.length > 0) {
    const batch = needed.splice(0, BATCH_MAX);
    for (const [at, { scopes }] of scopesOfEach(batch).entries()) {
      scopes.forEach(fillUndeclared);
      firstScopesOf(batch[at]).scopes.forEach(({ object }, depth) => Object.assign(object, scopes[depth]?.object));
    }
  }
}

/** Returns the innermost scope that has a variable. @param {Scope[]} scopes @param {string} name */
const scopeWith = (scopes, name) => scopes.find(({ object }) => Object.hasOwn(object, name));

/** The scripts that this process had loaded when the debugger was last asked, by their ids. @type {Map<string, Script>} */
const loadedScripts = new Map();
let staysEnabled = false;

/**
 * Runs `work` with the debugger enabled. Enabling it reports all scripts, which updates `loadedScripts`. It is disabled
 * again before any game code can run, except in tests: V8 would discard the counters of their coverage.
 *
 * @template T
 * @param {() => T} work
 */
function withDebugger(work) {
  if (staysEnabled) return work();
  session?.on("Debugger.scriptParsed", ({ params: { scriptId, url, hash, length = 0 } }) => {
    // Each call of the inspector compiles a script without a name.
    if (staysEnabled && !url) return;
    if (!loadedScripts.get(scriptId)?.hash) loadedScripts.set(scriptId, { url, hash, length });
  });
  post("Debugger.enable", { maxScriptsCacheSize: 0 });
  const result = work();
  staysEnabled = Boolean(process.env.NODE_V8_COVERAGE) || runsTests();
  post(staysEnabled ? "Debugger.setSkipAllPauses" : "Debugger.disable", { skip: true });
  if (!staysEnabled) session?.removeAllListeners("Debugger.scriptParsed");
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

/** Returns the target, the `this` and the arguments of each bound function. @param {Function[]} callbacks @returns {Array<any[] | undefined>} */
const partsOfEachBound = (callbacks) =>
  hiddenOfEach(callbacks, ["[[TargetFunction]]", "[[BoundThis]]", "[[BoundArgs]]"]).map(
    (hidden) =>
      hidden["[[TargetFunction]]"] && [
        hidden["[[TargetFunction]]"],
        hidden["[[BoundThis]]"],
        ...Array.from(hidden["[[BoundArgs]]"]),
      ],
  );

/** @param {Function} callback */
const partsOfBound = (callback) => partsOfEachBound([callback])[0];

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

/** Collects all garbage, and returns the freed memory to the system. @returns {Promise<unknown>} */
const collectGarbage = () =>
  new Promise((done) => (canInspect() ? session?.post("HeapProfiler.collectGarbage", done) : done(undefined)));

module.exports = {
  assumeScopes,
  canInspect,
  collectGarbage,
  firstScopesOf,
  getPrivates,
  scopeWith,
  hiddenOf,
  inspectEach,
  isInspected,
  lackOfInspector,
  listScripts,
  loadedScripts,
  partsOfBound,
  partsOfEachBound,
  refreshScopes,
  sampleHeap,
  scopesOf,
  scopesOfEach,
  scriptOf,
  setPrivate,
  sourceOfScript,
  startHeapSampling,
};
