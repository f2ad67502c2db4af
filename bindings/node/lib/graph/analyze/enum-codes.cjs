// Finds codes: numbers and strings with a symbolic meaning in the game, such as enum members and indexes into constant
// lists. If a new release of the game changes what a code means, it would misread a saved room that holds it.
//
// Compilers inline enum members as plain numbers, so a number is also identified by the statement around it.
"use strict";

const { EQUALITY, calleeOf, inner, keyOf, nameOf, outer, storeOf } = require("../reflect/expressions.cjs");
const { pathOf } = require("../reflect/function-source.cjs");
const { hash } = require("./identity.cjs");
const { enclosing, isFunction } = require("../reflect/syntax.cjs");
const { hasIdentity, isRecord, listAt } = require("../reflect/values.cjs");

const ARITHMETIC = /^([-+*/%]|\*\*|\+\+|--)=?$/;
const STATEMENT = /Statement$|Declaration$|SwitchCase|PropertyDefinition/;
const TABLE_MAX = 500;

/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../reflect/syntax.cjs").Node} Node */
/** @typedef {string | number} Code A string is hashed, because it may be a password. */
/** @typedef {[context: string, code: Code, isCompared?: boolean]} Use */
/**
 * How one release of the game uses its codes. Comparing this between two releases shows which codes changed meaning.
 *
 * `uses` lists, for each field or variable name, the codes assigned to it or compared with it, in source order. Each
 * has a context, which identifies the same use in another release. For a named constant, that is `=` followed by the name.
 * For a literal, it is a digest of the surrounding statement. The entry with the empty name lists all enum members.
 *
 * `tables` has an entry for each lookup in a constant collection, such as `CARDS[this.top]`. Its `elements` are the
 * digests of the elements if the collection is an array, and otherwise its keys.
 *
 * @typedef {{ uses: Array<[name: string, uses: Use[]]>, tables: Array<[name: string, table: string, elements: string[]]> }} Codes
 */
/**
 * What one function contributes to `Codes`.
 *
 * @typedef {object} FunctionCodes
 * @property {string[]} quantities the fields and variables with which it computes
 * @property {Array<[table: string, index: string]>} lookups the path of each collection, and the name of the index
 * @property {Array<[name: string, variable: string, use: Use]>} uses `variable` has the code, unless it is ""
 */

/** @param {any} value */
const codeOf = (value) => (typeof value === "string" ? hash(value) : value);

/** Returns the members of an object that TypeScript has made for an enum of numbers. @param {Array<[any, any]>} entries */
function membersOfEnum(entries) {
  const fields = new Map(entries);
  const members = entries.filter(([, code]) => typeof code === "number");
  return members.every(([, code]) => typeof fields.get(String(code)) === "string") ? members : [];
}

/**
 * If an expression is an integer or string constant, returns its code and its name in the source ("" if it has none).
 *
 * @param {Home} home
 * @param {Node} expression
 * @returns {{ code: Code, label: string } | undefined}
 */
function constantOf(home, expression) {
  const node = inner(expression);
  if (node.type === "Literal") {
    // TypeScript and esbuild put the name of an inlined enum member in a comment after the literal.
    const label = /^\S+ \/\* ([\w$.]+) \*\//.exec(home.syntax.textOf(node, node.end + 100))?.[1] ?? "";
    return Number.isInteger(node.value) || typeof node.value === "string"
      ? { code: codeOf(node.value), label }
      : undefined;
  }
  const { value, name = "" } = home.resolve(node) ?? {};
  if (typeof value !== "string" && !Number.isInteger(value)) return undefined;
  const [variable, ...keys] = name.split(".");
  return { code: codeOf(value), label: [home.isStable(variable) ? variable : "", ...keys].join(".") };
}

/**
 * Returns the name of the field or variable that a constant is compared with or assigned to, or "" if there is none.
 *
 * @param {Home} home
 * @param {Node} node
 * @returns {{ name: string, isCompared: boolean }}
 */
function partnerOf(home, node) {
  const { syntax } = home;
  const { parent, role } = outer(node);
  const other = role === "left" ? parent.right : parent.left;
  const compared =
    EQUALITY.has(parent.operator) || parent.operator === "&" ? other : role === "test" && parent.parent?.discriminant;
  // Fall back to the identifier, because a parameter is often named after the field whose value it receives.
  if (compared) return { name: nameOf(syntax, compared) || (inner(compared).name ?? ""), isCompared: true };
  if (parent.type === "ConditionalExpression" && role !== "test") return partnerOf(home, parent);
  if (parent.type === "Property" && role === "value") return { name: keyOf(parent) ?? "", isCompared: false };
  const store = storeOf(syntax, parent);
  return { name: store?.value === outer(node) && !store.isUpdate ? store.name : "", isCompared: false };
}

