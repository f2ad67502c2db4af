// The analysis delays each start, so its work must grow no faster than the game, and be kept for the next start. This
// counts steps, not time.
import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { Session } from "node:inspector";
import { createRequire } from "node:module";
import { join, sep } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { place } from "./cluster.mjs";

const require = createRequire(import.meta.url);

/** Returns the analysis as a new process has it. `parsed` lists the texts that it has parsed. */
function newProcess() {
  for (const file of Object.keys(require.cache))
    if (file.includes(`${sep}lib${sep}graph${sep}`)) delete require.cache[file];
  const parsed = [];
  const syntax = require("../lib/graph/reflect/syntax.cjs");
  syntax.Syntax = new Proxy(syntax.Syntax, { construct: (Class, [text]) => (parsed.push(text), new Class(text)) });
  const { Program } = require("../lib/graph/analyze/program.cjs");
  const { Classes } = require("../lib/graph/serialize/classes.cjs");
  const analyze = (Game) => {
    const { program, facts, outside } = new Classes(new Program([["Game", Game]]));
    assert.equal(program.unreadable, undefined);
    const variables = outside.variables.map(({ name, uses }) => [name, uses]);
    return { saved: facts.saved, reads: facts.reads, needs: facts.needs, variables };
  };
  return { analyze, parsed, Program, ...require("../lib/graph/reflect/memo.cjs") };
}

const folder = place();
let modules = 0;

function load(source) {
  const file = join(folder, String(modules++), "game.mjs");
  mkdirSync(join(file, ".."));
  writeFileSync(file, source);
  return import(pathToFileURL(file));
}

/** Returns two types of room that use the same `count` functions. */
function gameWith(count, limit = 1) {
  const names = Array.from({ length: count }, (_, at) => `rule${at}`);
  const rules = names.map((name) => `function ${name}(points) { totals.${name} = Math.max(points, 1); }`);
  return load(`const totals = {};
    const LIMIT = ${limit};
    ${rules.join("\n")}
    export function play(points) { ${names.map((name) => `${name}(points);`).join(" ")} }
    export class Duel { tick() { play(LIMIT); } }
    export class Party { tick() { play(2); } }`);
}

test("a function is parsed once for all types of room", async () => {
  const { Duel, Party } = await gameWith(5);
  const { analyze, parsed } = newProcess();
  analyze(Duel);
  await new Promise(setImmediate);
  analyze(Party);
  assert.deepEqual([parsed.length, new Set(parsed).size], [8, 8]);
});

test("the next start parses only the functions whose text or constants have changed", async () => {
  const first = newProcess();
  const expected = first.analyze((await gameWith(5)).Duel);
  const bytes = await first.pack();
  for (const limit of [1, 2]) {
    const [{ Duel }, next] = [await gameWith(5, limit), newProcess()];
    assert.ok(next.unpack(bytes).size > 0);
    const found = next.analyze(Duel);
    assert.deepEqual(next.parsed, limit === 1 ? [] : [String(Duel)]);
    if (limit === 1) assert.deepEqual(found, expected);
  }
});

test("damaged results, and those of another Node.js, are never used", async () => {
  const first = newProcess();
  first.analyze((await gameWith(2)).Duel);
  const bytes = await first.pack();
  const { unpack } = newProcess();
  for (let at = 0; at < bytes.length; at += 7) {
    assert.equal(unpack(bytes.subarray(0, at)).size, 0);
    assert.equal(unpack(Buffer.from(bytes).fill(bytes[at] ^ 1, at, at + 1)).size, 0);
  }
  const version = Object.getOwnPropertyDescriptor(process, "version");
  Object.defineProperty(process, "version", { value: "v1.0.0" });
  const { size } = unpack(bytes);
  Object.defineProperty(process, "version", version);
  assert.deepEqual([size, unpack(bytes).size > 0], [0, true]);
});

test("the results of other releases change no result", async () => {
  let seed = 1;
  const pick = (...choices) => choices[(seed = (seed * 48271) % 2147483647) % choices.length];
  const value = () => pick("1", "2", '"red"', '"blue"', "[1, 2]", "{ kind: 1 }", "new Map()", "undefined", "() => 1");
  // The class always has the same text, so only what it names tells the releases apart.
  const source = () => `
    const START = ${value()}, Phase = { Playing: ${value()} }, CARDS = ${pick('["a", "b"]', '["b", "a"]', "{ a: 1 }")};
    let next = ${pick("0", '""')}, memo = ${value()};
    const TYPE = ${pick('"move"', '"play"', "7")};
    const inner = ${pick("() => START", "() => [START]", "() => 5", "Math.random")};
    const make = () => inner();
    class Entry { bump() { ${pick("this.count++;", "return 1;")} } }
    export class Game {
      onCreate() {
        this.first = make();
        this.phase = Phase.Playing;
        this.onMessage(TYPE, () => this.phase === START && (this.card = CARDS[this.top]));
        this.id = next++;
        if (!memo) memo = new Entry();
        return memo;
      }
    }`;
  const earlier = [];
  const results = new Set();
  for (let round = 0; round < 25; round++) {
    const [text, warm] = [source(), newProcess()];
    for (const bytes of earlier) warm.unpack(bytes);
    const found = warm.analyze((await load(text)).Game);
    earlier.push(await warm.pack());
    assert.deepEqual(found, newProcess().analyze((await load(text)).Game), text);
    results.add(JSON.stringify(found));
  }
  assert.ok(results.size > 15, `${results.size} different results`);
});

test("the scope of a large module is copied for few of its functions", async (t) => {
  const { Duel, play } = await gameWith(2_000);
  const { mock } = t.mock.method(Session.prototype, "post");
  const { homes } = new (newProcess().Program)([["Game", Duel]]);
  assert.ok(homes.size > 2_000 && mock.callCount() < 400, `${mock.callCount()} calls`);
  assert.equal(new Set(Array.from(homes.values(), ({ scopes }) => scopes.at(-1))).size, 1);
  assert.equal(homes.get([...homes.keys()].at(-1)).script, homes.get(play).script);
});

test("a function of a large module keeps a scope of its own", async () => {
  const filler = Array.from({ length: 1_500 }, (_, at) => `function rule${at}() { return ${at}; }`);
  const { Game } = await load(`${filler.join("\n")}
const { hidden } = (() => {
const secret = { name: "secret" };
function hidden() { return secret; }
return { hidden };
})();
const curried = ((other) => () => other)({ name: "other" });
export class Game { tick() { return [${filler.map((_, at) => `rule${at}`)}, hidden, curried]; } }`);
  const { values } = new (newProcess().Program)([["Game", Game]]);
  assert.deepEqual([values.get("secret"), values.get("other")], [{ name: "secret" }, { name: "other" }]);
});

test("a variable that is declared after the first analysis is found by the next", async (t) => {
  const { Program } = newProcess();
  const index = (Game, startValues) => new Program([["Game", Game]], [], undefined, undefined, startValues);
  globalThis.index = index;
  t.after(() => delete globalThis.index);
  const { Game, early } = await load(`export class Game { tick() { return [late, known]; } }
const known = {};
export const early = index(Game);
const late = { name: "late" };`);
  assert.ok(early.values.has("known"));
  assert.deepEqual(index(Game, early.startValues.reread()).values.get("late"), { name: "late" });
});
