// Finds how one function or class of the game uses its data. `facts.cjs` combines the results for a room type.
//
// Invariant: a result depends only on `GameCode.keyOf` of the function, and of those whose results it has followed.
"use strict";

const { codesIn, partnerOf } = require("./enum-codes.cjs");
const {
  calleeOf,
  inner,
  isChecked,
  isDiscarded,
  hasDefault,
  keyOf,
  nameOf,
  outer,
  storeOf,
  targetOf,
  valueOf,
} = require("../reflect/expressions.cjs");
const { hash } = require("./identity.cjs");
const { Inference } = require("./inference.cjs");
const { remember } = require("../reflect/memo.cjs");
const { enclosing, isFunction } = require("../reflect/syntax.cjs");
const { listAt } = require("../reflect/values.cjs");

/** Matches the functions that send or log their arguments. Literals passed to them are not counted as room data. */
const SINKS =
  /^(send|sendBytes|broadcast|publish|stringify|json|log|debug|info|warn|error|setMetadata|setMatchmaking)$/;
const STARTS_TASK =
  /^(set(Timeout|Interval|SimulationInterval|(Fixed)?Timestep)|after|every|onMessage(Bytes)?|subscribe|on|once|addListener)$/;
/** These accept a missing timer. */
const CLEARS_TIMER = /^clear(Timeout|Interval|Immediate)$/;
/** The methods of a map that take a key and its value. */
const SETS_KEY = /^(set|getOrInsert(Computed)?)$/;
const TAG = /^[\w.:-]{1,40}$/;

/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/**
 * `SavedFacts` and `Facts` explain the fields of the same names.
 *
 * @typedef {object} FunctionFacts
 * @property {string[]} names
 * @property {string[]} written
 * @property {string[]} members
 * @property {string[]} kinds
 * @property {string[]} forms
 * @property {string[]} callbacks
 * @property {Array<[target: string, keys: string[]]>} records
 * @property {Array<[tag: string, use: string]>} tags
 * @property {Array<[place: string, words: string[]]>} mentions
 * @property {Array<[node: number, name: string, place: string, isOwn: boolean, isUpdate: boolean]>} writes
 * @property {Array<[place: string, holder: string, field: string, isChecked: boolean, isProvided: boolean, fallback?: string]>} reads
 *   `isProvided` says that a function with the name `place` sets or checks that field
 * @property {Array<[key: string, text: string]>} firstValues
 * @property {import("./enum-codes.cjs").FunctionCodes} codes
 */

/** Caches the place of each function's node, and the home for which it holds. @type {WeakMap<Node, [Home, string]>} */
const knownPlaces = new WeakMap();

/**
 * Returns the name of the function that contains a node, which this analysis calls its place. A message handler is
 * named `on TYPE`. An anonymous closure gets the enclosing function's name followed by `>`.
 *
 * @param {Home} home
 * @param {Node} node
 * @returns {string}
 */
function placeOf(home, node) {
  const inside = enclosing(node, isFunction);
  if (!inside) return "constructor";
  let known = knownPlaces.get(inside);
  if (known?.[0] !== home) knownPlaces.set(inside, (known = [home, placeOfFunction(home, inside)]));
  return known[1];
}

/** @param {Home} home @param {Node} inside @returns {string} */
function placeOfFunction(home, inside) {
  const { parent } = outer(inside);
  if (!parent) return String(home.code.name);
  const isHandler = parent.type === "Property" && parent.parent && targetOf(home.syntax, parent.parent) === "messages";
  if (isHandler) return `on ${keyOf(parent)}`;
  if (calleeOf(parent).startsWith("onMessage")) {
    const [type] = parent.arguments;
    return `on ${String(type.value ?? home.resolve(type)?.value ?? "")}`;
  }
  return inside.id?.name ?? (targetOf(home.syntax, inside) || parent.id?.name || `${placeOf(home, inside)}>`);
}

/**
 * Returns an identifier for a callback argument: the digest of a closure, or the name of a method or function.
 *
 * @param {Home} home
 * @param {Node} argument
 */
function callbackOf(home, argument) {
  const node = valueOf(home.syntax, argument);
  if (isFunction(node)) return home.formOf(node);
  if (calleeOf(node) === "bind") return keyOf(inner(node.callee).object);
  return typeof node.value === "string" ? node.value : (keyOf(node) ?? node.name);
}

