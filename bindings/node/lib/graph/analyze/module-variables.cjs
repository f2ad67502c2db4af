// Collects how a room type's code uses each module variable, static field and property name. `variable-uses.cjs` reads
// that from syntax trees. This file remembers the results for each function, so that a later start needs no tree.
"use strict";

const { isDiscarded, keyOf } = require("../reflect/expressions.cjs");
const { pathOf } = require("../reflect/function-source.cjs");
const { remember } = require("../reflect/memo.cjs");
const { digestOf } = require("../reflect/source.cjs");
const { onlyRecords, purposeOf, sparesArguments, useOf } = require("./variable-uses.cjs");

/** @typedef {import("./game-code.cjs").GameCode} GameCode */
/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/** @typedef {[node: number, flags: number, field: string]} PackedMention */
/**
 * @typedef {object} FunctionUses
 * @property {string[]} keys the property names that the function mentions
 * @property {string[]} destructured those that it takes apart in a pattern
 * @property {Array<[path: string, name: string, words: string[], mentions: PackedMention[]]>} variables `words` are the
 *   identifiers in the expression
 * @property {boolean} onlyRecords
 */
/** @typedef {{ name: string, first: any, home: Home, path: string[], uses: Mention[] }} Variable `path` leads from a variable of `home` to the value. */

const FLAGS = /** @type {const} */ ([
  "isRead",
  "isOwn",
  "isWrite",
  "isReplacement",
  "isPassed",
  "isMethodCall",
  "isChecked",
  "isReturned",
  "isWhole",
  "isCounted",
]);

/** @param {Home} home @param {Node} start @returns {PackedMention} */
function packMention(home, start) {
  const use = useOf(home, start);
  const { parent, type } = use.node;
  const all = {
    ...use,
    isReturned: parent?.type === "ReturnStatement",
    isWhole: type === "Identifier",
    isCounted: parent?.operator === "++" && !isDiscarded(parent) && !/^[^+=]|==/.test(parent.parent.operator ?? ""),
  };
  return [start.index, FLAGS.reduce((flags, name, at) => flags | (all[name] ? 1 << at : 0), 0), use.field ?? ""];
}

/** The flags of a `Use` of `variable-uses.cjs`, without its nodes. */
class Mention {
  isRead = false;
  isOwn = false;
  isWrite = false;
  isReplacement = false;
  isPassed = false;
  isMethodCall = false;
  isChecked = false;
  isReturned = false;
  /** Whether it is the variable itself, and no member. */
  isWhole = false;
  /** Whether it hands out the number that it increments. */
  isCounted = false;

  /** @param {Home} home @param {PackedMention} packed */
  constructor(home, [node, flags, field]) {
    this.home = home;
    this.node = node;
    this.field = field;
    for (let at = 0; flags >> at > 0; at++) if (flags & (1 << at)) this[FLAGS[at]] = true;
  }
}

/** Returns the name of the module variable or static field that a node is, if any. @param {Home} home @param {Node} node @param {GameCode} game */
function variableAt(home, node, game) {
  const key = node.type === "MemberExpression" ? keyOf(node) : undefined;
  if (key === undefined && !(home.syntax.bindings.has(node) && !home.syntax.bindings.get(node))) return undefined;
  const holder = key === undefined ? undefined : home.resolve(node.object);
  const isStatic = holder !== undefined && game.homeOf(holder.value) && key !== "prototype";
  if (key !== undefined && !holder?.isModule && !isStatic) return undefined;
  const found = home.resolve(node);
  if (!found) return isStatic ? `${holder.name}.${key}` : undefined;
  return found.isModule || typeof found.value === "function" ? undefined : found.name;
}

/** @param {Home} home @param {GameCode} game @returns {FunctionUses} */
function collectUses(home, game) {
  const { syntax } = home;
  const [keys, destructured] = [new Set(), new Set()];
  /** @type {FunctionUses["variables"]} */
  const variables = [];
  for (const node of syntax.nodes.slice(1)) {
    if (node.type === "MemberExpression" && keyOf(node) !== undefined) keys.add(keyOf(node));
    if (node.parent.type === "ObjectPattern") destructured.add(String(keyOf(node)));
    const name = variableAt(home, node, game);
    const path = name && pathOf(syntax, node);
    if (!name || !path) continue;
    if (variables.at(-1)?.[0] !== path) {
      const words = syntax.within(node).flatMap((one) => (one.type === "Identifier" ? [one.name] : []));
      variables.push([path, name, words, []]);
    }
    variables[variables.length - 1][3].push(packMention(home, node));
  }
  const isRecorder = variables.length > 0 && onlyRecords(home, game);
  return { keys: [...keys], destructured: [...destructured], variables, onlyRecords: isRecorder };
}

