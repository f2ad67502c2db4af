// The compatibility checks of `fit.cjs` for fields, keys and variables that a release of the game has removed, renamed
// or added. A record is a plain object.
"use strict";

const { keyOf, nameOf, outer, valueOf } = require("../reflect/expressions.cjs");
const { constantOf, successorOf } = require("./fit-removals.cjs");
const { enclosing, isFunction } = require("../reflect/syntax.cjs");
const { hasIdentity, isRecord, kindOf, listAt } = require("../reflect/values.cjs");

/** @typedef {import("./fit.cjs").Fit} Fit */
/** @typedef {import("../analyze/facts.cjs").Write} Write */

/**
 * Returns the multiset difference of two lists of object literals. Entries are matched by target and keys first, and
 * then by keys alone.
 *
 * @param {Array<[string, string[]]>} these
 * @param {Array<[string, string[]]>} those
 */
function recordsBeyond(these, those) {
  const rest = [...those];
  const cancel =
    (/** @type {(record: [string, string[]]) => string} */ textOf) => (/** @type {[string, string[]]} */ record) => {
      const at = rest.findIndex((other) => textOf(other) === textOf(record));
      return at < 0 || !rest.splice(at, 1);
    };
  return these.filter(cancel(String)).filter(cancel(([, keys]) => String(keys)));
}

/**
 * Reports saved fields and variables that may have been renamed. Data that the new code no longer uses is normally safe
 * to ignore. But if the release also adds a field or variable, that could be its new name, and the value would be lost
 * silently.
 *
 * @param {Fit} fit
 */
function checkRenames(fit) {
  const { reader, facts, oldNames } = fit;
  const names = new Set(facts.saved.names);
  const oldWritten = new Set(fit.before.written);
  const variables = reader.variables.added.filter(({ value }) => typeof value !== "function").map(({ name }) => name);
  const added = [
    ...facts.saved.written.filter(
      (name) => !oldWritten.has(name) && !name.endsWith("[]") && (name.length > 2 || !oldNames.has(name)),
    ),
    ...variables,
  ];
  /** @type {Map<string, any[]>} */
  const dropped = new Map();
  for (const [{ saved }, [sample]] of fit.instances) {
    const old = [...saved.declared.slice(0, saved.fieldCount), ...(saved.later ?? [])];
    if (!saved.libraries)
      added.unshift(...[...reader.classes.infoOf(sample).written].filter((name) => !old.includes(name)));
  }
  for (const { value, names: keys, type } of fit.restored) {
    const { saved } = type;
    const info = reader.classes.infoOf(value);
    const old = saved.libraries ? [] : [...saved.declared.slice(0, saved.fieldCount), ...(saved.later ?? [])];
    for (const key of [...keys, ...old.filter((name) => name[0] === "#")]) {
      if (key[0] !== "#" && (value[key] === undefined || typeof value[key] === "function")) continue;
      const isOwn = old.includes(key) && !info.written.has(key);
      if ((isOwn && !info.used.has(key)) || (oldNames.has(key) && !names.has(key) && !saved.libraries))
        listAt(dropped, key).push(value);
      if (old.includes(key) && isComputed(fit, value, key) && !type.added.includes(key))
        fit.report("type", key, [value], (path) => `${path}.${key} was a field, and is a getter or method now`);
    }
  }
  const hint = (/** @type {string} */ name) => `and this release adds '${name.replace(/^this\./, "")}'`;
  for (const [key, objects] of added.length > 0 ? dropped : []) {
    const successor = successorOf(fit, key, objects, added) ?? variables[0];
    if (successor)
      fit.report("removed", key, objects, (path) => `${path}.${key} is no longer used, ${hint(successor)}`);
  }
  for (const name of added.length > 0 ? reader.variables.dropped() : [])
    fit.report("removed", name, [], () => `the variable '${name}' of onCreate is gone, ${hint(added[0])}`);
  for (const name of reader.variables.ambiguous)
    fit.report("removed", name, [], () => `several variables of onCreate fit the saved '${name}'`);
}

