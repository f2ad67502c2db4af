// Static analysis of a closure's source text: which outer variables it uses, and where it is defined. All closures with
// the same text share one `Site`. A `Home` is a function or class whose source contains the closure.
"use strict";

const { calleeOf, keyOf, outer, storeOf, targetOf } = require("../reflect/expressions.cjs");
const { placeOf } = require("./function-facts.cjs");
const { digestOf } = require("../reflect/source.cjs");
const { Syntax, enclosing, isClass, isFunction, thisScopeOf } = require("../reflect/syntax.cjs");
const { listAt } = require("../reflect/values.cjs");

/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/**
 * The declaration of a captured variable. `id` identifies it across releases: the name of the declaring function, or
 * the result of `exactPlaceOf` if the variable's name may be minified. `position` distinguishes variables with the same
 * name within one build.
 *
 * @typedef {{ isMutable: boolean, id: string, position: number }} Declaration
 */
/**
 * What the enclosing function or class reveals about a closure.
 *
 * @typedef {object} Place
 * @property {string} form the digest of the closure's code
 * @property {string} [exact] the result of `exactPlaceOf`, if the closure uses outer variables with minified names
 * @property {string[]} holders the fields and variables that are given the closure or its timer, as in
 *   `this.turn = setTimeout(HERE)`
 * @property {Map<string, Declaration>} variables those that it captures
 * @property {Role} [role] missing if the closure occurs twice, or uses minified names
 * @property {string[]} effects
 */
/**
 * What a closure is for, which usually survives an edit of its code: the function that creates it, the field or
 * variable that gets it, the call that it is passed to, and how many closures share these three.
 *
 * @typedef {[place: string, holder: string, call: string, count: number]} Role
 */

/** The closures in each home, by their text. @type {WeakMap<Home, Map<string, Node[]>>} */
const closuresByHome = new WeakMap();

/** @param {Home} home */
function closuresIn(home) {
  if (!closuresByHome.has(home)) {
    const closures = new Map();
    closuresByHome.set(home, closures);
    try {
      for (const node of home.syntax.functions()) listAt(closures, home.syntax.functionText(node)).push(node);
    } catch {
      // If a library cannot be parsed, its closures are not found, and so cannot be recreated. Parse errors in the
      // game's own code are reported through `Program.unreadable`.
    }
  }
  return /** @type {Map<string, Node[]>} */ (closuresByHome.get(home));
}

/**
 * Returns an id for a node, made of `~`, the enclosing function's name and digest, and the node's position in it. It
 * matches in another release only if that whole function is unchanged, so it is safe for minified code.
 *
 * @param {Home} home
 * @param {Node} node
 */
function exactPlaceOf(home, node) {
  const around = enclosing(node, isFunction) ?? home.syntax.root;
  const name = placeOf(home, node);
  return `~${home.isStable(name) ? name : ""} ${home.formOf(around)} ${node.index - around.index}`;
}

/** @param {Home} home @param {Node} closure */
function holderOf({ syntax }, closure) {
  let node = outer(closure);
  while (node.role === "arguments" && !targetOf(syntax, node)) node = outer(node.parent);
  return targetOf(syntax, node);
}

/** @type {WeakMap<Home, Map<Node, Role>>} */
const rolesByHome = new WeakMap();

/** Returns the role of each closure in the game's own code. @param {Home} home */
function rolesIn(home) {
  if (!rolesByHome.has(home)) {
    /** @type {Map<string, Node[]>} */
    const peers = new Map();
    for (const node of [...closuresIn(home).values()].flat()) {
      const { parent } = outer(node);
      const event = parent.arguments?.[0]?.value;
      const call = calleeOf(parent) + (typeof event === "string" ? ` ${event}` : "");
      listAt(peers, JSON.stringify([placeOf(home, node), holderOf(home, node), call])).push(node);
    }
    const roles = [...peers].flatMap(([key, nodes]) => nodes.map((node) => [node, [...JSON.parse(key), nodes.length]]));
    rolesByHome.set(home, new Map(/** @type {Array<[Node, Role]>} */ (roles)));
  }
  return /** @type {Map<Node, Role>} */ (rolesByHome.get(home));
}

/** Returns the fields that a closure sets, and the methods of `this` that it calls. @param {Home} home @param {Node} closure */
function effectsOf({ syntax }, closure) {
  const names = syntax
    .within(closure)
    .map((node) => (node.callee?.object?.type === "ThisExpression" ? keyOf(node.callee) : storeOf(syntax, node)?.name));
  return [...new Set(names.flatMap((name) => name || []))];
}

