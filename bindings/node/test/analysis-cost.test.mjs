// The analysis delays each start, so its work must grow no faster than the game. This counts steps, not time.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Program } from "../lib/graph/analyze/program.cjs";
import { Home } from "../lib/graph/reflect/home.cjs";
import { Classes } from "../lib/graph/serialize/classes.cjs";

/** Returns two types of room that use the same `count` functions. */
function gameWith(count) {
  const names = Array.from({ length: count }, (_, at) => `rule${at}`);
  const rules = names.map((name) => `function ${name}(points) { totals.${name} = Math.max(points, 1); }`);
  const source = `const totals = {};
    ${rules.join("\n")}
    export function play(points) { ${names.map((name) => `${name}(points);`).join(" ")} }
    export class Duel { tick() { play(1); } }
    export class Party { tick() { play(2); } }`;
  return import(`data:text/javascript,${encodeURIComponent(source)}`);
}

function analyze(Game) {
  const { program, facts, outside } = new Classes(new Program([["Game", Game]]));
  assert.ok(facts.written.has("rule0") && outside.fields.has("rule0"), program.unreadable);
  return program;
}

test("four times the code takes at most four times the lookups", async (t) => {
  const { mock } = t.mock.method(Home.prototype, "resolve");
  analyze((await gameWith(10)).Duel);
  const few = mock.callCount();
  analyze((await gameWith(40)).Duel);
  const many = mock.callCount() - few;
  assert.ok(few > 0 && many <= 4 * few, `${few} and ${many} lookups`);
});

test("a function is parsed once for all types of room", async () => {
  const { Duel, Party, play } = await gameWith(3);
  assert.ok(analyze(Duel).homes.get(play).syntax === analyze(Party).homes.get(play).syntax);
});