/** @param {Home} home @param {GameCode} game */
const usesOf = (home, game) => remember(`uses ${game.keyOf(home)}`, () => collectUses(home, game));

/**
 * Stops counting the reads of the functions that only record, unless other code reads what they write.
 *
 * @param {Mention[][]} variables the uses of each variable
 * @param {Set<Home>} recorders
 */
function ignoreRecorders(variables, recorders) {
  for (let count = Infinity; recorders.size < count && recorders.size > 0; ) {
    count = recorders.size;
    for (const uses of variables.filter((all) => all.some(({ isRead, home }) => isRead && !recorders.has(home))))
      for (const { home, isWrite } of uses) if (isWrite) recorders.delete(home);
  }
  for (const uses of recorders.size > 0 ? variables : [])
    for (const use of uses) if (recorders.has(use.home)) use.isRead = false;
}

class ModuleVariables {
  #game;
  /** @type {Array<[Home, FunctionUses]>} */
  #functions;
  /** The uses of each property name. They are analyzed on demand, because module data has few of a game's names. @type {Map<string, Mention[] | undefined>} */
  #fields = new Map();
  /** @type {Set<unknown> | undefined} */
  #keys;

  /** @param {GameCode} game */
  constructor(game) {
    this.#game = game;
    this.#functions = game.homes.map((home) => [home, usesOf(home, game)]);
  }

  /** Returns the module variables and static fields. */
  all() {
    /** @type {Map<unknown, Variable>} */
    const all = new Map();
    for (const [home, { variables }] of this.#functions) {
      for (const [path, name, words, mentions] of variables) {
        const first = home.lookUp(path)?.value;
        const place = path.includes("\n") ? "" : home.script.url;
        const identity = typeof first === "object" && first ? first : `${name} in ${place}`;
        if (!all.has(identity)) all.set(identity, { name, first, home, path: words, uses: [] });
        for (const packed of mentions) all.get(identity)?.uses.push(new Mention(home, packed));
      }
    }
    const recorders = new Set(this.#functions.flatMap(([home, uses]) => (uses.onlyRecords ? [home] : [])));
    ignoreRecorders(
      Array.from(all.values(), ({ uses }) => uses),
      recorders,
    );
    return [...all.values()];
  }

  /** Returns whether the code mentions a property name. @param {unknown} name */
  hasField(name) {
    return (this.#keys ??= new Set(this.#functions.flatMap(([, { keys }]) => keys))).has(name);
  }

  /** Returns the uses of a property name on any object, or undefined if it has none. @param {string} name */
  field(name) {
    if (!this.hasField(name) || this.#fields.has(name)) return this.#fields.get(name);
    const isUse = (/** @type {Node} */ node) => node.type === "MemberExpression" && keyOf(node) === name;
    const uses = this.#functions.flatMap(([home, { keys }]) => {
      if (!keys.includes(name)) return [];
      const find = () => home.syntax.nodes.filter(isUse).map((node) => packMention(home, node));
      return remember(`field ${home.source.digest} ${name}`, find).map((packed) => new Mention(home, packed));
    });
    this.#fields.set(name, uses);
    return uses;
  }

  /** Classifies a variable or field from all its uses, as `purposeOf` of `variable-uses.cjs` does. @param {Mention[]} mentions */
  purposeOf(mentions) {
    const homes = [...new Set(mentions.map(({ home }) => home))];
    const inputs = mentions.map(({ home, node, isRead }) => [homes.indexOf(home), node, isRead]);
    const key = digestOf(JSON.stringify([homes.map((home) => this.#game.keyOf(home)), inputs]));
    return remember(`purpose ${key}`, () => {
      const uses = mentions.map(({ home, node, isRead }) => ({ ...useOf(home, home.syntax.nodes[node]), isRead }));
      return purposeOf(uses, this.#game);
    });
  }

  /**
   * Returns whether other code only writes to the instances of a class: it uses no result of their methods, and reads
   * none of their fields.
   *
   * @param {Home} home that of the class
   * @param {string[]} members the names of its fields and methods
   */
  isWriteOnly(home, members) {
    const isReadOutside = (/** @type {Mention} */ use) => use.home !== home && !use.isOwn && (use.isRead || use.field);
    const isMember = (/** @type {string} */ name) => members.includes(name);
    return (
      remember(`spares ${home.source.digest}`, () => sparesArguments(home)) &&
      !members.some((name) => this.field(name)?.some(isReadOutside)) &&
      !this.#functions.some(([other, { destructured }]) => other !== home && destructured.some(isMember))
    );
  }
}

module.exports = { Mention, ModuleVariables, usesOf };
