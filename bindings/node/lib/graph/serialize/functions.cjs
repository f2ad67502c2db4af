// Saves and restores the functions that a room holds.
//
// `onCreate` runs again on restore, so a function that it created has a twin: the function at the same path in the new
// room. The twin is reused if it has captured the same values. Any other function is recompiled from this process'
// source, with the saved variables.
//
// Invariant: a function picks up edited code only from a twin that `versionOf` accepts, or from the only new closure
// with its role.
"use strict";

const { canInspect, partsOfBound, partsOfEachBound } = require("../../internals/node/inspector.cjs");
const { looksLikeOnce, onceWrapper, statesOfEach } = require("../../internals/node/once.cjs");
const { findClosure, findEdited } = require("../analyze/closure-site.cjs");
const { isNative, textOf } = require("../reflect/source.cjs");

/** @typedef {import("../analyze/closures.cjs").Closure} Closure */
/** @typedef {import("./writer.cjs").Writer} Writer */
/** @typedef {import("./reader.cjs").Reader} Reader */
/**
 * @typedef {object} Saved
 * @property {any[]} [bound] the parts of a bound function
 * @property {string} [home]
 * @property {string} digest
 * @property {number} length
 * @property {string} [form]
 * @property {string} [exact]
 * @property {import("../analyze/closure-site.cjs").Role} [role] for a function that was created after `onCreate`
 * @property {string[]} [effects] beside `role`: the fields that it sets, and the methods that it calls
 * @property {import("./captured-variables.cjs").SavedVariable[]} variables
 * @property {any} [self]
 * @property {any[]} [candidates] the objects that `this` may be, if that is not known
 */

const REMEDY =
  "Use a method, and for a timer after() or every(). If a library has made it, name its field in 'leaveOut', or use onCacheRoom and onRestoreRoom";
/** A batch holds copies of all scopes of its closures, and those of a bundle are large. */
const BATCH_MAX = 64;

/** @type {WeakMap<Function, any[] | undefined>} */
const bounds = new WeakMap();

/**
 * Returns `[target, this, ...args]` for a bound function, `[]` for another native function, and otherwise undefined.
 * A closure of `EventEmitter.once` counts as a function that is bound to a copy of its state.
 *
 * @param {Function} callback
 */
function boundOf(callback) {
  if (bounds.has(callback)) return bounds.get(callback);
  if (isNative(textOf(callback))) bounds.set(callback, partsOfBound(callback) ?? []);
  else if (looksLikeOnce(callback)) inspectOnce([callback]);
  else bounds.set(callback, undefined);
  return bounds.get(callback);
}

/** Returns whether a function is a closure of `once`, which a change to the copy of its state does not affect. @param {Function} callback */
const isOnceClosure = (callback) => boundOf(callback)?.[0] === onceWrapper && looksLikeOnce(callback);

/** Returns whether a value is such a closure, and its state is unknown or may have changed. @param {any} value */
function mayHaveFired(value) {
  if (typeof value !== "function") return false;
  return bounds.has(value) ? isOnceClosure(value) && !bounds.get(value)?.[1].fired : looksLikeOnce(value);
}

/** Copies the states of closures of `once`, or updates the copies. @param {Function[]} callbacks */
function inspectOnce(callbacks) {
  statesOfEach(callbacks).forEach((state, at) => {
    const known = bounds.get(callbacks[at]);
    if (known) known[1].fired = state?.fired;
    else bounds.set(callbacks[at], state && [onceWrapper, state]);
  });
}

/**
 * Returns the functions among `values` for which a save would need the inspector.
 *
 * @param {unknown[]} values
 * @param {import("./classes.cjs").Classes} classes
 */
function uninspected(values, { closures, program }) {
  /** @type {Set<Function>} */
  const found = new Set();
  for (const value of values) {
    if (typeof value !== "function" || program.names.has(value) || bounds.get(value)) continue;
    if (!bounds.has(value) && looksLikeOnce(value) && boundOf(value)) continue;
    if (!bounds.has(value) && !isNative(textOf(value))) bounds.set(value, undefined);
    if (!bounds.has(value) || !closures.cached(value)) found.add(value);
  }
  return [...found];
}