/**
 * Returns the short hash under which a string constant is saved. The string itself could be a password.
 *
 * @param {string} text
 */
const tagOf = (text) => hash(text).slice(-6);

/** Returns whether a literal is only sent or logged, or is the type of a message. @param {Node} literal @returns {boolean} */
function isSent(literal) {
  const { parent } = outer(literal);
  if (["Property", "ObjectExpression", "ArrayExpression"].includes(parent?.type)) return isSent(parent);
  return SINKS.test(calleeOf(parent)) || (STARTS_TASK.test(calleeOf(parent)) && parent.arguments[0] === literal);
}

/** Returns whether a node is a string that is written as a key of a map. @param {Node} node */
function isKeyOfMap({ value, parent, start }) {
  if (typeof value !== "string" || (parent.arguments ?? parent.elements)?.[0]?.start !== start) return false;
  return SETS_KEY.test(calleeOf(parent)) || (parent.elements && parent.parent?.parent?.callee?.name === "Map");
}

/** Returns the tag for a value, if it is a single word. @param {unknown} value */
const tagIn = (value) => (typeof value === "string" && TAG.test(value) ? tagOf(value) : undefined);

/** Removes the repeats from a list of JSON values. @template T @param {T[]} list */
const distinct = (list) => [...new Map(list.map((one) => [JSON.stringify(one), one])).values()];

/** Collects the facts of one function. */
class Collector {
  /** @type {FunctionFacts} */
  facts;
  #home;
  #inference;
  /** @type {Map<string, string[]>} */
  #mentions = new Map();
  /** The fields that each function sets or checks, as `place field`. */
  #provided = new Set();

