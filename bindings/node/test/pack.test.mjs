// The tarballs of `npm run pack`, made from a copy of the package and a stand-in for the addon.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { place } from "./cluster.mjs";

test("the package, its registry version and an addon's package have both licences", () => {
  const [root, licences] = [place(), ["LICENSE-APACHE", "LICENSE-MIT"]];
  const cwd = `${root}/bindings/node`;
  const { files } = JSON.parse(readFileSync(new URL("../package.json", import.meta.url), "utf8"));
  for (const name of [...files, "package.json", "README.md", "scripts", ...licences.map((name) => `../../${name}`)])
    cpSync(new URL(`../${name}`, import.meta.url), `${cwd}/${name}`, { recursive: true });
  writeFileSync(`${root}/addon`, "");
  execFileSync(process.execPath, ["scripts/pack.mjs", `${root}/addon`], { cwd });
  const tarballs = readdirSync(`${cwd}/npm`, { recursive: true }).filter((name) => name.endsWith(".tgz"));
  assert.equal(tarballs.length, 3);
  for (const name of tarballs) {
    const listing = execFileSync("tar", ["-tzf", `npm/${name}`], { cwd, encoding: "utf8" });
    assert.deepEqual(listing.match(/LICENSE.*/g)?.sort(), licences, name);
  }
});
