// Checks whether the data of a room that another release has saved still fits the code of this one.
// It compares the facts of both releases with what the room really holds, so an edit that touches none of its data is no obstacle.
// It cannot see a change of meaning alone, such as from seconds to milliseconds. The option `version` is for that.
"use strict";

const { changedMeanings } = require("./codes.cjs");
const { keyOf, valueOf } = require("./expressions.cjs");
const { FRAMEWORK } = require("./fields.cjs");
const { Holdings } = require("./holdings.cjs");
const { wordsIn } = require("./source.cjs");
const { enclosing, isFunction } = require("./syntax.cjs");
const { entriesOf, isRecord, kindOf, listAt } = require("./values.cjs");

const IDS = /^\.(id|\w+Id)$/;
/** The kinds of the values that Colyseus and JavaScript give these names. */
const KNOWN_KINDS = new Map(
  Object.entries({ client: "class instance", sessionId: "string", roomId: "string", length: "number", size: "number" }),
);
const CONTAINERS = ["array", "Map", "Set", "record", "class instance"];

/** @typedef {import("../../../colyseus.js").Difference} Difference */
/** @typedef {import("./holdings.cjs").Held} Held */
/** @typedef {import("./facts.cjs").Write} Write */

/** Returns the sources of each name, from facts of the form `name:source`. @param {string[]} kinds */
function sourcesByName(kinds) {
  /** @type {Map<string, string[]>} */
  const sources = new Map();
  for (const fact of kinds)
    listAt(sources, fact.slice(0, fact.lastIndexOf(":"))).push(fact.slice(fact.lastIndexOf(":") + 1));
  return sources;
}

/** @param {string} kind */
const withArticle = (kind) => `${kind === "array" ? "an" : "a"} ${kind}`;

/** Returns the entries of `these` that are left when each of `those` has cancelled one with the same keys. @param {Array<[string, string[]]>} these @param {Array<[string, string[]]>} those */
function recordsBeyond(these, those) {
  const rest = [...those];
  const cancel =
    (/** @type {(record: [string, string[]]) => string} */ textOf) => (/** @type {[string, string[]]} */ record) => {
      const at = rest.findIndex((other) => textOf(other) === textOf(record));
      return at < 0 || !rest.splice(at, 1);
    };
  return these.filter(cancel(String)).filter(cancel(([, keys]) => String(keys)));
}

/** Returns the libraries of two versions that may differ in their data, by the rules of semantic versioning. @param {string} version */
const lineOf = (version) => (version.includes("-") ? version : /^(0\.)*\d+/.exec(version)?.[0]);

class Fit {
  /** @type {Map<string, Difference>} */
  #found = new Map();

  /** @param {import("./reader.cjs").Reader} reader one that has restored a save of another release @param {Map<string, unknown>} roots */
  constructor(reader, roots) {
    this.reader = reader;
    this.before = /** @type {import("./facts.cjs").SavedFacts} */ (reader.before);
    this.facts = reader.classes.facts;
    this.oldNames = new Set(this.before.names);
    this.oldWritten = new Set(this.before.written.map((name) => name.replace(/^this\./, "")));
    this.restored = reader.restored();
    this.holdings = new Holdings(reader, roots, this.oldNames);
    /** The restored objects by their saved class. @type {Map<ReturnType<import("./reader.cjs").Reader["typeOf"]>, any[]>} */
    this.instances = new Map();
    for (const { type, value } of this.restored) listAt(this.instances, type).push(value);
    /** The functions that may have run in the old release, in their old form. A new handler has not. */
    this.mayHaveRun = this.facts.reachedFrom(this.before.places);
  }