/**
 * Inspects the functions among `values` in batches, so that `boundOf` and `describe` find them cached.
 *
 * @param {unknown[]} values
 * @param {import("./classes.cjs").Classes} classes
 */
function inspectAll(values, classes) {
  const { closures } = classes;
  const wrappers = /** @type {Function[]} */ (values.filter(mayHaveFired));
  while (wrappers.length > 0) inspectOnce(wrappers.splice(0, BATCH_MAX));
  const callbacks = uninspected(values, classes);
  for (let at = 0; at < callbacks.length; at += BATCH_MAX) {
    const begin = performance.now();
    const batch = callbacks.slice(at, at + BATCH_MAX);
    const natives = batch.filter((one) => !bounds.has(one));
    closures.describeEach(batch.filter((one) => bounds.has(one)));
    partsOfEachBound(natives).forEach((parts, index) => bounds.set(natives[index], parts ?? []));
    if (!closures.inspections) continue;
    closures.inspections.callbacks.push(...batch);
    closures.inspections.ms += performance.now() - begin;
  }
}

/**
 * Returns an id for a mutable captured variable, so that closures which share it still do after a restore. The
 * inspector returns only copies of scopes, so two scopes with equal contents are assumed to be the same. Refuses the
 * save if that could merge the variables of two instances of a closure that assigns them.
 *
 * @param {import("../analyze/closures.cjs").Variable} variable
 * @param {Closure} closure
 * @param {Writer} writer
 */
function numberOf({ name, position, scope, cell }, { site, home }, writer) {
  const contents = cell
    ? [cell]
    : [home, name, position, scope?.description, ...Object.entries(scope?.object ?? {}).flat()];
  const key = contents.map((part) => writer.numberOf(part)).join();
  const uses = writer.memo(`users of ${key}`, () => new Set());
  if (!cell && uses.has(site) && site.assigned.has(name))
    writer.refuse(`may share its variable '${name}' with another function`, "Keep that value in a field");
  uses.add(site);
  return writer.numberOf(key);
}

/**
 * Returns the candidates for an arrow function's `this`; exactly one means that it is known. The inspector does not
 * expose `this`, so it is inferred from the instances of the class that contains the function.
 *
 * @param {Function} callback
 * @param {Closure} closure
 * @param {Writer} writer
 * @returns {any[]}
 */
function selvesOf(callback, { site, home, self }, writer) {
  if (self) return [self];
  // In a method of an object literal or of a local class, `this` is not that of the class around it.
  const locals = writer.memo("local methods", () => {
    /** @type {any[]} */
    const all = [...writer.functions, ...writer.origin.classes.values()].filter(
      (value) => typeof value === "function" && !writer.classes.program.names.has(value),
    );
    return [...new Set(all.map(textOf))].filter((text) => !writer.classes.closures.siteOf(text).isArrow);
  });
  if (!home?.Class.prototype || locals.some((text) => text.includes(site.text))) return [];
  const seen = writer.classes.closures.selves.get(callback);
  if (seen instanceof home.Class) return [seen];
  if (writer.host.self instanceof home.Class) return [writer.host.self];
  const instances = writer.memo(home, () => writer.values.filter((value) => value instanceof home.Class));
  const holders = writer.memo(`holders of ${home.name} ${site.digest}`, () => {
    const held = (/** @type {any} */ one) =>
      (site.placeIn(home)?.holders ?? []).map((field) => Object.getOwnPropertyDescriptor(one, field)?.value);
    return new Map(
      instances.flatMap((one) => held(one).map((value) => [writer.host.callbackOf?.(value) ?? value, one])),
    );
  });
  if (holders.has(callback)) return [holders.get(callback)];
  const born = instances.filter((one) => writer.origin.labels.has(one));
  const isSure =
    writer.origin.counts.get(home.Class.prototype) === 1 &&
    (instances.length === 1 || writer.origin.labels.has(callback));
  // List an uncertain candidate twice, because the caller treats a single one as certain.
  return born.length === 1 && !isSure ? [born[0], born[0]] : born;
}