  /** @param {Home} home @param {import("./game-code.cjs").GameCode} game */
  constructor(home, game) {
    this.#home = home;
    this.#inference = new Inference(game, home);
    /** @type {FunctionFacts} */
    const facts = {
      names: [],
      written: [],
      members: [],
      kinds: [],
      forms: [],
      callbacks: [],
      records: [],
      tags: [],
      mentions: [],
      writes: [],
      reads: [],
      firstValues: [],
      codes: codesIn(home, placeOf),
    };
    this.facts = facts;
    this.followed = this.#inference.followed;
    listAt(this.#mentions, String(home.code.name));
    const { syntax } = home;
    for (const node of syntax.nodes) {
      this.#noteNode(syntax, node);
      this.#noteRead(syntax, node);
    }
    for (const key of /** @type {const} */ (["names", "written", "members", "kinds", "forms", "callbacks"]))
      facts[key] = [...new Set(facts[key])];
    facts.mentions = Array.from(this.#mentions, ([place, words]) => [place, [...new Set(words)]]);
    for (const read of facts.reads) read[4] = this.#provided.has(`${read[0]} ${read[2]}`);
    facts.reads = distinct(facts.reads);
    facts.firstValues = distinct(facts.firstValues);
  }

  /** @param {Home["syntax"]} syntax @param {Node} node */
  #noteNode(syntax, node) {
    const [home, { facts }] = [this.#home, this];
    const store = storeOf(syntax, node);
    const callee = calleeOf(node);
    if (store?.name) {
      const place = placeOf(home, node);
      facts.writes.push([node.index, store.name, place, store.isOwn, store.isUpdate]);
      facts.written.push(store.isOwn ? `this.${store.name}` : store.name);
      facts.names.push(store.name);
      if (!store.isUpdate) this.#provided.add(`${place} ${store.name}`);
      if (!store.isUpdate && store.value) this.#noteKind(home, store.name, store.value);
    }
    if (isFunction(node) || node === syntax.root) facts.forms.push(home.formOf(node));
    if (isFunction(node)) listAt(this.#mentions, placeOf(home, node.body));
    if (syntax.bindings.has(node)) listAt(this.#mentions, placeOf(home, node)).push(node.name);
    if (callee && STARTS_TASK.test(callee))
      facts.callbacks.push(...node.arguments.flatMap((/** @type {Node} */ one) => callbackOf(home, one) ?? []));
    if (SETS_KEY.test(callee) && node.arguments.length === 2 && store?.name)
      this.#noteKind(home, `key of ${store.name}`, node.arguments[0]);
    if (node.role === "left" && node.computed) this.#noteKind(home, `key of ${nameOf(syntax, node)}`, node.property);
    if (isKeyOfMap(node)) this.#noteNames([node.value]);
    if (node.type === "ObjectExpression" && !isSent(node)) this.#noteLiteral(syntax, node);
    const tag = node.type === "Literal" && tagIn(node.value);
    if (tag && !isSent(node)) facts.tags.push([tag, partnerOf(home, node).name || targetOf(syntax, node)]);
  }

  /** @param {Home["syntax"]} syntax @param {Node} node */
  #noteRead(syntax, node) {
    const read = this.#readOf(syntax, node);
    if (!read) return;
    const { holder, field } = read;
    const place = placeOf(this.#home, node);
    const checked =
      node.type === "Property"
        ? node.value.type === "AssignmentPattern"
        : isChecked(syntax, node) || CLEARS_TIMER.test(calleeOf(outer(node).parent));
    listAt(this.#mentions, place).push(field);
    /** @type {[string] | []} */
    const fallback = hasDefault(node) ? [syntax.textOf(outer(node).parent.right)] : [];
    this.facts.reads.push([place, holder, field, checked, false, ...fallback]);
    if (checked) this.#provided.add(`${place} ${field}`);
    if (field === "has") this.#provided.add(`${place} ${holder}[]`);
    if (holder) this.facts.members.push(`${holder}.${field}`);
  }

  /** Notes the field that a node mentions, and returns it if the node reads it. @param {Home["syntax"]} syntax @param {Node} node */
  #readOf(syntax, node) {
    if (node.type === "Property" && node.parent?.type === "ObjectPattern" && keyOf(node)) {
      const { init } = node.parent.parent;
      this.facts.names.push(String(keyOf(node)));
      return { holder: init ? nameOf(syntax, init) : "", field: String(keyOf(node)) };
    }
    if (node.type !== "MemberExpression" && calleeOf(node) !== "get") return undefined;
    const field = keyOf(node) ?? nameOf(syntax, node);
    if (!field) return undefined;
    this.facts.names.push(field);
    if (node.role === "left" && node.parent.operator === "=") return undefined;
    // Adding to a container, as in `this.log.push(x)`, does not count as reading it.
    if (
      node.role === "object" &&
      storeOf(syntax, node.parent.parent)?.object === node &&
      isDiscarded(node.parent.parent)
    )
      return undefined;
    return { holder: keyOf(node) && !this.#home.resolve(node.object) ? nameOf(syntax, node.object) : "", field };
  }

  /** @param {Home} home @param {string} name @param {Node} value */
  #noteKind(home, name, value) {
    for (const source of this.#inference.sourcesOf(home, value, name)) this.facts.kinds.push(`${name}:${source}`);
    if (name.endsWith("[][][]")) return;
    for (const element of this.#inference.elementsOf(home, value))
      this.#noteKind(element.home, `${name}[]`, element.node);
  }

  /** @param {Home["syntax"]} syntax @param {Node} literal */
  #noteLiteral(syntax, literal) {
    const fields = literal.properties.filter((/** @type {Node} */ one) => keyOf(one) !== undefined);
    const keys = fields.map((/** @type {Node} */ one) => String(keyOf(one)));
    for (const [at, { value }] of fields.entries()) {
      this.#noteKind(this.#home, keys[at], value);
      this.facts.firstValues.push([keys[at], syntax.textOf(value)]);
    }
    this.facts.records.push([targetOf(syntax, literal) || placeOf(this.#home, literal), keys.sort()]);
    this.#noteNames(keys);
  }

  /** @param {string[]} keys */
  #noteNames(keys) {
    this.facts.names.push(...keys);
    this.facts.written.push(...keys);
  }
}

/**
 * Returns a function's facts as JSON. That takes a third of the memory.
 *
 * @param {Home} home
 * @param {import("./game-code.cjs").GameCode} game
 */
function packedFactsOf(home, game) {
  const collect = () => {
    const { facts, followed } = new Collector(home, game);
    return { json: JSON.stringify(facts), followed };
  };
  return remember(`facts ${game.keyOf(home)}`, collect, ({ followed }) => Inference.wouldFollow(game, home, followed));
}

module.exports = { packedFactsOf, placeOf, tagIn, tagOf };
