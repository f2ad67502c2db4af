// Classifies a module variable by how the game's code uses it: as a log, a cache, scratch space, or game state
// ("match"). Only the loss of game state matters when a room moves. A variable that fits no other pattern counts as
// game state.
"use strict";

const {
  TAKES,
  VISITS,
  calleeOf,
  inner,
  isChecked,
  isDiscarded,
  outer,
  storeOf,
  targetOf,
} = require("../reflect/expressions.cjs");
const { placeOf } = require("./function-facts.cjs");
const { contains, enclosing, isFunction } = require("../reflect/syntax.cjs");
const { listAt } = require("../reflect/values.cjs");

const READS = new Set([
  ...VISITS,
  "get",
  "at",
  "has",
  "includes",
  "indexOf",
  "slice",
  "concat",
  "join",
  "keys",
  "values",
  "entries",
  "reduce",
]);
/** The calls that do not change their arguments. */
const INSPECTS =
  /^(keys|values|entries|from|stringify|isArray|structuredClone|send|broadcast|log|min|max|String|Number)$/;
const CONTAINER_METHODS = /^(get|has|set|add|push|String|Number)$/;
const ALIASES_MAX = 3;

/** @typedef {import("./game-code.cjs").GameCode} GameCode */
/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/**
 * One use of a variable or field, with the chain of property accesses and calls that follows it.
 *
 * @typedef {object} Use
 * @property {Home} home
 * @property {Node} node the whole chain
 * @property {boolean} isRead whether the result is used. An awaited result is assumed to be external, and does not
 *   count.
 * @property {boolean} isLogged whether the result goes only to a log
 * @property {boolean} isOwn whether it is a member of `this`
 * @property {boolean} isWrite
 * @property {boolean} isReplacement whether it assigns the variable or field itself
 * @property {boolean} isPassed whether other code gets it, and so may change it
 * @property {boolean} isMethodCall whether it calls a method that containers do not have
 * @property {boolean} isChecked
 * @property {boolean} isReset whether it replaces what was there
 * @property {Node[]} aliases the uses of the local variables that get its value
 * @property {import("../reflect/expressions.cjs").Store} [store]
 * @property {string} [field] the field that gets the whole value
 */

/**
 * Returns the reads of the local variables that are assigned the value of `chain`, or iterate over it.
 *
 * @param {Home} home
 * @param {Node} chain
 * @param {Node[]} calls
 */
function aliasesOf({ syntax }, chain, calls) {
  const { parent, role } = chain;
  const visitors = calls
    .filter((call) => VISITS.has(calleeOf(call)))
    .flatMap((call) => call.arguments[0]?.params?.[0] ?? []);
  const patterns =
    role === "init" ? [parent.id] : role === "right" && /^(ForOf|Assignment)/.test(parent.type) ? [parent.left] : [];
  const bindings = [...visitors, ...patterns.filter(({ type }) => type !== "MemberExpression")].flatMap((pattern) =>
    syntax.within(pattern).flatMap((one) => syntax.bindings.get(one) ?? []),
  );
  return bindings.flatMap(({ references }) =>
    references.filter((one) => one.isRead()).map(({ identifier }) => /** @type {Node} */ (identifier)),
  );
}

