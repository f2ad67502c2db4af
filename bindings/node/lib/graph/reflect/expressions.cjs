// AST helpers that determine what an expression does with data: which field it refers to, what it stores, and whether
// it handles a missing value.
//
// Without static types, data is identified by the name of its field or variable. `players[]` stands for the elements of
// a container named `players`.
"use strict";

const { contains, enclosing, isFunction } = require("./syntax.cjs");

/** @typedef {import("./syntax.cjs").Node} Node */
/** @typedef {import("./syntax.cjs").Syntax} Syntax */
/**
 * An assignment, a field of a class, or a call that adds to a container.
 *
 * @typedef {object} Store
 * @property {Node} node
 * @property {string} name
 * @property {Node | undefined} value
 * @property {Node | undefined} object whose field or element is set; nothing for a variable or the declaration of a field
 * @property {boolean} isOwn whether it sets a field of `this`
 * @property {boolean} isUpdate whether it also reads the old value, as `+=` does
 */

const ADDS = new Set(["push", "unshift", "add", "set", "getOrInsert", "getOrInsertComputed"]);
const TAKES = new Set(["get", "getOrInsert", "getOrInsertComputed", "at", "pop", "shift", "find", "findLast"]);
const SELECTS = new Set(["values", "filter", "slice", "sort", "toSorted"]);
const VISITS = new Set(["forEach", "map", "filter", "find", "findLast", "findIndex", "some", "every", "flatMap"]);
const EQUALITY = new Set(["===", "!==", "==", "!="]);
const STORING_TYPES = new Set([
  "PropertyDefinition",
  "VariableDeclarator",
  "AssignmentExpression",
  "UpdateExpression",
  "CallExpression",
]);
const ALIASES_MAX = 4;

/** Returns the name of a member or property, unless it is computed. @param {Node | undefined} node @returns {string | undefined} */
function keyOf(node) {
  const key = node?.property ?? node?.key;
  if (!key || (node?.computed && typeof key.value !== "string")) return undefined;
  return key.type === "PrivateIdentifier" ? `#${key.name}` : String(key.name ?? key.value);
}

/** Returns the name of the method or function that a call calls. @param {Node | undefined} call @returns {string} */
function calleeOf(call) {
  const callee = call?.type === "CallExpression" ? inner(call.callee) : undefined;
  return keyOf(callee) ?? callee?.name ?? "";
}

/** Returns whether a node only passes on the value of `child`, as `(0, child)` and esbuild's `__name(child, "…")` do. @param {Node} node @param {Node} child */
const passesOn = (node, child) =>
  node.type === "ChainExpression" ||
  (node.type === "SequenceExpression" && node.expressions.at(-1) === child) ||
  (node.callee?.name === "__name" && node.arguments[0] === child);

/**
 * Unwraps an expression from the transparent wrappers that `passesOn` recognizes.
 *
 * @param {Node} node
 * @returns {Node}
 */
function inner(node) {
  const { type } = node;
  if (type === "Identifier" || type === "MemberExpression") return node;
  const child = node.expression ?? node.expressions?.at(-1) ?? node.arguments?.[0];
  return child?.type && passesOn(node, child) ? inner(child) : node;
}

/**
 * Returns the outermost transparent wrapper around an expression, or the expression itself.
 *
 * @param {Node} node
 * @returns {Node}
 */
const outer = (node) => (node.parent && passesOn(node.parent, node) ? outer(node.parent) : node);

/**
 * Returns the expression that initializes a variable. `isElement` is set if the variable iterates over that expression,
 * as in `for...of` or `forEach`.
 *
 * @param {Syntax} syntax
 * @param {Node} identifier
 */
