// Decides whether a new release of the game has only appended fields and types to a schema, and pairs its classes with
// the older ones. Classes are paired by where they are used, because their ids shift and many have no name.
"use strict";

/** @typedef {{ name: string, parent?: number, fields: any[][] }} Described Each field is `[name, type, tag]`, and a class in a type is its number. */
/** @typedef {{ number: number, indexes: number[], added: string[] }} Counterpart `indexes` has the new index of each old field. */

/** @param {Described[]} classes @param {number} number */
function ownFields(classes, number) {
  const { fields, parent } = classes[number];
  return fields.slice(parent === undefined ? 0 : classes[parent].fields.length);
}

/**
 * Returns the counterpart of each old class. Throws at the first change other than an appended field or type.
 *
 * @param {Described[]} old
 * @param {Described[]} now
 * @returns {Counterpart[]}
 */
function matchClasses(old, now) {
  /** @type {Map<number, number>} */
  const pairs = new Map();
  const refuse = (/** @type {string} */ what) =>
    new Error(`the schema has changed at ${what}. Only fields and types that are appended can move`);
  const nameOf = (/** @type {number} */ number) => old[number]?.name || "the state";
  /** @param {any} a @param {any} b @returns {boolean} */
  const isSameType = (a, b) => {
    if (Array.isArray(a)) return Array.isArray(b) && a[0] === b[0] && isSameType(a[1], b[1]);
    if (typeof a !== "number" || typeof b !== "number") return JSON.stringify(a) === JSON.stringify(b);
    if (!pairs.has(a) && ![...pairs.values()].includes(b)) pair(a, b);
    return pairs.get(a) === b;
  };
  const pair = (/** @type {number} */ a, /** @type {number} */ b) => {
    pairs.set(a, b);
    if (!isSameType(old[a].parent, now[b].parent)) throw refuse(`the parent of ${nameOf(a)}`);
    const fields = ownFields(now, b);
    for (const [at, [name, type, tag]] of ownFields(old, a).entries()) {
      if (fields[at]?.[0] !== name || fields[at][2] !== tag || !isSameType(type, fields[at][1]))
        throw refuse(`${nameOf(a)}.${name}`);
    }
  };
  if ((old.length === 0) !== (now.length === 0)) throw refuse("the state");
  if (JSON.stringify(old) === JSON.stringify(now)) for (const number of old.keys()) pairs.set(number, number);
  else if (old.length > 0) pair(0, 0);
  // The classes still unmatched are subclasses that no field declares as its type. The loop also visits the pairs that
  // it adds.
  for (const [parent, newParent] of pairs) {
    for (const a of old.keys()) {
      if (pairs.has(a) || old[a].parent !== parent) continue;
      const free = [...now.keys()].filter((b) => now[b].parent === newParent && ![...pairs.values()].includes(b));
      const fitting = free.filter((b) => ownFields(old, a).every(([name], at) => ownFields(now, b)[at]?.[0] === name));
      const named = fitting.filter((one) => old[a].name.length > 2 && now[one].name === old[a].name);
      const equal = fitting.filter((one) => ownFields(now, one).length === ownFields(old, a).length);
      // Without a name that tells them apart, two subclasses with the same fields could be mistaken for each other.
      const isAlone = old.every(
        (other, at) =>
          at === a ||
          pairs.has(at) ||
          other.parent !== parent ||
          String(ownFields(old, at)) !== String(ownFields(old, a)),
      );
      const b = [named, ...(isAlone ? [fitting, equal] : [])].find((found) => found.length === 1)?.[0];
      if (b === undefined) throw refuse(nameOf(a));
      pair(a, b);
    }
  }
  return old.map(({ fields }, a) => {
    const number = pairs.get(a);
    if (number === undefined) throw refuse(nameOf(a));
    const [before, after] = [fields, now[number].fields].map((all) => all.map(([name]) => name));
    return {
      number,
      indexes: before.map((name) => after.indexOf(name)),
      added: after.filter((name) => !before.includes(name)),
    };
  });
}

module.exports = { matchClasses };
