// Prints the changelog's section for a release: `node .ci/release-notes.mjs TAG`.
// It fails unless the tag, the crate, the npm package and the changelog's first section all have the same version.
import { readFileSync } from "node:fs";
import { rewriteLinks } from "../bindings/node/scripts/links.mjs";

/** @param {string} path relative to the repository's root */
const read = (path) => readFileSync(new URL(`../${path}`, import.meta.url), "utf8");

const tag = process.argv[2];
if (!tag) {
  console.error("usage: node .ci/release-notes.mjs TAG");
  process.exit(2);
}
const [heading, ...notes] = read("CHANGELOG.md").split(/^## /m)[1].split("\n");
const versions = {
  "Cargo.toml": /^version = "(.*)"/m.exec(read("Cargo.toml"))?.[1],
  "bindings/node/package.json": JSON.parse(read("bindings/node/package.json")).version,
  "the first section of CHANGELOG.md": heading,
};
const wrong = Object.entries(versions).filter(([, version]) => `v${version}` !== tag);
for (const [place, version] of wrong) console.error(`error: the tag is ${tag}, but ${place} says ${version}`);
if (wrong.length > 0) process.exit(1);

const page = { folder: ".", version: heading, repository: process.env.QUORATE_REPOSITORY };
console.log(rewriteLinks(notes.join("\n").trim(), page));
