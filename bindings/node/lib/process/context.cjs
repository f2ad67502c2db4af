// Detects whether this process is part of a test run or is being debugged, and which project it belongs to.
// `src/options.rs` uses this to choose the cluster.
// Invariant: `NODE_ENV` alone never shows a test, because staging servers set it too.
"use strict";

const { randomBytes } = require("node:crypto");
const { existsSync, readFileSync, realpathSync, rmSync } = require("node:fs");
const { dirname, join } = require("node:path");
const { runInThisContext } = require("node:vm");
const { isMainThread } = require("node:worker_threads");
const { hasTestRunner, runsTests } = require("../internals/node/test-runner.cjs");
const { entriesOf, namesFromEnvFiles } = require("./variables.cjs");
const { warn } = require("../warnings.cjs");

const VARIABLE = "QUORATE_TEST_RUN";
/**
 * The global property that holds the test run id, if the id was generated under this global object. Jest runs several
 * files in one process, each with its own global object, and each file needs its own id.
 */
const OWN_RUN = Symbol.for("quorate.testRun");

/** @type {Record<string | symbol, any>} */
const globals = globalThis;

/**
 * Returns the real `process` object. Jest gives tests a copy, but child processes inherit the environment of the real
 * one.
 *
 * @returns {NodeJS.Process}
 */
const realProcess = () => runInThisContext("process");

/**
 * The id of the run of tests that this process is part of.
 *
 * @returns {string | undefined}
 */
function testRun() {
  const { env, pid } = process;
  const given = env[VARIABLE];
  const isOfEarlierFile = isMainThread && given?.startsWith(`${pid}-`) && globals[OWN_RUN] !== given;
  if (given && !isOfEarlierFile) return given;
  if (runsTests()) {
    const run = `${pid}-${randomBytes(3).toString("hex")}`;
    globals[OWN_RUN] = env[VARIABLE] = realProcess().env[VARIABLE] = run;
    return run;
  }
  // This process may have been spawned by a test that never loaded this package, and so set no id. Derive one from the
  // test worker, so that the servers of that test still find each other.
  const worker = testWorker();
  return worker || /^test(:|$)/.test(env.npm_lifecycle_event ?? "") ? `worker-${worker ?? 0}` : undefined;
}

/** Returns the id of the test runner's worker that has spawned this process. */
function testWorker() {
  const { JEST_WORKER_ID, NODE_ENV, NODE_TEST_CONTEXT, NODE_TEST_WORKER_ID, VITEST_POOL_ID } = process.env;
  // The thread pool jest-worker sets that variable in any program, but only Jest sets `NODE_ENV` with it.
  const ofJest = NODE_ENV === "test" ? JEST_WORKER_ID : undefined;
  return ofJest ?? VITEST_POOL_ID ?? NODE_TEST_WORKER_ID ?? (NODE_TEST_CONTEXT && "0");
}

/** Returns whether only a convention, such as the name of a script, suggests the run of tests. */
function isTestGuessed() {
  const isGiven = process.env[VARIABLE] && process.env[VARIABLE] !== globals[OWN_RUN];
  return !isGiven && !hasTestRunner() && !testWorker();
}

/** Returns the name in the `package.json` of a folder. @param {string} folder @returns {string | undefined} */
function packageName(folder) {
  try {
    const { name } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8").trim());
    return typeof name === "string" ? name : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Returns the nearest package above the main script, outside `node_modules`. One with a name comes first, because a
 * build's folder often has a `package.json` only for the type of its modules.
 *
 * @returns {{ name?: string, folder?: string }}
 */
function project() {
  const folders = [];
  try {
    const script = process.argv[1] && existsSync(process.argv[1]) ? realpathSync(process.argv[1]) : undefined;
    folders.push(script && !script.includes("node_modules") ? dirname(script) : process.cwd());
  } catch {
    // The working directory was deleted.
    return {};
  }
  for (let folder = folders[0]; folder !== dirname(folder);) folders.push((folder = dirname(folder)));
  const packages = folders.filter((folder) => existsSync(join(folder, "package.json")));
  const folder = packages.slice(0, 2).find(packageName) ?? packages[0] ?? folders[0];
  return { name: packageName(folder), folder };
}

/** Returns whether a developer may stop this process at a breakpoint. */
function isDebugged() {
  // Some builds of Node.js have no inspector.
  return (
    process.env.NODE_ENV !== "production" && Boolean(process.features.inspector && require("node:inspector").url())
  );
}

/** @type {Set<string>} */
const warned = new Set();

/**
 * Returns the variables for a node in a test. A URL or store from the project's `.env` file is that of the real game,
 * so it is hidden.
 *
 * @param {string | undefined} folder the project's folder
 */
function variablesOfTest(folder) {
  const names = process.env.QUORATE_TEST_FLEET ? [] : namesFromEnvFiles(folder ? [".", folder] : ["."]);
  for (const name of names.filter((name) => !warned.has(name))) {
    warned.add(name);
    const text = `this test ignores ${name}, because it is from a .env file. To use it, give isolateTests: false or move it to .env.test`;
    warn("QUORATE_TEST_IGNORES_VARIABLE", text);
  }
  return { ...process.env, ...Object.fromEntries(names.map((name) => [name, ""])) };
}

/**
 * Collects what the addon needs to know about this process to choose and configure its cluster.
 *
 * @param {{ isolateTests?: unknown, alone?: unknown }} options the node's options
 */
function context({ isolateTests, alone }) {
  const own = project();
  const run = testRun();
  const env = run && isolateTests === undefined && !alone ? variablesOfTest(own.folder) : process.env;
  return {
    testRun: run,
    isTestGuessed: Boolean(run) && isTestGuessed(),
    project: own,
    isWorker: !isMainThread,
    isDebugged: isDebugged(),
    variables: entriesOf(env),
  };
}

/** Returns whether this process seems to serve real players, and not a developer or a test. */
function isDeployed() {
  const { NODE_ENV, QUORATE_URL, QUORATE_SECRET, pm_id: idInPm2 } = process.env;
  return Boolean(NODE_ENV === "production" || QUORATE_URL || QUORATE_SECRET || idInPm2) && !runsTests();
}

/** @type {Set<string>} */
const folders = new Set();

/**
 * Removes the folder of a test's cluster when the process of that test ends.
 *
 * @param {string | null | undefined} folder
 */
function removeAtExit(folder) {
  if (!folder || !globals[OWN_RUN]) return;
  if (folders.size === 0) {
    realProcess().once("exit", () =>
      folders.forEach((each) => rmSync(each, { recursive: true, force: true, maxRetries: 3 })),
    );
  }
  folders.add(folder);
}

// Set the id at load time. A test may spawn its servers before it creates a presence, and they must inherit the id.
testRun();

module.exports = { context, isDeployed, removeAtExit, testRun };