/**
 * Returns whether a restored field shadows a getter or method that has replaced it in this release.
 *
 * @param {Fit} fit
 * @param {object} object
 * @param {string} key
 */
function isComputed(fit, object, key) {
  const { chain, written } = fit.reader.classes.infoOf(object);
  return (
    !written.has(key) &&
    typeof Reflect.get(object, key) !== "function" &&
    chain.some(({ prototype }) => Object.hasOwn(prototype, key))
  );
}

/**
 * Reports saved plain objects whose literal or constant has changed: it has gained keys, or its keys have become class
 * fields.
 *
 * @param {Fit} fit
 */
function checkRecords(fit) {
  const { before, facts, holdings } = fit;
  const gone = recordsBeyond(before.records, facts.saved.records);
  const fresh = recordsBeyond(facts.saved.records, before.records);
  for (const [target, keys] of gone) {
    const shared = (/** @type {[string, string[]]} */ [other, now]) =>
      now.filter((key) => keys.includes(key)).length + (other === target ? 0.5 : 0);
    const best = Math.max(0.5, ...fresh.map(shared));
    const larger = before.records
      .map(([, other]) => other)
      .filter((other) => other.length > keys.length && keys.every((key) => other.includes(key)));
    const hasAll = (/** @type {object} */ record) => (/** @type {string[]} */ all) =>
      all.every((key) => Object.hasOwn(record, key));
    const candidates =
      keys.length > 0 ? fit.restored.map(({ value }) => value) : holdings.valuesOf(target).map(({ value }) => value);
    const records = candidates.filter(
      (value) => isRecord(value) && hasAll(value)(keys) && (keys.length === 0 || !larger.some(hasAll(value))),
    );
    const heirs = fresh.filter((record) => shared(record) === best);
    for (const key of heirs.flatMap(([, now]) => now).filter((one) => !keys.includes(one))) {
      const lacking = records.filter((record) => !Object.hasOwn(record, key));
      if (lacking.length > 0 && !hasSameDefault(fit, key))
        fit.report(
          "missing",
          key,
          lacking,
          (path) => `${path} lacks the key '${key}', which this release gives such records`,
        );
    }
    const moved = keys.filter(
      (key) =>
        heirs.length > 0 &&
        !heirs.some(([, now]) => now.includes(key)) &&
        facts.written.has(`this.${key}`) &&
        !before.written.includes(`this.${key}`),
    );
    for (const key of records.length > 0 ? moved : [])
      fit.report(
        "removed",
        key,
        records,
        (path) => `${path}.${key} is no longer made, and this release adds a field of that name`,
      );
    const isClassNow =
      keys.length > 0 &&
      keys.every((key) => facts.written.has(`this.${key}`)) &&
      keys.some((key) => !before.written.includes(`this.${key}`));
    if (records.length > 0 && isClassNow && !facts.saved.records.some(([, now]) => String(now) === String(keys)))
      fit.report(
        "type",
        target,
        records,
        (path) => `${path} is a record, and this release makes a class instance with its keys`,
      );
  }
}

/**
 * Returns whether every read of a new key falls back to the key's initial value, as in `player.bonus ?? 0`. Old objects
 * then work without the key.
 *
 * @param {Fit} fit
 * @param {string} key
 */
function hasSameDefault(fit, key) {
  const firsts = fit.facts.firstValues.get(key) ?? [];
  return fit.facts.reads.get(key)?.every(({ fallback }) => fallback !== undefined && firsts.includes(fallback));
}

/**
 * Returns whether a name is that of a member of arrays or iterators. Code often derives those from a container, and
 * gives them its name.
 *
 * @param {string} name
 */
const isOfContainers = (name) => name in Array.prototype || name === "next";

/** Returns whether some code reads a field without a check. @param {Fit} fit @param {string} name @param {string} [writer] a function that sets it first */
function isNeeded(fit, name, writer) {
  return fit.facts.reads.get(name)?.some(({ isChecked, place }) => !isChecked && place !== writer);
}