  /** @param {boolean} hasPlayers */
  check(hasPlayers) {
    this.#checkRenames();
    this.#checkRecords();
    this.#checkNewFields();
    if (hasPlayers) this.#checkJoins();
    this.#checkKinds();
    this.#checkCodes();
    this.#checkLibraries();
    return [...this.#found.values()];
  }

  /** @param {Difference["kind"]} kind @param {string} name @param {any[]} objects @param {(path: string) => string} describe */
  #report(kind, name, objects, describe) {
    const key = `${kind} ${name}`;
    const other = this.#found.get(key);
    if (other) other.objects = [...new Set([...other.objects, ...objects])];
    else this.#found.set(key, { kind, name, objects, message: describe(this.holdings.pathOf(objects[0])) });
  }

  /** Data that nothing uses any more was removed, unless the release also has a new place for data. Then it may have been renamed. */
  #checkRenames() {
    const { reader, facts, oldNames } = this;
    const names = new Set(facts.saved.names);
    const oldWritten = new Set(this.before.written);
    const added = [
      ...facts.saved.written.filter(
        (name) => !oldWritten.has(name) && !name.endsWith("[]") && (name.length > 2 || !oldNames.has(name)),
      ),
      ...reader.variables.added.filter(({ value }) => typeof value !== "function").map(({ name }) => name),
    ];
    /** @type {Map<string, any[]>} */
    const dropped = new Map();
    for (const [{ saved }, [sample]] of this.instances) {
      const old = [...saved.declared.slice(0, saved.fieldCount), ...(saved.later ?? [])];
      if (!saved.libraries)
        added.unshift(...[...reader.classes.infoOf(sample).written].filter((name) => !old.includes(name)));
    }
    for (const { value, names: keys, type } of this.restored) {
      const { saved } = type;
      const info = reader.classes.infoOf(value);
      const old = saved.libraries ? [] : [...saved.declared.slice(0, saved.fieldCount), ...(saved.later ?? [])];
      for (const key of [...keys, ...old.filter((name) => name[0] === "#")]) {
        if (key[0] !== "#" && (value[key] === undefined || typeof value[key] === "function")) continue;
        const isOwn = old.includes(key) && !info.written.has(key);
        if ((isOwn && !info.used.has(key)) || (oldNames.has(key) && !names.has(key) && !saved.libraries))
          listAt(dropped, key).push(value);
        if (old.includes(key) && this.#isComputed(value, key) && !type.added.includes(key))
          this.#report("type", key, [value], (path) => `${path}.${key} was a field, and is a getter or method now`);
      }
    }
    const hint = `and this release adds '${added[0]?.replace(/^this\./, "")}'`;
    for (const [key, objects] of added.length > 0 ? dropped : [])
      this.#report("removed", key, objects, (path) => `${path}.${key} is no longer used, ${hint}`);
    for (const name of added.length > 0 ? reader.variables.dropped() : [])
      this.#report("removed", name, [], () => `the variable '${name}' of onCreate is gone, ${hint}`);
    for (const name of reader.variables.ambiguous)
      this.#report("removed", name, [], () => `several variables of onCreate fit the saved '${name}'`);
  }