/** @param {Function} callback @param {Writer} writer */
function write(callback, writer) {
  const { closures } = writer.classes;
  const isBorn = writer.origin.labels.has(callback);
  const bound = boundOf(callback);
  if (!canInspect()) return writer.refuseWithoutInspector("is a function");
  if (bound?.length === 0) return writer.refuse("is a native function", REMEDY);
  if (bound) return { bound: bound.map((part, at) => writer.put(part, `bound[${at}]`, true)), variables: [] };
  const closure = closures.describe(callback);
  const { site, home } = closure;
  /** @type {Saved} */
  const saved = {
    home: home && writer.nameOf(home.code),
    digest: site.digest,
    length: site.text.length,
    variables: [],
  };
  const { form, exact, role, effects } = (home && site.placeIn(home)) ?? {};
  if (!home?.library) saved.form = form;
  if (exact) saved.exact = exact;
  if (role && effects && !isBorn) {
    saved.role = writer.putShared(role);
    saved.effects = writer.putShared(effects);
  }
  for (const variable of closure.variables) {
    saved.variables.push([
      variable.name,
      writer.put(variable.value, `<${variable.name}>`, true),
      variable.isMutable ? numberOf(variable, closure, writer) : undefined,
      variable.id,
    ]);
  }
  const needsText = !isBorn || closure.variables.some(({ isMutable }) => isMutable);
  const fault = needsText && (isBorn || home ? closures.faultOf(closure) : "is not written in the room's code");
  if (fault) writer.refuse(`is a function that ${fault}`, REMEDY);
  if (!site.usesThis) return saved;
  writer.later(() => {
    const selves = selvesOf(callback, closure, writer).map((self) => writer.put(self, "this"));
    const isOfProcess = !home || closures.program.services.has(home.Class);
    if (selves.length === 1) saved.self = selves[0];
    else if (!needsText && (selves.length > 0 || isOfProcess)) saved.candidates = selves;
    else
      writer.refuse(
        `is a function whose \`this\` is an unknown ${home?.Class.name ?? "object"}`,
        "Keep it in a field of that object, and the object in a field of the room",
      );
  });
  return saved;
}

/**
 * Returns the description of `twin` if it is the saved closure, or this release's edited version of it. Otherwise
 * returns undefined.
 *
 * @param {Saved} saved
 * @param {any} twin
 * @param {Reader} reader
 */
function versionOf(saved, twin, reader) {
  if (typeof twin !== "function" || saved.bound || boundOf(twin)) return undefined;
  const own = reader.classes.closures.describe(twin);
  const { form, exact } = (own.home && own.site.placeIn(own.home)) ?? {};
  if (own.site.digest === saved.digest && (reader.isSameBuild || !exact)) return own;
  if (!reader.before || reader.isSameBuild || !form) return undefined;
  if (form === saved.form && exact === saved.exact) return own;
  // A release may reorder a list. So trust a match by index only if the code was edited and exactly one function in any
  // list is new.
  if (reader.origin.positional.has(twin) && (reader.newInLists !== 1 || form === saved.form)) return undefined;
  if (reader.host.isPaired?.(twin) || form === saved.form) return own;
  // If either function exists in both releases, this is not an edit: `onCreate` just picked a different function this
  // time.
  return reader.before.forms.includes(form) || reader.classes.facts.saved.forms.includes(String(saved.form))
    ? undefined
    : own;
}

/**
 * Returns whether `twin` can be reused as it is: it corresponds to the saved function, and captures only constants that
 * already have the right values.
 *
 * @param {Saved} saved
 * @param {any} twin
 * @param {Reader} reader
 * @param {Set<Saved>} seen
 * @returns {boolean}
 */