/**
 * Returns the restored objects that an assignment could apply to, as far as static analysis can tell.
 *
 * @param {Fit} fit
 * @param {Write} write
 */
function targetsOf(fit, { home, isOwn, object, node, name }) {
  if (isOwn) return home.Class.prototype ? fit.holdings.objects().filter((value) => value instanceof home.Class) : [];
  const { syntax } = home;
  if (!object) return [];
  const made = valueOf(syntax, object);
  const Class = made.type === "NewExpression" ? home.resolve(made.callee)?.value : undefined;
  if (Class?.prototype) return fit.holdings.objects().filter((value) => value instanceof Class);
  const text = syntax.textOf(object);
  const uses = syntax
    .within(enclosing(node, isFunction) ?? node)
    .filter((one) => one.object && syntax.textOf(one.object) === text);
  const siblings = [...uses, ...(made.properties ?? [])]
    .flatMap((one) => keyOf(one) ?? [])
    .filter((key) => key !== name && fit.oldNames.has(key));
  return siblings.length > 0 ? fit.holdings.objects().filter((value) => siblings.every((key) => key in value)) : [];
}

/**
 * Reports fields and containers that the new release needs, but that are unset or empty in the restored room. For
 * example, the new `startRound` sets `this.deadline`, but the running round was started by the old one, which did not.
 *
 * @param {Fit} fit
 */
function checkNewFields(fit) {
  const { reader, facts, holdings, oldWritten } = fit;
  for (const [object, name] of reader.unknownFields)
    fit.report(
      "missing",
      name,
      [object],
      (path) => `${path} lacks the new field '${name}', which its constructor computes from arguments or other fields`,
    );
  const [oldMembers, oldOwn] = [new Set(fit.before.members), new Set(fit.before.written)];
  const writes = facts.writes.filter(
    ({ place }) => !["constructor", "onCreate"].includes(place) && fit.mayHaveRun.has(place),
  );
  const isNewCode = (/** @type {string} */ name) =>
    facts.writes.some((write) => write.name === name) && !writes.some((write) => write.name === name);
  const objects = new Set(holdings.objects());
  // What the process provides, such as a field that is left out, is never outdated.
  const isSaved = (/** @type {any} */ value) => (hasIdentity(value) ? objects.has(value) : kindOf(value) !== "");
  for (const [holder, field] of facts.needs.filter(
    ([one, key]) => !oldMembers.has(`${one}.${key}`) && !key.endsWith("[]") && !isOfContainers(key),
  )) {
    const held = holdings.valuesOf(holder).filter(({ value }) => isSaved(value));
    const isLacked = held.length > 0 && held.every(({ value }) => !(field in Object(value)));
    if (isLacked && !(isNewCode(field) && !facts.written.has(`this.${field}`)))
      fit.report(
        "missing",
        field,
        held.map(({ value }) => value),
        () => `${held[0].path} lacks '${field}', which this release uses`,
      );
  }
  for (const write of writes) {
    const { name, place, isOwn, isUpdate } = write;
    if (name.endsWith("[]")) {
      const container = name.slice(0, -2);
      if (holdings.valuesOf(container).length === 0 && !facts.variables.has(container)) continue;
      const isIndex =
        facts.reads.get(name)?.some(({ fallback }) => fallback === undefined) &&
        writes.some(
          (other) =>
            other.place === place &&
            other.name.endsWith("[]") &&
            oldWritten.has(other.name) &&
            holdings.valuesOf(other.name).length > 0,
        );
      if (
        !oldWritten.has(name) &&
        !fit.oldNames.has(container) &&
        (isIndex || isNeeded(fit, name)) &&
        holdings.valuesOf(name).length === 0
      )
        fit.report("missing", container, [], () => `the new '${container}' is empty, though ${place} fills it`);
    } else if (
      !(isOwn ? oldOwn.has(`this.${name}`) : oldWritten.has(name)) &&
      (isUpdate || isNeeded(fit, name, place)) &&
      write.object &&
      !write.home.resolve(write.object)
    ) {
      const targets = targetsOf(fit, write);
      // If the code names the class or the holder, and the room has no such object, then nothing lacks the field.
      const holder = nameOf(write.home.syntax, write.object);
      const isAbsent =
        isOwn ||
        valueOf(write.home.syntax, write.object).type === "NewExpression" ||
        (holder !== "" && !holdings.valuesOf(holder).some(({ value }) => objects.has(value)));
      const hasValue =
        targets.length > 0
          ? targets.some((one) => one[name] !== undefined)
          : isAbsent || holdings.valuesOf(name).some(({ value }) => value !== undefined);
      if (!hasValue)
        fit.report("missing", name, targets, () => `the new field '${name}' has no value, because ${place} sets it`);
    }
  }
}

