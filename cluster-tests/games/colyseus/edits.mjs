// Moves rooms between releases that differ by ordinary edits. A room has to move and be right, or stay with a warning.
//
//   node edits.mjs [OPTION]... [PAIR]...   a pair is a build and its edits: tsc:add-timer+rename-class
//
//   --seed N      chooses the pairs with two edits; the default is 1
//   --doubles N   how many of those there are; the default is 120
//   --only REGEX  plays the pairs whose names match
//   --verbose     lists the warning of every room that stays
//   --keep        keeps the builds and the output of the processes
import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { deploy } from "./edits/deploy.mjs";
import { allPairs, pairNamed } from "./edits/pairs.mjs";
import { finish, step } from "../../rig/steps.mjs";

const PAIRS_PER_DEPLOY = 25;
const DEPLOY_MAX_MS = 600_000;

const { values: options, positionals: names } = parseArgs({
  allowPositionals: true,
  options: {
    seed: { type: "string", default: "1" },
    doubles: { type: "string", default: "120" },
    only: { type: "string", default: "" },
    verbose: { type: "boolean" },
    keep: { type: "boolean" },
  },
});
for (const name of ["seed", "doubles"]) assert.match(options[name], /^\d+$/, `--${name} needs a number`);
const chosen = names.length > 0 ? names.map(pairNamed) : allPairs(Number(options.seed), Number(options.doubles));
const pairs = chosen.filter(({ name }) => new RegExp(options.only).test(name));
assert.ok(pairs.length > 0, `no pair matches ${options.only}`);

// Below this folder, the games find its packages.
const folder = mkdtempSync(join(import.meta.dirname, "releases-"));
if (options.keep) console.log(`the releases are in ${folder}`);
else process.once("exit", () => rmSync(folder, { recursive: true, force: true }));

const results = [];
const having = (verdict, list = results) => list.filter((result) => result.verdict === verdict);
const counts = (list) => ["moved", "stayed", "wrong"].map((one) => `${having(one, list).length} ${one}`).join(", ");
const listOf = (list) => list.map(({ name, text }) => `\n  ${name}: ${text}`).join("");

for (const [build, all] of Map.groupBy(pairs, (pair) => pair.build)) {
  const deploys = Math.ceil(all.length / PAIRS_PER_DEPLOY);
  for (let index = 0; index < deploys; index++) {
    const some = all.filter((_, at) => at % deploys === index);
    const play = async () => {
      const judged = await deploy(some, join(folder, `${build}-${index}`));
      results.push(...judged);
      return counts(judged);
    };
    await step(`deploy ${index + 1} of ${deploys} with ${build}`, play, DEPLOY_MAX_MS);
  }
}

const harmless = results.filter(({ keepsShape, isMinified }) => keepsShape && !isMinified);
console.log(`stayed, though unminified and of the same shape:${listOf(having("stayed", harmless)) || " none"}`);
if (options.verbose) console.log(`all that stayed:${listOf(having("stayed")) || " none"}`);
console.log(`wrong:${listOf(having("wrong")) || " none"}`);
console.log(`figure: ${results.length} pairs of releases with seed ${options.seed}: ${counts(results)}`);
console.log(`figure: ${harmless.length} of them unminified and of the same shape: ${counts(harmless)}`);

await step("no room is wrong without a warning", async () => assert.equal(having("wrong").length, 0));
await step("the edits that have to move do", async () => {
  const stayed = having("stayed").filter((result) => result.mustMove);
  assert.ok(stayed.length === 0, listOf(stayed));
});
finish();
