// Finds the addon: in this package, in the package of this platform, or beside a bundle.
// Owns: the names of its file and package, which are those of @napi-rs/cli, and what happens without it. Does not own: the building.
// Invariant: where an addon could run, no node starts without it, because each process would silently be a cluster of its own.
"use strict";

const { ADVICE } = require("./process/bundle.cjs");
const { existsSync } = require("node:fs");
const { basename, dirname, join } = require("node:path");
const { localNode } = require("./local/node.cjs");
const { platform } = require("./platform.cjs");
const { warn } = require("./warnings.cjs");

/** The platforms that need an addon. On Windows and on all others, a node of this process alone stands in. */
const NEEDS_ADDON = /^(linux|darwin)-(x64|arm64)\b/;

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

/** A class of nodes that cannot be made. An import alone does not fail. */
function missingNode() {
  const remedy = isBundled
    ? `${ADVICE}. Or copy ${file} beside the bundle`
    : `Install the tarball that \`npm run pack\` makes on this platform, or the package ${name}`;
  return class NativeNode {
    constructor() {
      throw new Error(`CONFIG the addon of quorate for ${platform} is missing. ${remedy}`);
    }
  };
}

function load() {
  const forced = process.env.NAPI_RS_NATIVE_LIBRARY_PATH;
  if (forced) return require(forced);
  const found = find();
  if (!found && NEEDS_ADDON.test(platform)) return { NativeNode: missingNode() };
  if (!found) return { NativeNode: localNode(`quorate has no addon for ${platform} here, as the package ${name} is not installed`) };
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
