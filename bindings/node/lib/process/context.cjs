// Detects whether this process is part of a test run or is being debugged, and which project it belongs to.
// `src/options.rs` uses this to choose the cluster.
// Invariant: `NODE_ENV` is never used to detect tests, because staging servers set it too.
"use strict";

const { randomBytes } = require("node:crypto");
const { existsSync, realpathSync, rmSync } = require("node:fs");
const { dirname, join } = require("node:path");
const { runInThisContext } = require("node:vm");
const { isMainThread } = require("node:worker_threads");
const { runsTests } = require("../internals/node/test-runner.cjs");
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
  const worker = env.JEST_WORKER_ID ?? env.VITEST_POOL_ID ?? env.NODE_TEST_WORKER_ID;
  const isStartedByTest = worker || env.NODE_TEST_CONTEXT || /^test(:|$)/.test(env.npm_lifecycle_event ?? "");
  return isStartedByTest ? `worker-${worker ?? 0}` : undefined;
}

/** The nearest folder with a `package.json` above the main script, outside `node_modules`. */
function project() {
  const script = process.argv[1] && existsSync(process.argv[1]) ? realpathSync(process.argv[1]) : undefined;
  const start = script && !script.includes("node_modules") ? dirname(script) : process.cwd();
  for (let folder = start; folder !== dirname(folder); folder = dirname(folder)) {
    if (existsSync(join(folder, "package.json"))) return folder;
  }
  return start;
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
 * @param {{ cluster?: unknown, isolateTests?: unknown, alone?: unknown }} options the node's options
 */
function context({ cluster, isolateTests, alone }) {
  let folder;
  try {
    // Skip the detection if the default cluster name is given explicitly: such a project intends to share the cluster.
    if (cluster !== "quorate") folder = project();
  } catch {
    // The working directory was deleted. That is harmless, because `folder` is needed only for a warning.
  }
  const run = testRun();
  const env = run && isolateTests === undefined && !alone ? variablesOfTest(folder) : process.env;
  return {
    testRun: run,
    project: folder,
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