function sourceOf(syntax, identifier) {
  const binding = syntax.bindings.get(identifier);
  /** @type {Node | undefined} */
  const name = binding?.identifiers[0];
  if (!name?.parent) return undefined;
  // In `for (const [key, value] of map)`, the value is the element.
  const pattern = name.parent.type === "ArrayPattern" && name.parent.elements[1] === name ? name.parent : name;
  const { parent } = pattern;
  if (parent.type === "VariableDeclarator" && parent.parent.parent.type === "ForOfStatement")
    return { node: /** @type {Node} */ (parent.parent.parent.right), isElement: true };
  if (parent.id === name && parent.init) return { node: /** @type {Node} */ (parent.init), isElement: false };
  if (parent.params?.[0] === name && VISITS.has(calleeOf(parent.parent)) && inner(parent.parent.callee).object)
    return { node: /** @type {Node} */ (inner(parent.parent.callee).object), isElement: true };
  return undefined;
}

/** Returns whether a variable outlives a call: it belongs to a module, or a closure has captured it. @param {Syntax} syntax @param {Node} identifier */
function isLasting(syntax, identifier) {
  const binding = syntax.bindings.get(identifier);
  return !binding || binding.references.some(({ from }) => from.variableScope !== binding.scope.variableScope);
}

/**
 * Returns the name of the field, element or long-lived variable that an expression refers to, or "". Local aliases are
 * followed: after `const p = this.players.get(id)`, the name of `p` is `players[]`.
 *
 * @param {Syntax} syntax
 * @param {Node} expression
 * @returns {string}
 */
function nameOf(syntax, expression, depth = 0) {
  const node = inner(expression);
  const named = (/** @type {Node} */ part, suffix = "") => {
    const name = depth < ALIASES_MAX ? nameOf(syntax, part, depth + 1) : "";
    return name && name + suffix;
  };
  if (node.type === "MemberExpression") return keyOf(node) ?? named(node.object, "[]");
  const receiver = node.type === "CallExpression" && inner(node.callee).object;
  if (receiver?.name === "Object" && calleeOf(node) === "values" && node.arguments[0]) return named(node.arguments[0]);
  if (receiver && TAKES.has(calleeOf(node))) return named(receiver, "[]");
  if (receiver && SELECTS.has(calleeOf(node))) return named(receiver);
  if (node.type !== "Identifier") return "";
  const source = sourceOf(syntax, node);
  const holder = syntax.bindings.get(node)?.identifiers[0].parent;
  const origin =
    holder?.parent?.type === "ObjectPattern"
      ? keyOf(holder)
      : source && named(source.node, source.isElement ? "[]" : "");
  return origin || (isLasting(syntax, node) ? node.name : "");
}

/**
 * Describes the write that a node performs, or returns undefined if it performs none.
 *
 * @param {Syntax} syntax
 * @param {Node} node
 * @returns {Store | undefined}
 */
function storeOf(syntax, node) {
  if (!STORING_TYPES.has(node.type)) return undefined;
  const base = { node, object: undefined, isOwn: false, isUpdate: false };
  if (node.type === "PropertyDefinition" && !node.static)
    return { ...base, name: keyOf(node) ?? "", value: node.value ?? undefined, isOwn: true };
  if (node.type === "VariableDeclarator" && node.init && node.id.name && isLasting(syntax, node.id))
    return { ...base, name: node.id.name, value: node.init };
  if (node.type === "AssignmentExpression" || node.type === "UpdateExpression") {
    const target = node.left ?? node.argument;
    const name = target.type === "Identifier" ? isLasting(syntax, target) && target.name : nameOf(syntax, target);
    const isOwn = target.object?.type === "ThisExpression" && keyOf(target) !== undefined;
    const isUpdate = !["=", "??=", "||="].includes(node.operator);
    return { node, name: name || "", value: node.right, object: target.object, isOwn, isUpdate };
  }
  if (node.type !== "CallExpression") return undefined;
  const [first, second, third] = node.arguments;
  const { object } = inner(node.callee);
  // Compilers turn a field of a class into `helper(this, "name", value)` in the constructor.
  const isInConstructor = enclosing(node, isFunction)?.parent?.kind === "constructor";
  if (
    isInConstructor &&
    first?.type === "ThisExpression" &&
    typeof second?.value === "string" &&
    (!object || object.name === "Object")
  ) {
    const value = object ? third?.properties?.find((/** @type {Node} */ one) => keyOf(one) === "value")?.value : third;
    return { ...base, name: second.value, value, isOwn: true };
  }
  if (!object || !first || !ADDS.has(calleeOf(node))) return undefined;
  const container = nameOf(syntax, object);
  let value = node.arguments.at(-1);
  // The element is what the callback returns, which is known here only if its body is an expression.
  if (calleeOf(node) === "getOrInsertComputed") value = isFunction(value) && value.expression ? value.body : undefined;
  return { ...base, name: container && `${container}[]`, value, object };
}