/** @param {Home} home @param {Node} start @returns {Use} */
function useOf(home, start, depth = 0) {
  const { syntax } = home;
  let node = outer(start);
  /** @type {Node[]} */
  const calls = [];
  while (node.role === "object" || (node.role === "callee" && node.parent.type === "CallExpression")) {
    if (node.role === "callee") calls.push(node.parent);
    node = outer(node.parent);
  }
  const { parent, role } = node;
  const methods = calls.map(calleeOf);
  const isAssigned = (role === "left" && parent.type === "AssignmentExpression") || parent?.type === "UpdateExpression";
  const store = isAssigned ? storeOf(syntax, parent) : calls.length === 1 ? storeOf(syntax, calls[0]) : undefined;
  const aliases = depth < ALIASES_MAX ? aliasesOf(home, node, calls) : [];
  const further = aliases.filter((one) => !contains(one, start)).map((one) => useOf(home, one, depth + 1));
  const isCopy = methods.some((name) => ["slice", "concat", "map", "filter"].includes(name));
  const changes =
    !isCopy &&
    methods.some((name) => /^(push|pop|shift|unshift|splice|sort|reverse|fill|set|add|delete|clear)$/.test(name));
  const hasCallback = calls.some((call) => READS.has(calleeOf(call)) && call.arguments.some(isFunction));
  const isAwaited =
    parent?.type === "AwaitExpression" ||
    methods.includes("then") ||
    methods.includes("catch") ||
    (calls.length > 0 &&
      (start.object?.type === "ThisExpression" || !methods.every((name) => READS.has(name))) &&
      (role === "body" || parent?.type === "ReturnStatement") &&
      enclosing(node, isFunction)?.async);
  const isUnused = isAssigned
    ? isDiscarded(parent)
    : parent?.operator === "delete" ||
      (calls.length > 0 && (isDiscarded(node) || (methods.at(-1) === "push" && node === outer(calls.at(-1) ?? node))));
  const field = node === outer(start) && role !== "init" ? targetOf(syntax, node) : "";
  // As in `const summary = metrics.summary(); log.info(summary.mean)`.
  const isOnlyLogged =
    isLogged(node) || (role === "init" && further.length > 0 && further.every((one) => one.isLogged));
  const lookups = [node, ...calls.filter((call) => TAKES.has(calleeOf(call)))];
  return {
    home,
    node,
    isRead: !isAwaited && !field && !isOnlyLogged && (hasCallback || !isUnused),
    isLogged: isOnlyLogged,
    isOwn: start.object?.type === "ThisExpression",
    isWrite:
      isAssigned ||
      changes ||
      parent?.operator === "delete" ||
      further.some(({ isWrite, node: one }) => isWrite && one.type !== "Identifier"),
    isReplacement: isAssigned && node === start,
    isPassed:
      (role === "arguments" && !INSPECTS.test(calleeOf(parent))) ||
      parent?.type === "ReturnStatement" ||
      role === "elements" ||
      (role === "body" && !isDiscarded(node)) ||
      further.some(({ isPassed }) => isPassed),
    isMethodCall: methods.some((name) => !READS.has(name)) || further.some(({ isMethodCall }) => isMethodCall),
    isChecked:
      methods.includes("has") ||
      parent?.operator === "in" ||
      lookups.some((one) => isChecked(syntax, one)) ||
      (node === start && isInTest(node)),
    isReset: isAssigned
      ? parent.operator === "=" &&
        !syntax.textOf(parent.right).includes(syntax.textOf(node)) &&
        (!node.computed || node.property.type === "Literal")
      : (isDiscarded(node) && ["clear", "fill", "copy", "setZero"].includes(methods[0])) ||
        (role === "arguments" && isDiscarded(parent) && node === start),
    aliases,
    store,
    field,
  };
}

/** @param {Node} node */
const isInTest = (node) => enclosing(node, (one) => one.role === "test" || isFunction(one))?.role === "test";

/** @param {Node} node */
function isLogged(node) {
  const argument =
    node.role === "arguments" ? node : enclosing(node, (one) => one.role === "arguments" || isFunction(one));
  return /^(log|debug|info|warn|error|assert)$/.test(calleeOf(argument?.parent));
}

/**
 * Returns whether `callee` is a collection class, or a class whose methods mutate data. Its instances are not treated
 * as cache entries.
 *
 * @param {Home} home
 * @param {Node} callee
 * @param {GameCode} game
 */
function isStateful(home, callee, game) {
  const Class = home.resolve(callee)?.value;
  const { syntax } = game.homeOf(Class) ?? {};
  const changes = (/** @type {Node} */ node) => {
    const store = syntax && storeOf(syntax, node);
    return (
      store &&
      (store.isUpdate || store.name.endsWith("[]")) &&
      enclosing(node, isFunction)?.parent?.kind !== "constructor"
    );
  };
  return ["Map", "Set", "Array"].includes(callee.name) || Boolean(syntax?.nodes.some(changes));
}

/**
 * Returns whether an expression looks loaded or computed, so that another process could reproduce it after a cache
 * miss. A player's id, a literal initial value and the current time do not qualify.
 *
 * @param {Home} home
 * @param {Node} expression
 * @param {GameCode} game
 * @returns {boolean}
 */
function isLoaded(home, expression, game, depth = 0) {
  const node = inner(expression);
  const partsAreLoaded = (/** @type {Node[]} */ parts) =>
    depth < ALIASES_MAX && parts.some((part) => part && isLoaded(home, part, game, depth + 1));
  if (node.type === "NewExpression") return !isStateful(home, node.callee, game) && node.callee.name !== "Date";
  if (node.type === "CallExpression") return !["now", "random"].includes(calleeOf(node)) && !TAKES.has(calleeOf(node));
  if (node.type === "ObjectExpression")
    return partsAreLoaded(node.properties.map((/** @type {Node} */ one) => one.value ?? one.argument));
  if (node.type !== "Identifier") return node.type === "AwaitExpression" || partsAreLoaded([node.right, node.object]);
  const binding = home.syntax.bindings.get(node);
  const isAnswer = calleeOf(binding?.defs[0].type === "Parameter" ? binding.defs[0].node.parent : undefined) === "then";
  return isAnswer || partsAreLoaded(binding?.references.map(({ writeExpr }) => writeExpr) ?? []);
}

