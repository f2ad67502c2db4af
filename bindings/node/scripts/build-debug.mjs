// Builds the addon as `cargo build` does and puts it where `lib/native.cjs` looks for it.
// Owns: the quick build for tests, which shares what `cargo test` has built. Does not own: what is published (`npm run pack`).
// Invariant: it has debug assertions.
import { copyFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { build, SHARED } from "./cargo.mjs";

const { platform } = createRequire(import.meta.url)("../lib/platform.cjs");

const file = await build(...SHARED);
const to = new URL(`../quorate.${platform}.node`, import.meta.url);
// A process may hold the old one open: it keeps its own copy.
rmSync(to, { force: true });
copyFileSync(file, to);
