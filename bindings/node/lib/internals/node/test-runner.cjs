// Recognizes the test frameworks by what they add to a process.
"use strict";

/** @type {Record<string | symbol, any>} */
const globals = globalThis;

/** Whether a test framework runs in this very process. */
function runsTests() {
  const has = (/** @type {string[]} */ ...names) => names.every((name) => typeof globals[name] === "function");
  return (
    has("describe", "it") ||
    has("suite", "test") ||
    "__vitest_worker__" in globals ||
    Symbol.for("$$jest-matchers-object") in globals ||
    globals.process.moduleLoadList?.includes("NativeModule internal/test_runner/harness") ||
    /\.(test|spec)\.[cm]?[jt]sx?$|node_modules[\\/](\.bin[\\/])?(ava|uvu)\b/.test(process.argv[1] ?? "")
  );
}

module.exports = { runsTests };