/**
 * Returns whether a function looks something up, and loads it if it is missing.
 *
 * @param {Use[]} uses the uses of a variable within that function
 * @param {GameCode} game
 */
function fillsOnMiss(uses, game) {
  const mentions = uses.flatMap(({ node, aliases }) => [node, ...aliases]);
  const isFill = (/** @type {Use} */ { home, store, isReplacement }) => {
    const { value, node } = store ?? {};
    if (
      !value ||
      !node ||
      calleeOf(node) === "push" ||
      mentions.some((one) => one !== value && one.role !== "left" && contains(value, one))
    )
      return false;
    // A timestamp that is set in the same block as a loaded value records that value's age, so it is part of the cache.
    const block =
      isReplacement && calleeOf(value) === "now" && enclosing(node, ({ type }) => type === "BlockStatement");
    const values = block
      ? home.syntax.within(block).flatMap((one) => (one.operator === "=" ? [one.right] : []))
      : [value];
    return values.some((one) => isLoaded(home, one, game));
  };
  return uses.some((use) => use.isChecked) && uses.some(isFill) && !uses.some(({ store }) => store?.isUpdate);
}

/**
 * Returns whether the code only looks at its parameters: it neither changes nor calls them, and passes them only to
 * containers and `Math`. It then cannot change a room that is passed to it.
 *
 * @param {Home} home
 */
function sparesArguments(home) {
  const { syntax } = home;
  return syntax.nodes.every((node) => {
    const [definition] = syntax.bindings.get(node)?.defs ?? [];
    if (definition?.type !== "Parameter" || definition.name === node) return true;
    // The parameters of a callback, as in `times.reduce((a, b) => a + b)`, do not come from the caller.
    if (VISITS.has(calleeOf(definition.node.parent))) return true;
    const use = useOf(home, node);
    const { parent, role } = use.node;
    const isBuiltIn = parent.callee?.object?.name === "Math" || CONTAINER_METHODS.test(calleeOf(parent));
    const isHandedOn = role === "arguments" && !use.isLogged && !isBuiltIn;
    return use.isReplacement || !(use.isWrite || use.isMethodCall || isHandedOn);
  });
}

/**
 * Returns whether a function only records something: it returns nothing, spares its arguments, and calls no other
 * function of the game. What it reads then cannot reach its caller.
 *
 * @param {Home} home
 * @param {GameCode} game
 */
function onlyRecords(home, game) {
  const { root, nodes } = home.syntax;
  const letsOut = (/** @type {Node} */ node) =>
    (node.type === "ReturnStatement" && node.argument) ||
    ["ThisExpression", "ThrowStatement", "YieldExpression"].includes(node.type) ||
    (node.callee && game.homeOf(home.resolve(node.callee)?.value));
  return isFunction(root) && !root.expression && !nodes.some(letsOut) && sparesArguments(home);
}

/**
 * Classifies a variable or field from all its uses. A "log" is never read back, a "cache" is filled when a lookup
 * fails, and "scratch" is overwritten before each use. Anything else is game state, "match".
 *
 * @param {Use[]} uses
 * @param {GameCode} game
 * @returns {"log" | "cache" | "scratch" | "match"}
 */
function purposeOf(uses, game) {
  /** @type {Map<string, Use[]>} */
  const byFunction = new Map();
  for (const use of uses)
    listAt(byFunction, `${use.home.name} ${placeOf(use.home, use.node).replace(/>+$/, "")}`).push(use);
  // `counts[key] = (counts[key] ?? 0) + 1` only writes, as `+=` does.
  const isSum = (/** @type {Use} */ use, /** @type {Use[]} */ own) =>
    own.some(({ store }) => store?.value && isDiscarded(store.node) && contains(store.value, use.node));
  const readers = [...byFunction.values()].filter((own) => own.some((use) => use.isRead && !isSum(use, own)));
  if (readers.length === 0) return "log";
  const others = readers.filter((own) => !fillsOnMiss(own, game));
  if (others.length < readers.length && others.every((own) => own.some(({ isChecked }) => isChecked))) return "cache";
  return readers.every(([first]) => first.isReset && !isConditional(first.node)) ? "scratch" : "match";
}

/** @param {Node} node */
const isConditional = (node) =>
  enclosing(node, (one) => isFunction(one) || one.type === "IfStatement")?.type === "IfStatement";

module.exports = { onlyRecords, purposeOf, sparesArguments, useOf };