function fits(saved, twin, reader, seen = new Set()) {
  if (typeof twin !== "function" || isOnceClosure(twin)) return false;
  if (seen.has(saved)) return true;
  seen.add(saved);
  const isSame = (/** @type {any} */ reference, /** @type {any} */ own) => {
    const other = reader.peek(reference);
    return other?.kind === FUNCTION
      ? other.twin === own && fits(other.data, own, reader, seen)
      : Object.is(reader.get(reference), own);
  };
  const bound = boundOf(twin);
  if (saved.bound || bound) {
    // A new release of the game may bind a different method for the same timer or handler. Accept that method.
    const isKept = (/** @type {any} */ part, /** @type {number} */ at) =>
      (at === 0 && part[0] === "program" && reader.isOtherRelease && reader.host.isPaired?.(twin)) ||
      isSame(part, bound?.[at]);
    return saved.bound?.length === bound?.length && Boolean(saved.bound?.every(isKept));
  }
  const own = versionOf(saved, twin, reader);
  const selves = saved.self ? [saved.self] : (saved.candidates ?? []);
  if (!own || !selves.every((self) => reader.get(self) === reader.peek(self)?.twin)) return false;
  return own.variables.every((variable) => {
    const old = reader.variables.savedFor(variable, own, saved);
    if (variable.isMutable || old?.[2] !== undefined) return false;
    return old ? isSame(old[1], variable.value) : reader.variables.isUntouched(variable);
  });
}

/**
 * The captured variables of each recreated function, each with a getter for its restored value. `fillCells` sets them
 * later, because a value may refer back to the function.
 *
 * @type {WeakMap<object, Array<[import("../analyze/closures.cjs").Cell, () => unknown]>>}
 */
const fillings = new WeakMap();

/**
 * Recompiles a closure with captured variables that the restore can set. Throws if it cannot be recreated from its
 * source.
 *
 * @param {Closure} closure
 * @param {Function} original
 * @param {Saved | undefined} saved
 * @param {Reader} reader
 */
function remake(closure, original, saved, reader) {
  const { closures } = reader.classes;
  const { site, home } = closure;
  const self =
    reader.get(saved?.self) ??
    (home?.Class.prototype && reader.host.self instanceof home.Class
      ? reader.host.self
      : reader.additions.substitute(closures.selves.get(original)));
  const fault = closures.faultOf(closure) ?? (site.usesThis && !self && "has an unknown `this`");
  if (fault)
    throw new Error(
      `a callback in ${home?.name ?? "a library"} has captured other values here, and ${fault}. Keep those values in fields`,
    );
  const filled = closure.variables.map((variable) => reader.variables.cellFor(variable, closure, saved));
  const cells = new Map(closure.variables.map(({ name }, at) => [name, filled[at][0]]));
  // The reader may use another edition of the analysis than later saves do.
  const own = home && closures.program.homes.get(home.code);
  const made = closures.make(site.text, home?.code ?? original, { cells, home: own, self });
  fillings.set(made, filled);
  return made;
}

/**
 * Finds a saved closure that has no twin in this process' source. Returns undefined if this release has removed it, or
 * has changed it so that it cannot be identified or needs other variables.
 *
 * @param {Saved} saved
 * @param {Reader} reader
 * @returns {Closure | undefined}
 */