/** Returns whether the code could tell `null` from `undefined` in a field. @param {Fit} fit @param {string} name */
function tellsNullApart(fit, name) {
  const isStrict = (/** @type {import("../reflect/syntax.cjs").Node} */ node) =>
    keyOf(node) === name &&
    (outer(node).role === "init" || ["===", "!==", "typeof"].includes(outer(node).parent.operator));
  const { gameHomes } = fit.reader.classes.program;
  return isNeeded(fit, name) || gameHomes.some((home) => home.text.includes(name) && home.syntax.nodes.some(isStrict));
}

/** Returns whether a write assigns the value that the room has there already. @param {Fit} fit @param {Write} write @param {any[]} targets */
function changesNothing(fit, write, targets) {
  const { name } = write;
  const constant = constantOf(write);
  if (!constant || name.endsWith("[]")) return false;
  const isPublic = targets.length > 0 && name[0] !== "#";
  const held = isPublic ? targets.map((one) => one[name]) : fit.holdings.valuesOf(name).map(({ value }) => value);
  // Without a known target, the values may belong to other objects, while the one that is meant has none.
  if (held.length === 0 || (targets.length === 0 && write.object && fit.oldNames.has(name))) held.push(undefined);
  const others = held.filter((value) => value !== constant.value);
  return (
    others.length === 0 || ([constant.value, ...others].every((one) => !kindOf(one)) && !tellsNullApart(fit, name))
  );
}

/**
 * Reports data that this release newly sets in `onJoin` or `onAuth`. Those hooks do not run again, so the players
 * already in the room lack it.
 *
 * @param {Fit} fit
 */
function checkJoins(fit) {
  const { reader, facts, before, holdings } = fit;
  for (const write of facts.joinWrites) {
    const { name, home, isUpdate } = write;
    if (before.joined.includes(name)) continue;
    const field = name.replace(/\[\]$/, "");
    const reads = [...(facts.reads.get(field) ?? []), ...(name === field ? [] : (facts.reads.get(name) ?? []))];
    const isRead =
      reads.some(({ fallback }) => fallback === undefined) ||
      (!write.object && !write.isOwn) ||
      (name !== field && facts.variables.has(field));
    if (
      !isRead ||
      write.node.type === "VariableDeclarator" ||
      (isUpdate && write.object && home.resolve(write.object)) ||
      (!home.isStable(field) && !write.object)
    )
      continue;
    const targets = name === field ? targetsOf(fit, write) : [];
    const isNew =
      !fit.oldNames.has(field) ||
      targets.some((one) => one[name] === undefined && !fit.oldWritten.has(name)) ||
      (targets.length > 0 && targets.every((one) => !(name in one))) ||
      [...fit.instances].some(([{ added }, [sample]]) => added.includes(name) && targets.includes(sample));
    const isEmptyNow =
      name !== field &&
      !fit.oldWritten.has(name) &&
      holdings.valuesOf(name).length === 0 &&
      reader.classes.program.values.get(field) === undefined;
    if ((isNew || isEmptyNow) && !changesNothing(fit, write, targets))
      fit.report(
        "missing",
        field,
        targets,
        () => `this release sets '${field}' when a player joins, and the players are already in the room`,
      );
  }
}

module.exports = { checkJoins, checkNewFields, checkRecords, checkRenames };
