// How a function that a room holds is written to a save and made again.
// A function from `onCreate` is replaced by its twin, if that has captured the same. Any other is made from this process' source.
"use strict";

const { canInspect, partsOfBound } = require("./inspect.cjs");
const { assigns, isArrow, isNative, textOf } = require("./source.cjs");

/** @typedef {import("./closures.cjs").Closure} Closure */
/** @typedef {import("./writer.cjs").Writer} Writer */
/** @typedef {import("./reader.cjs").Reader} Reader */
/**
 * @typedef {object} Saved
 * @property {any[]} [bound] the parts of a bound function
 * @property {string} [home]
 * @property {string} digest
 * @property {number} length
 * @property {Array<[string, any, number?]>} variables each with its value, and with its number if it can change
 * @property {any} [self]
 * @property {any[]} [candidates] the objects that `this` may be, if that is not known
 */

const REMEDY = "Use a method, and for a timer after() or every()";

/** @type {WeakMap<Function, any[] | undefined>} */
const bounds = new WeakMap();

/** @param {Function} callback */
function boundOf(callback) {
  if (!bounds.has(callback))
    bounds.set(callback, isNative(textOf(callback)) ? (partsOfBound(callback) ?? []) : undefined);
  return bounds.get(callback);
}

/**
 * Returns the number of a variable that can change. Scopes have no identity, so two with the same name and contents count as one.
 *
 * @param {import("./closures.cjs").Variable} variable @param {Closure} closure @param {Writer} writer
 */
function numberOf({ name, scope, cell }, { site, home }, writer) {
  const contents = cell ? [cell] : [home, name, scope?.description, ...Object.entries(scope?.object ?? {}).flat()];
  const key = contents.map((part) => writer.numberOf(part)).join();
  const uses = writer.memo(`users of ${key}`, () => new Set());
  if (!cell && uses.has(site) && assigns(site.text, name))
    writer.refuse(`may share its variable '${name}' with another function`, "Keep that value in a field");
  uses.add(site);
  return writer.numberOf(key);
}

/**
 * Returns the objects that may be the `this` of an arrow function. The inspector does not show it, so it follows from the class
 * in which the function is written.
 *
 * @param {Function} callback @param {Closure} closure @param {Writer} writer
 * @returns {any[]}
 */
function selvesOf(callback, { site, home, self }, writer) {
  if (self) return [self];
  // In a method of an object literal or of a local class, `this` is not that of the class around it.
  const locals = writer.memo("local methods", () => {
    const all = [...writer.values, ...writer.origin.classes.values()].filter(
      (value) => typeof value === "function" && !writer.classes.program.names.has(value),
    );
    return [...new Set(all.map(textOf))].filter((text) => !isArrow(text));
  });
  if (!home?.Class.prototype || locals.some((text) => text.includes(site.text))) return [];
  const seen = writer.classes.closures.selves.get(callback);
  if (seen instanceof home.Class) return [seen];
  if (writer.host.self instanceof home.Class) return [writer.host.self];
  const instances = writer.memo(home, () => writer.values.filter((value) => value instanceof home.Class));
  const holders = writer.memo(`holders of ${home.name} ${site.digest}`, () => {
    const held = (/** @type {any} */ one) =>
      site.fields.map((field) => Object.getOwnPropertyDescriptor(one, field)?.value);
    return new Map(
      instances.flatMap((one) => held(one).map((value) => [writer.host.callbackOf?.(value) ?? value, one])),
    );
  });
  if (holders.has(callback)) return [holders.get(callback)];
  const born = instances.filter((one) => writer.origin.labels.has(one));
  const isSure =
    writer.origin.counts.get(home.Class.prototype) === 1 &&
    (instances.length === 1 || writer.origin.labels.has(callback));
  // Several of them tell the caller that `this` is in the save, but not which it is.
  return born.length === 1 && !isSure ? [born[0], born[0]] : born;
}

