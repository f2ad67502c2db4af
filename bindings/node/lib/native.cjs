// Finds the addon: in this package, in the package of this platform, or beside a bundle.
// Owns: the names of its file and package, which are those of @napi-rs/cli, and what happens without it. Does not own: the building.
// Invariant: no node starts without the addon, because each process would silently be a cluster of its own.
"use strict";

const { ADVICE } = require("./process/bundle.cjs");
const { existsSync } = require("node:fs");
const { basename, dirname, join } = require("node:path");
const { QuorateError } = require("./error.cjs");
const { platform } = require("./platform.cjs");
const { warn } = require("./warnings.cjs");

/** The platforms whose addon is published as a package. */
const PUBLISHED = /^(linux|darwin|win32)-(x64|arm64)\b/;

const [name, file] = [`quorate-${platform}`, `quorate.${platform}.node`];
const own = typeof __filename === "string" ? __filename : (process.argv[1] ?? ".");
const isBundled = basename(own) !== "native.cjs";

/** The main file of a package, if it is installed. */
function resolve(request) {
  try {
    return String(require.resolve(request));
  } catch {
    return undefined;
  }
}

function find() {
  const main = isBundled && resolve("quorate");
  const folders = [join(dirname(own), ".."), isBundled && dirname(own), main && dirname(main)];
  const files = folders.filter(Boolean).map((folder) => join(folder, file));
  return files.find(existsSync) ?? resolve(name);
}

/** Returns how to get the addon. */
function remedyIfMissing() {
  if (isBundled) return `${ADVICE}. Or copy ${file} beside the bundle`;
  const build = "Install the tarball that `npm run pack` makes on this platform";
  return PUBLISHED.test(platform) ? `${build}, or the package ${name}` : build;
}

/** Returns the exports that can be called without a node, each of which throws. An import alone does not fail. */
function missingAddon() {
  function fail() {
    throw new QuorateError("CONFIG", `the addon of quorate for ${platform} is missing. ${remedyIfMissing()}`);
  }
  return { NativeNode: fail, gracePeriodMs: fail, openLog: fail, runCommandLine: fail };
}

function load() {
  const forced = process.env.NAPI_RS_NATIVE_LIBRARY_PATH;
  if (forced) return require(forced);
  const found = find();
  if (!found) return missingAddon();
  try {
    return require(found);
  } catch (cause) {
    const remedy = cause.code === "ERR_DLOPEN_DISABLED" && process.permission ? " Start Node.js with --allow-addons" : "";
    throw new Error(`the addon of quorate for ${platform}, ${found}, cannot be loaded: ${cause.message}${remedy}`, { cause });
  }
}

if (process.env.NODE_ENV === "production" && Reflect.get(require("../package.json"), "quorateBuild") === "debug") {
  warn(
    "QUORATE_DEBUG_BUILD",
    "this is a debug build of quorate, which is several times slower. Install the tarball that `npm run pack` makes without --debug",
  );
}

module.exports = load();
