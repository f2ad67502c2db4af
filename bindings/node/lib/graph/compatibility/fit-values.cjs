// The compatibility checks of `fit.cjs` for data that keeps its name in a new release of the game, but changes its type
// or meaning. A kind is a coarse type from `savedKindOf`, such as "number" or "Map".
"use strict";

const { changedMeanings } = require("../analyze/enum-codes.cjs");
const { tagOf } = require("../analyze/function-facts.cjs");
const { FRAMEWORK } = require("../analyze/fields.cjs");
const { wordsIn } = require("../reflect/source.cjs");
const { entriesOf, isRecord, savedKindOf, listAt } = require("../reflect/values.cjs");

const IDS = /^\.(id|\w+Id)$/;
/** The known kinds of some standard properties of Colyseus and JavaScript, by name. */
const KNOWN_KINDS = new Map(
  Object.entries({ client: "class instance", sessionId: "string", roomId: "string", length: "number", size: "number" }),
);
const CONTAINERS = ["array", "Map", "Set", "record", "class instance"];

/** @typedef {import("./fit.cjs").Fit} Fit */
/** @typedef {import("./value-index.cjs").Held} Held */

/**
 * Groups `name:source` strings by name. A source describes a value assigned to that name: a kind, `.field`,
 * `@variable`, `~layout`, or `?` if unknown.
 *
 * @param {string[]} kinds
 */
function sourcesByName(kinds) {
  /** @type {Map<string, string[]>} */
  const sources = new Map();
  for (const fact of kinds)
    listAt(sources, fact.slice(0, fact.lastIndexOf(":"))).push(fact.slice(fact.lastIndexOf(":") + 1));
  return sources;
}

/** @param {string} kind */
const withArticle = (kind) => `${kind === "array" ? "an" : "a"} ${kind}`;

/**
 * Returns the part of a semantic version that a breaking change increments: "2" for 2.1.3, and "0.4" for 0.4.1.
 *
 * @param {string} version
 */
const lineOf = (version) => (version.includes("-") ? version : /^(0\.)*\d+/.exec(version)?.[0]);

/** @param {Fit} fit @param {string} name @param {Held} held @param {string} kind the kind that this release expects */
function reportKind(fit, name, { holder, path, value }, kind) {
  const old = value === null ? "null" : withArticle(savedKindOf(value));
  fit.report("type", name, [holder], () => `${path} is ${old}, and this release makes it ${withArticle(kind)}`);
}

/**
 * Reports saved values whose type, tuple length or key format differs from what this release's code assigns.
 *
 * @param {Fit} fit
 */
function checkKinds(fit) {
  const { before, facts, holdings } = fit;
  const old = sourcesByName(before.kinds);
  const now = sourcesByName(facts.saved.kinds);
  /** Returns the kinds of value that a source gives. @param {string} source @returns {string[]} */
  const kindsOf = (source) => {
    if (!/^[.@]/.test(source)) return /^[?~]/.test(source) ? [] : [source];
    const name = source.slice(1);
    const all = [
      KNOWN_KINDS.get(name),
      ...(now.get(name) ?? []),
      ...holdings.valuesOf(name).map(({ value }) => savedKindOf(value)),
    ];
    return all.flatMap((kind) => (kind && !/^[.@?~]|^null/.test(kind) ? [kind] : []));
  };
  for (const [name, sources] of now) {
    const gained = sources.filter((one) => !old.get(name)?.includes(one));
    const lost = (old.get(name) ?? []).filter((one) => !sources.includes(one));
    if (gained.length === 0 || lost.length === 0) continue;
    const kinds = gained.flatMap(kindsOf).filter((kind) => kind !== "null");
    const isLaidOutAnew = [lost, gained].every((some) => some.some((one) => one[0] === "~"));
    const otherId = lost.some((one) => IDS.test(one)) && gained.every((one) => one[0] === ".") && gained[0];
    for (const held of holdings.valuesOf(name)) {
      const kind = held.value === null ? "null" : savedKindOf(held.value);
      if (isLaidOutAnew && (kind === "string" || lost.includes(`~${held.value?.length}`)))
        fit.report("meaning", name, [held.holder], () => `${held.path} has another layout in this release`);
      if (kind === "null" && (sources.includes(kind) || !lost.includes(kind))) continue;
      const isLost = (/** @type {string} */ one) => kindsOf(one).includes(kind) || kindsOf(one).length === 0;
      // It is not enough that the new code still assigns the saved type: a field may start as "", and now get objects
      // where it got ids. So also require a falsy saved value, or that no removed assignment has a known type.
      const isKept = sources.includes(kind) && (!held.value || lost.every((one) => kindsOf(one).length === 0));
      if (!kind || isKept || !lost.some(isLost)) continue;
      if (kinds.length > 0 && !kinds.includes(kind)) reportKind(fit, name, held, kinds[0]);
      else if (otherId)
        fit.report(
          "meaning",
          name,
          [held.holder],
          () => `${held.path} is an id, and this release takes it from '${otherId.slice(1)}'`,
        );
    }
  }
}

/**
 * Reports restored fields whose container type or fixed size differs from the value that `onCreate` gave them here.
 * This catches changes that static analysis misses.
 *
 * @param {Fit} fit
 */
