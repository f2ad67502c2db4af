// Recognizes the test frameworks by what they add to a process.
"use strict";

/** @type {Record<string | symbol, any>} */
const globals = globalThis;

/**
 * Returns whether `node:test` runs tests here. A mere import of it is no evidence. It loads a reporter when the first
 * test is declared, and `node --test` tells its children by a variable.
 */
function runsNodeTests() {
  const { env, moduleLoadList = [] } = globals.process;
  const start = `NativeModule internal/test_runner/${env.NODE_TEST_CONTEXT ? "harness" : "reporter/"}`;
  return moduleLoadList.some((/** @type {string} */ name) => name.startsWith(start) && !name.endsWith("/rerun"));
}

/** Returns whether a test framework has left its own mark in this process. */
function hasTestRunner() {
  return "__vitest_worker__" in globals || Symbol.for("$$jest-matchers-object") in globals || runsNodeTests();
}

/** Returns whether a test framework runs in this very process, or the process follows the conventions of one. */
function runsTests() {
  const has = (/** @type {string[]} */ ...names) => names.every((name) => typeof globals[name] === "function");
  return (
    hasTestRunner() ||
    has("describe", "it") ||
    has("suite", "test") ||
    /\.(test|spec)\.[cm]?[jt]sx?$|node_modules[\\/](\.bin[\\/])?(ava|uvu)\b/.test(process.argv[1] ?? "")
  );
}

module.exports = { hasTestRunner, runsTests };
