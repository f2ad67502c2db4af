// Says what to do when a bundler has copied this package into a file that cannot run it. Each entry point loads this first.
// Invariant: it needs no other module.
"use strict";

const ADVICE =
  "A bundler must leave quorate out, as with --external:quorate in esbuild, and quorate must be installed where the bundle runs";
const COLYSEUS_ADVICE =
  "A bundle must leave out Colyseus too, as with --external:@colyseus/* in esbuild. Otherwise two versions are installed, or import and require are mixed";

try {
  require("node:fs");
} catch (cause) {
  throw new Error(`quorate is part of an ESM bundle, from which it cannot load its addon. ${ADVICE}`, { cause });
}

module.exports = { ADVICE, COLYSEUS_ADVICE };
