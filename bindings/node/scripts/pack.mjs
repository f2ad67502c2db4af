// Packs what is installed and published: `npm run pack [-- --debug | --dist | ADDON...]`.
// Owns: the files and the package.json of each tarball. Does not own: publishing (`.ci/publish-npm`). Invariants: the package has
// or asks for exactly the addons that are packed with it. The release build has left out what only debuggers need.
//
//   npm/quorate-VERSION.tgz            the package with all addons inside; it depends on nothing
//   npm/quorate-PLATFORM-VERSION.tgz   one addon
//   npm/registry/quorate-VERSION.tgz   the package without addons, which a registry supplies as optional dependencies
//
// An ADDON is a library that was built before: `quorate.<platform>.node`, or any other name for this machine's. Without one, the addon of
// this machine is built: from the release build, or with `--dist` as it is published, which takes much longer. `--debug` reuses
// the build of `cargo run`, and makes only the first tarball. Its package.json names the kind of build in `quorateBuild`.
import { execFileSync } from "node:child_process";
import { copyFileSync, cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { basename, join } from "node:path";
import { fileURLToPath } from "node:url";
import { build, SHARED } from "./cargo.mjs";
import { rewriteLinks } from "./links.mjs";

const LICENCES = ["LICENSE-APACHE", "LICENSE-MIT"];
const { platform: own } = createRequire(import.meta.url)("../lib/platform.cjs");
const root = fileURLToPath(new URL("..", import.meta.url));
const out = join(root, "npm");
const { scripts: _scripts, devDependencies: _tools, napi: _napi, ...published } = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));
// The release workflow knows the address, which npm's trusted publishing and the README's links need.
const repository = process.env.QUORATE_REPOSITORY ? { type: "git", url: `git+${process.env.QUORATE_REPOSITORY}.git` } : undefined;

/** Packs a folder of `npm/` with this package.json, and removes it; gives the path of the tarball. */
function pack(folder, description, destination = ".") {
  // npm adds a file named LICENSE by itself, but not these.
  const files = [...description.files, ...LICENCES];
  writeFileSync(join(folder, "package.json"), `${JSON.stringify({ ...description, files, repository }, undefined, 2)}\n`);
  for (const licence of LICENCES) copyFileSync(join(root, "../..", licence), join(folder, licence));
  // On Windows npm is a script, which only a shell finds.
  const words = ["pack", "--json", "--pack-destination", destination];
  const told = execFileSync("npm", [...words, `./${basename(folder)}`], { cwd: out, encoding: "utf8", shell: process.platform === "win32" });
  rmSync(folder, { recursive: true });
  // npm 11 prints an array, and npm 12 an object.
  return join(out, destination, Object.values(JSON.parse(told))[0].filename);
}

/** Packs an addon as `napi create-npm-dirs` and `napi artifacts` lay it out; gives the names of its package and file. */
function packAddon(library) {
  const platform = /^quorate\.(.+)\.node$/.exec(basename(library))?.[1] ?? own;
  const [os, cpu, abi] = platform.split("-");
  const libc = { gnu: ["glibc"], musl: ["musl"] }[abi];
  const folder = join(out, platform);
  const file = `quorate.${platform}.node`;
  mkdirSync(folder);
  copyFileSync(library, join(folder, file));
  writeFileSync(join(folder, "README.md"), `# quorate-${platform}\n\nThe addon of \`quorate\` for ${platform}.\n`);
  const { version, description, keywords, license, engines } = published;
  const name = `quorate-${platform}`;
  const all = { name, version, description, keywords, license, engines, main: file, files: [file], os: [os], cpu: [cpu], libc };
  pack(folder, all);
  return { name, file, library };
}

/** Packs the package with these addons inside. */
function packMain(addons, more, destination) {
  const folder = join(out, "quorate");
  for (const name of published.files) cpSync(join(root, name), join(folder, name), { recursive: true });
  const page = { folder: "bindings/node", version: published.version, repository: process.env.QUORATE_REPOSITORY };
  writeFileSync(join(folder, "README.md"), rewriteLinks(readFileSync(join(root, "README.md"), "utf8"), page));
  for (const { file, library } of addons) copyFileSync(library, join(folder, file));
  return pack(folder, { ...published, files: [...published.files, ...addons.map(({ file }) => file)], ...more }, destination);
}

/** Cargo's arguments for each kind of build. The optimised ones leave out the crates that only the program and the tests use. */
const BUILDS = {
  debug: SHARED,
  release: ["--release", "--package", "quorate-node"],
  dist: ["--profile", "dist", "--package", "quorate-node"],
};

const given = process.argv.slice(2);
const chosen = Object.keys(BUILDS).find((name) => given.join(" ") === `--${name}`);
if (!chosen && given.some((word) => word.startsWith("-"))) {
  console.error("usage: npm run pack [-- --debug | -- --dist | -- ADDON...]");
  process.exit(2);
}
const quorateBuild = chosen ?? (given.length > 0 ? "prebuilt" : "release");
rmSync(out, { recursive: true, force: true });
mkdirSync(join(out, "registry"), { recursive: true });
const libraries = quorateBuild === "prebuilt" ? given : [await build(...BUILDS[quorateBuild])];
if (quorateBuild === "debug") {
  console.error("Packing a debug build, which is several times slower. For production, pack again without --debug.");
  const addon = { file: `quorate.${own}.node`, library: libraries[0] };
  console.log(`npm install ${packMain([addon], { quorateBuild, private: true })}`);
} else {
  const addons = libraries.map(packAddon);
  packMain([], { optionalDependencies: Object.fromEntries(addons.map(({ name }) => [name, published.version])) }, "registry");
  console.log(`npm install ${packMain(addons, { quorateBuild })}`);
}
