// Each warning has a code, and each code a remedy in `lib/warnings.d.ts`.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { warn } from "../lib/warnings.cjs";
import { readSources } from "./sources.mjs";

const sources = readSources().filter(([file]) => file !== "warnings.cjs");
const codesIn = (text, pattern) => [...new Set([...text.matchAll(pattern)].map(([, code]) => code))].sort();

test("a listener gets the name and the code of a warning", async () => {
  warn("QUORATE_INVALID_MESSAGE", "a message is no JSON");
  const [{ name, code }] = await once(process, "warning");
  assert.deepEqual([name, code], ["QuorateWarning", "QUORATE_INVALID_MESSAGE"]);
});

test("no file emits a warning by itself", () => {
  for (const [file, text] of sources) assert.ok(!text.includes("emitWarning"), file);
});

test("the types list exactly the codes in use", () => {
  const types = readFileSync(new URL("../lib/warnings.d.ts", import.meta.url), "utf8");
  const given = codesIn(sources.join(), /\bwarn(?:Once)?\(\s*"(QUORATE_\w+)"/g);
  assert.deepEqual(codesIn(types, /\*\/\n {2}\| "(\w+)"/g), given);
});