function checkFirstValues(fit) {
  const { reader, before, facts, holdings } = fit;
  for (const { holder, key, first, value } of reader.additions.replaced) {
    const path = `${holdings.pathOf(holder)}.${key}`;
    const [sample, firstSample] = [value, first].map((one) =>
      ["array", "Map", "Set"].includes(savedKindOf(one)) ? entriesOf(one)[0]?.[1] : undefined,
    );
    const differs = (/** @type {unknown} */ old, /** @type {unknown} */ now, /** @type {string} */ name) =>
      CONTAINERS.includes(savedKindOf(now)) &&
      !["", "function"].includes(savedKindOf(old)) &&
      savedKindOf(old) !== savedKindOf(now) &&
      !(
        facts.saved.kinds.includes(`${name}:${savedKindOf(old)}`) &&
        before.kinds.includes(`${name}:${savedKindOf(now)}`)
      );
    const isResized = /^(push|pop|shift|unshift|splice)$/;
    const isFixed = (/** @type {any} */ list) =>
      ArrayBuffer.isView(list) ||
      (Array.isArray(list) &&
        list.length > 1 &&
        list.every((one) => Array.isArray(one) || Object.is(one, list[0])) &&
        !facts.saved.members.some((one) => one.startsWith(`${key}.`) && isResized.test(one.slice(key.length + 1))) &&
        facts.writes.filter(({ name }) => name === key).length <= 1);
    const shapeOf = (/** @type {any} */ list) => `${list?.constructor?.name}(${list?.length})`;
    if (isFixed(first) && savedKindOf(value) === savedKindOf(first) && shapeOf(value) !== shapeOf(first))
      fit.report(
        "type",
        key,
        [holder],
        () => `${path} is ${shapeOf(value)}, and this release makes it ${shapeOf(first)}`,
      );
    else if (differs(value, first, key)) reportKind(fit, key, { holder, path, value }, savedKindOf(first));
    else if (differs(sample, firstSample, `${key}[]`))
      reportKind(fit, key, { holder, path: `${path}[0]`, value: sample }, savedKindOf(firstSample));
  }
}

/**
 * Reports saved string constants, enum values and list indexes that may mean something else in this release.
 *
 * @param {Fit} fit
 */
function checkCodes(fit) {
  const old = new Set(fit.before.tags);
  const now = new Set(fit.facts.saved.tags);
  const uses = new Map(fit.facts.saved.tagsByUse);
  // A tag may have been renamed if a new one has appeared where it has gone: in the whole code, or in one of its uses.
  const renamed = new Set(
    [[[...old], [...now]], ...(fit.before.tagsByUse ?? []).map(([use, tags]) => [tags, uses.get(use) ?? []])].flatMap(
      ([before, after]) => {
        const kept = new Set(after);
        return after.some((tag) => !old.has(tag)) ? before.filter((tag) => !kept.has(tag)) : [];
      },
    ),
  );
  const isRenamed = (/** @type {Held} */ { value }) => typeof value === "string" && renamed.has(tagOf(value));
  for (const { value, holder, path } of renamed.size > 0 ? fit.holdings.primitives().filter(isRenamed) : [])
    fit.report("meaning", value, [holder], () => `${path} is "${value}", which this release may have renamed`);
  /** The paths of the reported values. A `migrate` would otherwise convert one twice. */
  const reported = new Set();
  const changes = [...changedMeanings(fit.before.codes, fit.facts.saved.codes)];
  for (const { name, isChanged, isEnum, what } of changes.sort((a, b) => Number(!a.name) - Number(!b.name))) {
    const named = fit.holdings.valuesOf(name);
    // If the room has nothing under this name, it may be a parameter's name. For an enum, check all primitive values
    // then.
    const held = (named.length === 0 && isEnum ? fit.holdings.primitives() : named).filter(
      ({ value, path }) => isChanged(value) && !reported.has(path),
    );
    for (const { path } of held) reported.add(path);
    if (held.length > 0)
      fit.report(
        "meaning",
        name || "enum",
        held.map(({ holder }) => holder),
        () => `${held[0].path} is ${JSON.stringify(held[0].value)}, and ${what} in this release`,
      );
  }
}

/**
 * Reports saved objects from another version of a library, whose internal fields may have changed.
 *
 * @param {Fit} fit
 */
function checkLibraries(fit) {
  const { reader, facts } = fit;
  /** @param {string} name @param {string} old @param {string | undefined} now @param {any[]} objects */
  const report = (name, old, now, objects) =>
    fit.report(
      "library",
      name,
      objects,
      (path) => `${path} is from ${name} ${old}, and this release has ${now ?? "none"}`,
    );
  for (const [{ saved }, objects] of fit.instances) {
    const now = reader.classes.infoOf(objects[0]).saved.libraries ?? [];
    for (const [name, old] of saved.libraries ?? [])
      if (!now.some((one) => one[0] === name && one[1] === old)) report(name, old, new Map(now).get(name), objects);
  }
  // Some libraries, such as physics engines, use plain objects. Recognize those by keys that occur in the library's
  // code but not in the game's.
  for (const [name, old] of fit.before.libraries) {
    const now = new Map(facts.saved.libraries).get(name);
    if (!now || lineOf(now) === lineOf(old) || FRAMEWORK.test(name)) continue;
    const words = wordsIn(
      [...reader.classes.program.homes.values()]
        .map(({ library, text }) => (library?.name === name ? text : ""))
        .join(),
    );
    const isForeign = (/** @type {string} */ key) => words.has(key) && !fit.oldNames.has(key);
    const records = fit.restored.filter(({ value, names }) => isRecord(value) && names.filter(isForeign).length > 1);
    if (records.length > 0)
      report(
        name,
        old,
        now,
        records.map(({ value }) => value),
      );
  }
}

module.exports = { checkCodes, checkFirstValues, checkKinds, checkLibraries };