/**
 * @param {Home} home
 * @param {(home: Home, node: Node) => string} placeOf
 * @returns {FunctionCodes}
 */
function codesIn(home, placeOf) {
  const { syntax } = home;
  /** @type {FunctionCodes} */
  const { lookups, uses } = { quantities: [], lookups: [], uses: [] };
  const quantities = new Set();
  /** @type {Map<Node, string>} */
  const forms = new Map();
  const contextOf = (/** @type {Node} */ node) => {
    const around = enclosing(node, (one) => isFunction(one) || STATEMENT.test(one.type)) ?? node;
    const isNumber = (/** @type {Node} */ { value }) => typeof value === "number";
    if (!forms.has(around))
      forms.set(
        around,
        syntax.formOf(around, (name) => home.isStable(name), isNumber),
      );
    return hash(`${placeOf(home, node)} ${forms.get(around)}`);
  };
  for (const node of syntax.nodes.slice(1)) {
    if (node.parent.operator && ARITHMETIC.test(node.parent.operator)) quantities.add(nameOf(syntax, node));
    const callee = calleeOf(node);
    const lookup =
      (node.type === "MemberExpression" && node.computed && node.property) ||
      ((callee === "get" || callee === "at") && node.arguments[0]);
    const isSearch = callee === "indexOf" || callee === "findIndex";
    const table = (lookup || isSearch) && pathOf(syntax, node.object ?? inner(node.callee).object ?? node);
    const index = table && (isSearch ? partnerOf(home, node).name : nameOf(syntax, lookup));
    if (index) lookups.push([table, index]);
    const isValue =
      node.type === "Literal" ||
      (node.role !== "object" && (node.type === "MemberExpression" || syntax.bindings.has(node)));
    const constant = isValue && node.role !== "key" && constantOf(home, node);
    if (!constant) continue;
    const { code, label } = constant;
    if (node.type === "Literal" && label) uses.push(["", "", [`=${label}`, code]]);
    const { name, isCompared } = partnerOf(home, node);
    // Skip plain string literals, which `SavedFacts.tags` in `facts.cjs` covers.
    if (name && (label || typeof code === "number"))
      uses.push([name, node.name ?? "", [label ? `=${label}` : contextOf(node), code, isCompared]]);
  }
  return { quantities: [...quantities], lookups, uses };
}

/**
 * @param {import("./program.cjs").Program} program
 * @param {import("./identity.cjs").Identities} identities
 * @param {Array<[Home, { codes: FunctionCodes }]>} functions
 * @returns {Codes}
 */
function codesOf(program, identities, functions) {
  /** @type {Map<string, Use[]>} */
  const uses = new Map();
  /** @type {Map<string, [string, string, string[]]>} */
  const tables = new Map();
  const quantities = new Set(["length", "size"]);
  const variables = new Set(functions.flatMap(([{ source }]) => source.outline.assigned));
  for (const [home, { codes }] of functions) {
    for (const name of codes.quantities) quantities.add(name);
    for (const [name, variable, use] of codes.uses) if (!variables.has(variable)) listAt(uses, name).push(use);
    for (const [path, index] of codes.lookups) {
      const table = home.lookUp(path);
      const entries = program.firstEntries.get(table?.value);
      if (!table || !entries || entries.length > TABLE_MAX) continue;
      const elements = entries.map(([key, element]) => {
        if (!Array.isArray(table.value)) return `=${key}`;
        return hasIdentity(element) || typeof element === "string" ? hash(identities.contentOf(element)) : "";
      });
      tables.set(`${index} ${table.name}`, [index, home.isStable(table.name) ? table.name : "", elements]);
    }
  }
  for (const [value, entries] of program.firstEntries) {
    const { variable = "", user } = program.routes.get(value)?.find((route) => route.user && !route.user.library) ?? {};
    if (!user || !isRecord(value)) continue;
    for (const [member, code] of membersOfEnum(entries))
      listAt(uses, "").push([`=${user.isStable(variable) ? variable : ""}.${member}`, code]);
  }
  const isCode = (/** @type {[string, Use[]]} */ [name, all]) =>
    name === "" ||
    (!quantities.has(name) &&
      (all.some(([, , isCompared]) => isCompared) || new Set(all.map(([, code]) => code)).size > 1));
  return { uses: [...uses].filter(isCode), tables: [...tables.values()] };
}