  /** Returns whether a saved field hides a member that this release has given the class in its place. @param {object} object @param {string} key */
  #isComputed(object, key) {
    const { chain, written } = this.reader.classes.infoOf(object);
    return (
      !written.has(key) &&
      typeof Reflect.get(object, key) !== "function" &&
      chain.some(({ prototype }) => Object.hasOwn(prototype, key))
    );
  }

  /** A record lacks the keys that the release has added to the literal or constant that it was made from. */
  #checkRecords() {
    const { before, facts, holdings } = this;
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
        keys.length > 0 ? this.restored.map(({ value }) => value) : holdings.valuesOf(target).map(({ value }) => value);
      const records = candidates.filter(
        (value) => isRecord(value) && hasAll(value)(keys) && (keys.length === 0 || !larger.some(hasAll(value))),
      );
      const heirs = fresh.filter((record) => shared(record) === best);
      for (const key of heirs.flatMap(([, now]) => now).filter((one) => !keys.includes(one))) {
        const lacking = records.filter((record) => !Object.hasOwn(record, key));
        if (lacking.length > 0 && !facts.reads.get(key)?.every((read) => read.hasDefault))
          this.#report(
            "missing",
            key,
            lacking,
            (path) => `${path} lacks the key '${key}', which this release gives such records`,
          );
      }
      const isClassNow =
        keys.length > 0 &&
        keys.every((key) => facts.written.has(`this.${key}`)) &&
        keys.some((key) => !before.written.includes(`this.${key}`));
      if (records.length > 0 && isClassNow && !facts.saved.records.some(([, now]) => String(now) === String(keys)))
        this.#report(
          "type",
          target,
          records,
          (path) => `${path} is a record, and this release makes a class instance with its keys`,
        );
    }
  }

  /** Returns whether some code reads a field without a check. @param {string} name @param {string} [writer] a function that sets it first */
  #isNeeded(name, writer) {
    return this.facts.reads.get(name)?.some(({ isChecked, place }) => !isChecked && place !== writer);
  }

  /** Returns the restored objects whose field a write sets, as far as its code shows that. @param {Write} write */
  #targetsOf({ home, isOwn, object, node, name }) {
    if (isOwn)
      return home.Class.prototype ? this.holdings.objects().filter((value) => value instanceof home.Class) : [];
    const { syntax } = home;
    if (!object) return [];
    const made = valueOf(syntax, object);
    const Class = made.type === "NewExpression" ? home.resolve(made.callee)?.value : undefined;
    if (Class?.prototype) return this.holdings.objects().filter((value) => value instanceof Class);
    const text = syntax.textOf(object);
    const uses = syntax
      .within(enclosing(node, isFunction) ?? node)
      .filter((one) => one.object && syntax.textOf(one.object) === text);
    const siblings = [...uses, ...(made.properties ?? [])]
      .flatMap((one) => keyOf(one) ?? [])
      .filter((key) => key !== name && this.oldNames.has(key));
    return siblings.length > 0 ? this.holdings.objects().filter((value) => siblings.every((key) => key in value)) : [];
  }

  /** A field or container that code from before the move would have filled is empty here. */
  #checkNewFields() {
    const { reader, facts, holdings, oldWritten } = this;
    for (const [object, name] of reader.unknownFields)
      this.#report(
        "missing",
        name,
        [object],
        (path) =>
          `${path} lacks the new field '${name}', which its constructor computes from arguments or other fields`,
      );
    const oldMembers = new Set(this.before.members);
    const writes = facts.writes.filter(
      ({ place }) => !["constructor", "onCreate"].includes(place) && this.mayHaveRun.has(place),
    );
    const isNewCode = (/** @type {string} */ name) =>
      facts.writes.some((write) => write.name === name) && !writes.some((write) => write.name === name);
    for (const [holder, field] of facts.needs.filter(
      ([one, key]) => !oldMembers.has(`${one}.${key}`) && !key.endsWith("[]"),
    )) {
      const held = holdings.valuesOf(holder).filter(({ value }) => (value ?? null) !== null);
      const isLacked = held.length > 0 && held.every(({ value }) => !(field in Object(value)));
      if (isLacked && !(isNewCode(field) && !facts.written.has(`this.${field}`)))
        this.#report(
          "missing",
          field,
          held.map(({ value }) => value),
          () => `${held[0].path} lacks '${field}', which this release uses`,
        );
    }
    for (const write of writes) {
      const { name, place, isOwn, isUpdate } = write;
      if (name.endsWith("[]")) {
        const isIndex =
          facts.reads.has(name) &&
          writes.some(
            (other) =>
              other.place === place &&
              other.name.endsWith("[]") &&
              oldWritten.has(other.name) &&
              holdings.valuesOf(other.name).length > 0,
          );
        if (
          !oldWritten.has(name) &&
          !this.oldNames.has(name.slice(0, -2)) &&
          (isIndex || this.#isNeeded(name)) &&
          holdings.valuesOf(name).length === 0
        )
          this.#report(
            "missing",
            name.slice(0, -2),
            [],
            () => `the new '${name.slice(0, -2)}' is empty, though ${place} fills it`,
          );
      } else if (
        write.object &&
        (isUpdate || this.#isNeeded(name, place)) &&
        !(isOwn ? this.before.written.includes(`this.${name}`) : oldWritten.has(name))
      ) {
        const targets = this.#targetsOf(write);
        if (
          !(targets.length > 0
            ? targets.some((one) => one[name] !== undefined)
            : isOwn || holdings.valuesOf(name).some(({ value }) => value !== undefined))
        )
          this.#report(
            "missing",
            name,
            targets,
            () => `the new field '${name}' has no value, because ${place} sets it`,
          );
      }
    }
  }

  /** The players have joined before the release, so its `onJoin` has not run for them. */
  #checkJoins() {
    const { reader, facts, before, holdings } = this;
    for (const write of facts.joinWrites) {
      const { name, value, home, isUpdate } = write;
      const field = name.replace(/\[\]$/, "");
      const reads = [...(facts.reads.get(field) ?? []), ...(name === field ? [] : (facts.reads.get(name) ?? []))];
      const isRead =
        reads.some(({ hasDefault }) => !hasDefault) ||
        (!write.object && !write.isOwn) ||
        (name !== field && facts.variables.has(field));
      if (
        before.joined.includes(name) ||
        !isRead ||
        write.node.type === "VariableDeclarator" ||
        (!home.isStable(field) && !write.object)
      )
        continue;
      const targets = name === field ? this.#targetsOf(write) : [];
      const isNew =
        !this.oldNames.has(field) ||
        targets.some((one) => one[name] === undefined && !this.oldWritten.has(name)) ||
        (targets.length > 0 && targets.every((one) => !(name in one))) ||
        [...this.instances].some(([{ added }, [sample]]) => added.includes(name) && targets.includes(sample));
      const constant = value && !isUpdate ? (value.type === "Literal" ? value : home.resolve(value)) : undefined;
      const isDefault = constant && targets.length > 0 && targets.every((one) => one[name] === constant.value);
      const isEmptyNow =
        name !== field &&
        !this.oldWritten.has(name) &&
        holdings.valuesOf(name).length === 0 &&
        reader.classes.program.values.get(field) === undefined;
      if ((isNew || isEmptyNow) && !isDefault)
        this.#report(
          "missing",
          field,
          targets,
          () => `this release sets '${field}' when a player joins, and the players are already in the room`,
        );
    }
  }

  #checkKinds() {
    const { reader, before, facts, holdings } = this;
    /** @param {string} name @param {Held} held @param {string} kind */
    const report = (name, { holder, path, value }, kind) =>
      this.#report(
        "type",
        name,
        [holder],
        () => `${path} is ${withArticle(kindOf(value))}, and this release makes it ${withArticle(kind)}`,
      );
    const [old, now] = [before, facts.saved].map(({ kinds }) => sourcesByName(kinds));
    /** Returns the kinds of value that a source gives. @param {string} source @returns {string[]} */
    const kindsOf = (source) => {
      if (!/^[.@]/.test(source)) return [source];
      const name = source.slice(1);
      const all = [
        KNOWN_KINDS.get(name),
        ...(now.get(name) ?? []),
        ...holdings.valuesOf(name).map(({ value }) => kindOf(value)),
      ];
      return all.flatMap((kind) => (kind && !/^[.@]/.test(kind) ? [kind] : []));
    };
    for (const [name, sources] of now) {
      const gained = sources.filter((one) => !old.get(name)?.includes(one));
      const lost = (old.get(name) ?? []).filter((one) => !sources.includes(one));
      if (gained.length === 0 || lost.length === 0) continue;
      const kinds = gained.flatMap(kindsOf);
      const otherId = lost.some((one) => IDS.test(one)) && gained.every((one) => one[0] === ".") && gained[0];
      for (const held of holdings.valuesOf(name)) {
        const kind = kindOf(held.value);
        const isLost = (/** @type {string} */ one) => kindsOf(one).includes(kind) || kindsOf(one).length === 0;
        // A first value such as 0 or "" that the code still gives says nothing about the others.
        const isKept = sources.includes(kind) && (!held.value || lost.every((one) => kindsOf(one).length === 0));
        if (!kind || isKept || !lost.some(isLost)) continue;
        if (kinds.length > 0 && !kinds.includes(kind)) report(name, held, kinds[0]);
        else if (otherId)
          this.#report(
            "meaning",
            name,
            [held.holder],
            () => `${held.path} is an id, and this release takes it from '${otherId.slice(1)}'`,
          );
      }
    }
    // `onCreate` shows what the release makes, also where its code does not.
    for (const { holder, key, first, value } of reader.additions.replaced) {
      const path = `${holdings.pathOf(holder)}.${key}`;
      const [sample, firstSample] = [value, first].map((one) =>
        ["array", "Map", "Set"].includes(kindOf(one)) ? entriesOf(one)[0]?.[1] : undefined,
      );
      const differs = (/** @type {unknown} */ old, /** @type {unknown} */ now, /** @type {string} */ name) =>
        CONTAINERS.includes(kindOf(now)) &&
        !["", "function"].includes(kindOf(old)) &&
        kindOf(old) !== kindOf(now) &&
        !(facts.saved.kinds.includes(`${name}:${kindOf(old)}`) && before.kinds.includes(`${name}:${kindOf(now)}`));
      if (differs(value, first, key)) report(key, { holder, path, value }, kindOf(first));
      else if (differs(sample, firstSample, `${key}[]`))
        report(key, { holder, path: `${path}[0]`, value: sample }, kindOf(firstSample));
    }
  }

  #checkCodes() {
    for (const { name, isChanged, isEnum, what } of changedMeanings(this.before.codes, this.facts.saved.codes)) {
      const named = this.holdings.valuesOf(name);
      // The code may know the value under the name of a parameter.
      const held = (named.length === 0 && isEnum ? this.holdings.primitives() : named).filter(({ value }) =>
        isChanged(value),
      );
      if (held.length > 0)
        this.#report(
          "meaning",
          name || "enum",
          held.map(({ holder }) => holder),
          () => `${held[0].path} is ${JSON.stringify(held[0].value)}, and ${what} in this release`,
        );
    }
  }

  #checkLibraries() {
    const { reader, facts } = this;
    /** @param {string} name @param {string} old @param {string | undefined} now @param {any[]} objects */
    const report = (name, old, now, objects) =>
      this.#report(
        "library",
        name,
        objects,
        (path) => `${path} is from ${name} ${old}, and this release has ${now ?? "none"}`,
      );
    for (const [{ saved }, objects] of this.instances) {
      const now = reader.classes.infoOf(objects[0]).saved.libraries ?? [];
      for (const [name, old] of saved.libraries ?? [])
        if (!now.some((one) => one[0] === name && one[1] === old)) report(name, old, new Map(now).get(name), objects);
    }
    // A library without classes, such as a physics engine, leaves records whose keys only its own code names.
    for (const [name, old] of this.before.libraries) {
      const now = new Map(facts.saved.libraries).get(name);
      if (!now || lineOf(now) === lineOf(old) || FRAMEWORK.test(name)) continue;
      const words = wordsIn(
        [...reader.classes.program.homes.values()]
          .map(({ library, text }) => (library?.name === name ? text : ""))
          .join(),
      );
      const isForeign = (/** @type {string} */ key) => words.has(key) && !this.oldNames.has(key);
      const records = this.restored.filter(({ value, names }) => isRecord(value) && names.filter(isForeign).length > 1);
      if (records.length > 0)
        report(
          name,
          old,
          now,
          records.map(({ value }) => value),
        );
    }
  }
}

/**
 * Returns all that keeps a restored room from fitting this release.
 *
 * @param {import("./reader.cjs").Reader} reader one that has restored the room
 * @param {Map<string, unknown>} roots what it has returned
 * @param {boolean} hasPlayers
 */
const misfits = (reader, roots, hasPlayers) => (reader.before ? new Fit(reader, roots).check(hasPlayers) : []);

module.exports = { misfits };