function closureFor(saved, reader) {
  const { closures, program } = reader.classes;
  const home = saved.home === undefined ? undefined : program.homes.get(reader.get(["program", saved.home]));
  if (!home) return undefined;
  const text =
    findClosure(home, saved, reader.isSameBuild) ??
    (saved.role && reader.before && findEdited(home, saved, reader.before.forms, reader.classes.facts.saved.names));
  if (!text) return undefined;
  const site = closures.siteOf(text);
  // Skip the name of the enclosing class or function, which is not saved as a captured variable.
  const declared = [...(site.placeIn(home)?.variables ?? [])].filter(
    ([name]) => !home.scopes.some(({ object }) => object[name] === home.code),
  );
  /** @type {Closure} */
  const closure = {
    site,
    home,
    variables: declared.map(([name, declaration]) => ({ ...declaration, name, value: undefined })),
  };
  const isHeld = (/** @type {import("../analyze/closures.cjs").Variable} */ variable) =>
    reader.variables.savedFor(variable, undefined, saved);
  if (!reader.isSameBuild && !closure.variables.every(isHeld)) return undefined;
  closure.variables = closure.variables.filter(isHeld);
  return closure;
}

/** Records a saved closure that this release lacks, and returns its placeholder. @param {Saved} saved @param {Reader} reader */
function lose({ home = "a library", role }, reader) {
  const [place, holder] = role ?? [];
  const where = place && place !== home ? `${home}.${place.replace(/>+$/, "")}` : home;
  const name = holder || place?.replace(/>+$/, "") || home;
  const message = `this release has changed a callback in ${where}${holder ? ` ('${holder}')` : ""} that the room still holds`;
  return reader.losses.addCallback(name, message);
}

/** @param {Saved} saved @param {unknown} _Class @param {Reader} reader @param {any} twin */
function make(saved, _Class, reader, twin) {
  if (fits(saved, twin, reader)) return twin;
  if (!saved.bound) {
    const closure = versionOf(saved, twin, reader) ?? closureFor(saved, reader);
    return closure ? remake(closure, twin, saved, reader) : lose(saved, reader);
  }
  const [target, ...rest] = saved.bound.map((part) => reader.get(part));
  return reader.losses.has(target) ? target : target.bind(...rest);
}

/**
 * Makes a function that this release has added to `onCreate` use the restored variables and objects, recreating it if
 * necessary.
 *
 * @param {Function} callback
 * @param {Reader} reader
 */
function rebind(callback, reader) {
  const bound = boundOf(callback);
  if (bound) {
    const [target, ...rest] = bound.map((part) => reader.additions.substitute(part));
    if (isOnceClosure(callback))
      return Object.assign(target.bind(...rest), { listener: reader.additions.substitute(bound[1].listener) });
    return [target, ...rest].every((part, at) => part === bound[at]) ? callback : target.bind(...rest);
  }
  const closure = reader.classes.closures.describe(callback);
  const isUntouched = (/** @type {import("../analyze/closures.cjs").Variable} */ variable) =>
    !variable.isMutable && !reader.variables.savedFor(variable, closure) && reader.variables.isUntouched(variable);
  if (closure.home?.library || closure.variables.every(isUntouched)) return callback;
  const made = remake(closure, callback, undefined, reader);
  reader.later(() => fillCells(made));
  return made;
}

/** @param {Function} made */
function fillCells(made) {
  for (const [cell, valueOf] of fillings.get(made) ?? []) cell.value = valueOf();
}

/** @type {import("./kinds.cjs").Kind} */
const FUNCTION = {
  name: "function",
  test: (value) => typeof value === "function",
  isFinal: true,
  keys: Object.keys,
  write,
  scan(callback, baseline, { classes: { closures } }) {
    if (!boundOf(callback)) for (const { value } of closures.describe(callback).variables) baseline.note(value);
  },
  make,
  fill(made, /** @type {Saved} */ saved, reader) {
    for (const part of saved.bound?.slice(1) ?? [saved.self]) reader.get(part);
    if (Number.isInteger(saved.bound?.[0][0])) reader.get(saved.bound?.[0]);
    if (fillings.has(made)) return fillCells(made);
    // The twin has kept its variables, but the objects in them still have to be restored.
    const own = saved.bound ? undefined : reader.classes.closures.describe(made);
    for (const variable of own?.variables ?? []) reader.get(reader.variables.savedFor(variable, own, saved)?.[1]);
  },
};

module.exports = { FUNCTION, boundOf, inspectAll, rebind, uninspected, versionOf };