/** @param {Use[]} uses */
function byContext(uses) {
  /** @type {Map<string, Code[]>} */
  const contexts = new Map();
  for (const [context, code] of uses) {
    const codes = listAt(contexts, context);
    if (context[0] !== "=" || !codes.includes(code)) codes.push(code);
  }
  return contexts;
}

/**
 * Compares the uses of one field or variable in two releases. Returns a predicate for the codes whose meaning may have
 * changed.
 *
 * @param {Use[]} before
 * @param {Use[]} after
 */
function changedCodes(before, after) {
  const contexts = byContext(after);
  const confirmed = new Set();
  const refuted = new Set();
  for (const [context, earlier] of byContext(before)) {
    const now = contexts.get(context);
    if (context && now?.length === earlier.length)
      earlier.forEach((code, at) => (now[at] === code ? confirmed : refuted).add(code));
  }
  const old = new Set(before.map(([, code]) => code));
  const kept = new Set(after.map(([, code]) => code));
  // A number that is assigned but never compared is taken for a quantity, such as initial health. The exception is when
  // the values count up from 0 or 1, like an enum.
  const isSequence =
    old.size > 1 && [...old].every((code) => Number(code) < old.size + Number(!old.has(0)) && Number(code) >= 0);
  const isCode = (/** @type {Use} */ [, code, isCompared]) =>
    isCompared !== false || isSequence || typeof code === "string";
  const codes = new Set(before.filter(isCode).map(([, code]) => code));
  for (const code of refuted) if (!codes.has(code)) refuted.delete(code);
  const isSameOrder = String([...old]) === String([...kept]);
  return (/** @type {any} */ code) => {
    if (!Number.isInteger(code) || refuted.has(code) || confirmed.has(code)) return refuted.has(code);
    return old.has(code)
      ? codes.has(code) && codes.size > 1 && !isSameOrder && after.length > 0
      : refuted.size > 0 && old.size > 1;
  };
}

/**
 * Returns a predicate for the indexes or keys of a constant collection that no longer select the same element.
 *
 * @param {string[]} before
 * @param {string[]} after
 */
function movedElements(before, after) {
  return (/** @type {any} */ index) => {
    if (before[0]?.[0] === "=") return before.includes(`=${String(index)}`) && !after.includes(`=${String(index)}`);
    if (!Number.isInteger(index) || index < 0 || index >= before.length || before[index] === after[index]) return false;
    // Allow an edit in place: the length is unchanged, and neither version of the element occurs in the other list.
    return (
      index >= after.length ||
      after.includes(before[index]) ||
      before.includes(after[index]) ||
      before.length !== after.length
    );
  };
}

/**
 * Compares the codes of two releases. Returns checks by field or variable name, where `isChanged` tests a saved value
 * and `what` describes the change.
 *
 * @param {Codes} before
 * @param {Codes} after
 * @returns {Array<{ name: string, isChanged: (value: unknown) => boolean, isEnum: boolean, what: string }>}
 */
function changedMeanings(before, after) {
  const uses = new Map(after.uses);
  const codes = before.uses.map(([name, old]) => {
    const isChanged = changedCodes(old, uses.get(name) ?? []);
    const [context = ""] = old.find(([, one]) => isChanged(one)) ?? [];
    const what = context[0] === "=" ? `${context.slice(1)} has another value` : `the codes of '${name}' have changed`;
    return {
      name,
      isChanged: (/** @type {unknown} */ value) => isChanged(codeOf(value)),
      isEnum: new Set(old.map(([, one]) => one)).size > 1 || name === "",
      what,
    };
  });
  const tables = before.tables.flatMap(([name, table, old]) => {
    const named = after.tables.filter(([index]) => index === name);
    if (named.some(([, , now]) => String(now) === String(old))) return [];
    const same = named.filter(([, other]) => other === table);
    return (same.length > 0 ? same : named).map(([, , now]) => ({
      name,
      isChanged: movedElements(old, now),
      isEnum: false,
      what: `${table || "a constant list"} has another element there`,
    }));
  });
  return [...codes, ...tables];
}

module.exports = { partnerOf, changedMeanings, codesIn, codesOf };