/** @param {Home} home @param {Node[]} nodes closures with the same text @returns {Place} */
function placeOfClosures(home, nodes) {
  const { syntax } = home;
  const free = nodes.flatMap((node) => syntax.freeIn(node));
  /** @type {Place["variables"]} */
  const variables = new Map();
  for (const identifier of free) {
    const binding = syntax.bindings.get(identifier);
    if (!binding) continue;
    const [declaration] = binding.identifiers;
    const id = home.library
      ? ""
      : home.isStable(binding.name)
        ? placeOf(home, declaration)
        : exactPlaceOf(home, declaration);
    const other = variables.get(binding.name);
    const isMutable = syntax.isMutable(binding) || Boolean(other?.isMutable);
    // Identical closures in two functions capture different variables with the same name. Position 0 marks that
    // ambiguity.
    variables.set(
      binding.name,
      other && other.position !== declaration.index
        ? { isMutable, id: other.id, position: 0 }
        : { isMutable, id, position: declaration.index },
    );
  }
  const isStable = free.every(({ name }) => home.isStable(name));
  return {
    form: home.formOf(nodes[0]),
    exact: home.library || isStable ? undefined : exactPlaceOf(home, nodes[0]),
    role: !home.library && isStable && nodes.length === 1 ? rolesIn(home).get(nodes[0]) : undefined,
    effects: home.library ? [] : effectsOf(home, nodes[0]),
    holders: nodes.map((node) => holderOf(home, node)).filter(Boolean),
    variables,
  };
}

class Site {
  /**
   * The names of the closure's free variables.
   *
   * @type {string[]}
   */
  names = [];
  /**
   * The free variables that the closure assigns.
   *
   * @type {Set<string>}
   */
  assigned = new Set();
  isArrow = false;
  /** Whether it takes `this` from the code around it. */
  usesThis = false;
  /**
   * Whether the code cannot be recompiled on its own: it is a class, or uses `super`, `import`, `new.target` or an
   * outer `arguments`.
   */
  needsOuter = false;
  /** Why it cannot be parsed. @type {string | undefined} */
  error;
  /** @type {Map<Home, Place>} */
  #places = new Map();

  /** @param {string} text @param {import("./program.cjs").Program} program */
  constructor(text, program) {
    this.text = text;
    this.digest = digestOf(text);
    this.homes = [...program.homes.values()].filter((home) => home.text.includes(text) && closuresIn(home).has(text));
    try {
      this.#read(new Syntax(text));
    } catch (error) {
      this.error = /** @type {Error} */ (error).message;
    }
  }

  /** @param {Syntax} syntax */
  #read(syntax) {
    const free = syntax.freeIn();
    const inherited = syntax.nodes.filter((node) => !thisScopeOf(node));
    this.names = [...new Set(free.map(({ name }) => name))];
    this.assigned = new Set(free.filter((one) => syntax.assigned.has(one)).map(({ name }) => name));
    this.isArrow = syntax.root.type === "ArrowFunctionExpression";
    this.usesThis = inherited.some(({ type }) => type === "ThisExpression" || type === "Super");
    this.needsOuter =
      isClass(syntax.root) ||
      inherited.some((node) => node.name === "arguments" && syntax.bindings.has(node)) ||
      syntax.nodes.some(({ type }) => ["Super", "ImportExpression", "MetaProperty"].includes(type));
  }

  /**
   * Returns the closure's `Place` within `home`, or undefined if it is not defined there.
   *
   * @param {Home} home
   */
  placeIn(home) {
    const nodes = closuresIn(home).get(this.text);
    if (nodes && !this.#places.has(home)) this.#places.set(home, placeOfClosures(home, nodes));
    return this.#places.get(home);
  }
}

/**
 * Returns the source text of a saved closure within `home`, or undefined if this release has changed or removed it.
 *
 * @param {Home} home
 * @param {{ digest: string, length: number, form?: string, exact?: string }} saved
 * @param {boolean} isSameBuild
 */
function findClosure(home, { digest, length, form, exact }, isSameBuild) {
  const isIt = (/** @type {[string, Node[]]} */ [text, nodes]) => {
    if (isSameBuild || home.library) return text.length === length && digestOf(text) === digest;
    return exact ? nodes.some((node) => exactPlaceOf(home, node) === exact) : home.formOf(nodes[0]) === form;
  };
  return [...closuresIn(home)].find(isIt)?.[0];
}

/**
 * Returns the source text of a closure that this release has edited: the only new one with the saved role. It must
 * still have each saved effect that this release knows, or that work may have gone to another closure.
 *
 * @param {Home} home
 * @param {{ role?: Role, effects?: string[] }} saved
 * @param {string[]} oldForms the digests of the closures of the release that wrote the save
 * @param {string[]} names the fields that this release mentions
 */
function findEdited(home, { role, effects = [] }, oldForms, names) {
  const edited = [...rolesIn(home)].filter(
    ([node, other]) => String(other) === String(role) && !oldForms.includes(home.formOf(node)),
  );
  const [node] = edited.length === 1 ? edited[0] : [];
  if (!node || !home.syntax.freeIn(node).every(({ name }) => home.isStable(name))) return undefined;
  const kept = effectsOf(home, node);
  return effects.every((one) => kept.includes(one) || !names.includes(one))
    ? home.syntax.functionText(node)
    : undefined;
}

exports.Site = Site;
exports.findClosure = findClosure;
exports.findEdited = findEdited;
