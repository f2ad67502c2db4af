// Inspects the functions of a large module without copying its scope for each.
//
// The inspector copies all variables of a module whenever it is asked for one function. In a bundle, that takes time in
// the square of its size. All functions that are declared at a module's top level have the same scope, so once the
// copies have cost as much as a scan of the module's tokens, the scan finds the rest.
"use strict";

const { tokTypes, tokenizer } = require("acorn");
const {
  assumeScopes,
  firstScopesOf,
  inspectEach,
  isInspected,
  scriptOf,
  sourceOfScript,
} = require("../../internals/node/inspector.cjs");
const { textOf } = require("./source.cjs");

const BATCH = 50;
/** About this many characters are scanned in the time in which one variable is copied. */
const CHARACTERS_PER_COPY = 3;
/** A scan of a shorter script would not make up for fetching its text. */
const LENGTH_MIN = 200_000;
const OPENING = [tokTypes.braceL, tokTypes.dollarBraceL, tokTypes.parenL, tokTypes.bracketL];
const CLOSING = [tokTypes.braceR, tokTypes.parenR, tokTypes.bracketR];
const LINE_BREAK = /\r\n?|[\n\u2028\u2029]/g;

/**
 * Returns where each function's text may begin that a statement at the top level declares, as in `function name` or
 * `const name =`. Throws if the source cannot be scanned.
 *
 * @param {string} source
 */
function declarationsIn(source) {
  /** @type {Array<[name: string, start: number]>} */
  const found = [];
  let depth = 0;
  /** The last tokens at the top level, the newest first. @type {Array<{ text: string, start: number }>} */
  let last = [];
  for (const { type, start, end } of tokenizer(source, { ecmaVersion: "latest", sourceType: "module" })) {
    if (CLOSING.includes(type)) depth--;
    if (depth === 0) {
      last = [{ text: source.slice(start, end), start }, ...last.slice(0, 3)];
      const [own, first, second, third] = last.map(({ text }) => text);
      const isAsync = second === "async";
      // After any other token, this may be an expression within an arrow function.
      if (first === "function" && /^([;}]|export|)$/.test((isAsync ? third : second) ?? ""))
        found.push([own, last[isAsync ? 2 : 1].start]);
      if (first === "=" && /^(var|let|const)$/.test(third)) found.push([second, start]);
    }
    if (OPENING.includes(type)) depth++;
  }
  return depth === 0 ? found : [];
}

/**
 * The functions that a scan has found. `module` is the same object for those that share their scope.
 *
 * @type {WeakMap<Function, { module: object, location: import("../../internals/node/inspector.cjs").Location }>}
 */
const declared = new WeakMap();

/** Notes the scope and the location of the functions that are declared beside `sample`. @param {Function} sample */
function noteDeclarations(sample) {
  const { scopes, location: { scriptId = "" } = {} } = firstScopesOf(sample);
  const source = sourceOfScript(scriptId);
  const breaks = source.matchAll(LINE_BREAK);
  let [lineNumber, lineStart, next] = [0, 0, breaks.next().value];
  for (const [name, start] of declarationsIn(source)) {
    for (; next && next.index < start; next = breaks.next().value)
      [lineNumber, lineStart] = [lineNumber + 1, next.index + next[0].length];
    const value = scopes[0].object[name];
    // A class may have a scope of its own.
    const text = typeof value === "function" && !isInspected(value) ? textOf(value) : "class";
    if (!text.startsWith("class") && source.startsWith(text, start))
      declared.set(value, { module: scopes[0], location: { scriptId, lineNumber, columnNumber: start - lineStart } });
  }
}

/** For each module's scope, its number of variables and how many of those have been copied. @type {WeakMap<object, { size: number, copied: number }>} */
const costs = new WeakMap();

/** @param {Function} code one that the inspector was just asked for */
function countCopy(code) {
  const { scopes, location } = firstScopesOf(code);
  if (scopes.length !== 1 || !location) return;
  const cost = costs.get(scopes[0]) ?? { size: Object.keys(scopes[0].object).length, copied: 0 };
  costs.set(scopes[0], cost);
  cost.copied += cost.size;
  if (cost.copied * CHARACTERS_PER_COPY < Math.max(LENGTH_MIN, scriptOf(location.scriptId).length)) return;
  cost.copied = -Infinity;
  try {
    noteDeclarations(code);
  } catch {
    // The inspector is asked for each function then.
  }
}

/** Fills the cache of `firstScopesOf`. @param {Function[]} functions */
function inspectAll(functions) {
  /** The present scopes of each scanned module. @type {Map<object, ReturnType<typeof firstScopesOf>["scopes"]>} */
  const present = new Map();
  const inspectDeclared = (/** @type {Function} */ code) => {
    const { module, location } = declared.get(code) ?? {};
    if (!module || isInspected(code)) return;
    const scopes = present.get(module);
    if (scopes) assumeScopes(code, { scopes, location });
    else present.set(module, firstScopesOf(code).scopes);
  };
  for (let at = 0; at < functions.length; at += BATCH) {
    const some = functions.slice(at, at + BATCH);
    some.forEach(inspectDeclared);
    const batch = some.filter((code) => !isInspected(code));
    inspectEach(batch);
    batch.forEach(countCopy);
  }
}

module.exports = { inspectAll };