/** Returns whether nothing uses the value of an expression. @param {Node} expression @returns {boolean} */
function isDiscarded(expression) {
  const { parent, role } = outer(expression);
  if (!parent) return false;
  if (parent.type === "LogicalExpression" || parent.type === "ConditionalExpression")
    return role !== "left" && role !== "test" && isDiscarded(parent);
  // The expression body of a callback, as in `onMessage("x", () => log.push(x))`, counts as unused, except in array
  // methods such as `map`.
  if (role === "body") return parent.parent?.type === "CallExpression" && !VISITS.has(calleeOf(parent.parent));
  return (
    ["ExpressionStatement", "SequenceExpression"].includes(parent.type) ||
    parent.operator === "void" ||
    role === "update"
  );
}

/** Returns whether the code supplies a default if an expression is undefined. @param {Node} expression */
function hasDefault(expression) {
  const { parent, role } = outer(expression);
  return role === "left" && ["??", "||", "??=", "||="].includes(parent.operator);
}

/**
 * Returns whether the code checks an expression for a missing value, directly or through a variable that it
 * initializes.
 *
 * @param {Syntax} syntax
 * @param {Node} expression
 * @returns {boolean}
 */
function isChecked(syntax, expression) {
  const node = outer(expression);
  const { parent, role } = node;
  if (!parent) return false;
  if (role === "test" || hasDefault(node) || ["!", "typeof", "&&"].includes(parent.operator)) return true;
  if (parent.optional && role !== "arguments" && role !== "property") return true;
  if (parent.type === "LogicalExpression") return isChecked(syntax, parent);
  const other = role === "left" ? parent.right : parent.left;
  if (EQUALITY.has(parent.operator))
    return other.name === "undefined" || other.operator === "void" || other.raw === "null";
  const references = (role === "init" && syntax.bindings.get(parent.id)?.references) || [];
  return references.some(
    ({ identifier }) => !contains(parent, identifier) && identifier.role !== "init" && isChecked(syntax, identifier),
  );
}

/**
 * Returns the initializer if an expression is a local variable that has one, and otherwise the expression itself.
 *
 * @param {Syntax} syntax
 * @param {Node} expression
 */
function valueOf(syntax, expression) {
  const node = inner(expression);
  const source = node.type === "Identifier" ? sourceOf(syntax, node) : undefined;
  return source && !source.isElement ? inner(source.node) : node;
}

/** Returns the name of the field, variable or container that gets the value of an expression, or "". @param {Syntax} syntax @param {Node} expression @returns {string} */
function targetOf(syntax, expression) {
  const node = outer(expression);
  const { parent } = node;
  if (!parent) return "";
  if (node.role === "value") return keyOf(parent) ?? "";
  const list = parent.type === "ArrayExpression" && targetOf(syntax, parent);
  if (list) return `${list}[]`;
  const store = storeOf(syntax, parent);
  return store?.value === node ? store.name : "";
}

module.exports = {
  EQUALITY,
  calleeOf,
  hasDefault,
  inner,
  isChecked,
  isDiscarded,
  keyOf,
  nameOf,
  outer,
  sourceOf,
  storeOf,
  targetOf,
  valueOf,
};