/** @param {Function} callback @param {Writer} writer */
function write(callback, writer) {
  const { closures } = writer.classes;
  const isBorn = writer.origin.labels.has(callback);
  const bound = boundOf(callback);
  if (!canInspect())
    return writer.refuse(
      "is a function, and this runtime has no node:inspector",
      "Give the room onCacheRoom and onRestoreRoom",
    );
  if (bound?.length === 0) return writer.refuse("is a native function", REMEDY);
  if (bound) return { bound: bound.map((part, at) => writer.put(part, `bound[${at}]`, true)), variables: [] };
  const closure = closures.describe(callback);
  const { site, home } = closure;
  /** @type {Saved} */
  const saved = { home: home?.name, digest: site.digest, length: site.text.length, variables: [] };
  for (const variable of closure.variables) {
    saved.variables.push([
      variable.name,
      writer.put(variable.value, `<${variable.name}>`, true),
      variable.isMutable ? numberOf(variable, closure, writer) : undefined,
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

/** @param {Saved} saved @param {Reader} reader */
function ownSourceOf(saved, { classes: { closures, program } }) {
  const home = program.homes.get(program.values.get(saved.home ?? ""));
  return { home, text: closures.find(home, saved.length, saved.digest) };
}

/** Returns whether a twin has captured what the saved function had. @param {Saved} saved @param {any} twin @param {Reader} reader @param {Set<Saved>} seen @returns {boolean} */
function fits(saved, twin, reader, seen = new Set()) {
  if (typeof twin !== "function") return false;
  if (seen.has(saved)) return true;
  seen.add(saved);
  const isSame = (/** @type {any} */ reference, /** @type {any} */ own) => {
    const other = reader.peek(reference);
    return other?.kind === FUNCTION
      ? other.twin === own && fits(other.data, own, reader, seen)
      : Object.is(reader.get(reference), own);
  };
  const bound = boundOf(twin);
  if (saved.bound || bound)
    return (
      saved.bound?.length === bound?.length && Boolean(saved.bound?.every((part, at) => isSame(part, bound?.[at])))
    );
  const { site, variables } = reader.classes.closures.describe(twin);
  if (site.digest !== saved.digest && (!reader.isOtherRelease || ownSourceOf(saved, reader).text)) return false;
  const selves = saved.self ? [saved.self] : (saved.candidates ?? []);
  if (!selves.every((self) => reader.get(self) === reader.peek(self)?.twin)) return false;
  return variables.every(({ name, value, isMutable }) => {
    const old = saved.variables.find(([other]) => other === name);
    return !isMutable && (!old || (old[2] === undefined && isSame(old[1], value)));
  });
}

/** The variables of each function that a reader has made. @type {WeakMap<Saved, Map<string, import("./closures.cjs").Cell>>} */
const cellsOf = new WeakMap();

/** @param {Saved} saved @param {unknown} _Class @param {Reader} reader @param {any} twin */
function make(saved, _Class, reader, twin) {
  if (fits(saved, twin, reader)) return twin;
  if (saved.bound) {
    const [target, ...rest] = saved.bound.map((part) => reader.get(part));
    return target.bind(...rest);
  }
  const { closures } = reader.classes;
  let { home, text } = ownSourceOf(saved, reader);
  const own = typeof twin === "function" && !boundOf(twin) ? closures.describe(twin) : undefined;
  const isOfTwin = own && (own.site.digest === saved.digest || (!text && reader.isOtherRelease));
  if (isOfTwin) [home, text] = [own.home, own.site.text];
  if (!text)
    throw new Error(
      `this release has changed a callback in ${saved.home ?? "a library"} that the room still holds. ${REMEDY}`,
    );
  const site = closures.siteOf(text);
  const self =
    reader.get(saved.self) ??
    (home?.Class.prototype && reader.host.self instanceof home.Class ? reader.host.self : undefined);
  const fault =
    closures.faultOf(isOfTwin ? own : { site, variables: [] }) ?? (site.usesThis && !self && "has an unknown `this`");
  if (fault)
    throw new Error(
      `a callback in ${saved.home ?? "a library"} has captured other values here, and ${fault}. Keep those values in fields`,
    );
  const cells = new Map();
  for (const { name, value, isMutable, scope } of isOfTwin ? own.variables : [])
    cells.set(name, isMutable ? reader.cell(`${scope?.description} ${name}`, value) : { value });
  for (const [name, , number] of saved.variables) cells.set(name, number === undefined ? {} : reader.cell(number));
  for (const { name, isMutable, scope } of isOfTwin ? own.variables : [])
    if (isMutable) reader.moved.set(`${scope?.description} ${name}`, cells.get(name));
  cellsOf.set(saved, cells);
  return closures.make(text, home?.code ?? twin, { cells, home, self });
}

/** Returns a function that this release has added to `onCreate`, made to share the variables that have moved. @param {any} callback @param {Reader} reader */
function rebind(callback, reader) {
  const { closures, program } = reader.classes;
  if (typeof callback !== "function" || boundOf(callback) || program.names.has(callback)) return callback;
  const closure = closures.describe(callback);
  const { site, home, variables } = closure;
  const moved = variables.map(({ name, scope, cell }) => !cell && reader.moved.get(`${scope?.description} ${name}`));
  if (!moved.some(Boolean)) return callback;
  const self =
    home?.Class.prototype && reader.host.self instanceof home.Class ? reader.host.self : closures.selves.get(callback);
  if (closures.faultOf(closure) || (site.usesThis && !self))
    throw new Error(`a new callback in ${home?.name} uses a variable that has moved. Keep that value in a field`);
  return closures.make(site.text, home?.code ?? callback, {
    cells: new Map(variables.map(({ name, value }, at) => [name, moved[at] || { value }])),
    home,
    self,
  });
}

/** @type {import("./kinds.cjs").Kind} */
const FUNCTION = {
  name: "function",
  test: (value) => typeof value === "function",
  isFinal: true,
  keys: Object.keys,
  write,
  make,
  fill(_, /** @type {Saved} */ saved, reader) {
    for (const part of saved.bound ?? [saved.self]) reader.get(part);
    for (const [name, value] of saved.variables)
      Object.assign(cellsOf.get(saved)?.get(name) ?? {}, { value: reader.get(value) });
  },
};

module.exports = { FUNCTION, boundOf, rebind };
