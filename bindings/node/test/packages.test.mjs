// Whose code a file is, in the layouts that package managers make, and moves between processes that disagree on it.
import assert from "node:assert/strict";
import { mkdirSync, realpathSync, symlinkSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { deserialize } from "node:v8";
import { libraryOfFile, setOwners } from "../lib/graph/reflect/packages.cjs";
import { Reader } from "../lib/graph/serialize/reader.cjs";
import { place } from "./cluster.mjs";
import { create, move, save } from "./graph-sides.mjs";

/** Writes a project. A text is a file, an object is a folder's `package.json`, and `[target]` is a link. */
function project(entries) {
  const root = join(realpathSync(place()), "my game");
  for (const [path, entry] of Object.entries(entries)) {
    const file = join(root, path, entry.constructor === Object ? "package.json" : "");
    mkdirSync(dirname(file), { recursive: true });
    if (Array.isArray(entry)) symlinkSync(join(root, entry[0]), file, "junction");
    else writeFileSync(file, typeof entry === "string" ? entry : JSON.stringify(entry));
  }
  return root;
}

const own = (dependencies, more) => ({ expected: "game", dependencies, ...more });
const other = (dependencies, more) => ({ expected: "library", dependencies, ...more });
const inPnpm = (folder, name) => `node_modules/.pnpm/${folder}/node_modules/${name}`;
const HASH = "5e".repeat(16);

const LAYOUTS = {
  "copies by npm or Yarn": {
    ".": own({ "@g/rules": "file:../rules", maps: "../maps", ms: "~2", rng: "file:rng.tgz", quorate: "file:../q" }),
    "node_modules/@g/rules": own({ dice: "file:../dice" }),
    "node_modules/dice": own({ "@g/rules": "file:../rules" }),
    "node_modules/maps": own(),
    "node_modules/secret": own({}, { private: true }),
    "node_modules/ms": other({ rng: "workspace:*" }),
    "node_modules/ms/node_modules/dice": other(),
    "node_modules/rng": other(),
    "node_modules/quorate": other(),
    no_node_modules: own(),
  },
  "a workspace with hoisted copies": {
    ".": own({}, { workspaces: ["apps/*"] }),
    "apps/server": own({ dice: "file:../../dice", rules: "*", ms: "*" }),
    "node_modules/.package-lock.json": '{ "packages": { "node_modules/rules": { "link": true } } }',
    "node_modules/rules": own(),
    "node_modules/dice": own(),
    "node_modules/ms": other(),
  },
  "pnpm deploy": {
    ".": own({ maps: "maps@file:///src/maps" }),
    [inPnpm("@g+rules@file+packages+rules", "@g/rules")]: own(),
    [inPnpm("file+packages+dice", "dice")]: own(),
    [inPnpm(`maps@file+long_${HASH}`, "maps")]: own(),
    "node_modules/maps": [inPnpm(`maps@file+long_${HASH}`, "maps")],
    [inPnpm(`noise@file+long_${HASH}`, "noise")]: other(),
    [inPnpm("rng@file+vendor+rng.tgz_ms@2.1.3", "rng")]: other(),
    [inPnpm("ms@2.1.3_dice@file+packages+dice", "ms")]: other(),
  },
  "the option": {
    "node_modules/@published/rules": own(),
    "node_modules/@published/logger": other({}, { private: true }),
    "node_modules/constructor": other(),
    "packages/fork": other({}, { name: "fork" }),
    "packages/fork/esm": other(),
    "packages/rules": own({}, { name: "rules" }),
  },
};

for (const [title, entries] of Object.entries(LAYOUTS)) {
  test(`the game's packages are told from libraries with ${title}`, () => {
    setOwners({ "@published/*": "game", "@published/logger": "library", fork: "library" });
    const root = project(entries);
    for (const [folder, { expected }] of Object.entries(entries)) {
      const path = join(root, folder, "lib/index.js");
      for (const file of expected ? [path, pathToFileURL(path).href] : [])
        assert.equal(libraryOfFile(file) ? "library" : "game", expected, file);
    }
  });
}

const RULES = `
  const totals = { rolls: 0 };
  class D { static nextId = 1; sides() { return 6; } }
  exports.Turns = class Turns {
    die = new D();
    phase = "waiting";
    seat(player) { let count = 0; this.first = { player }; this.next = () => ++count; }
    name() { return this.first.player; }
    roll() { return ++totals.rolls; }
  };`;
const GAME = `
  const { Turns } = require("rules");
  module.exports = class Game { turns = new Turns(); onJoin(player) { this.turns.seat(player); } };`;

/** Loads a new copy of the game, whose package `rules` counts as `owner`. */
function load(owner, { game = GAME, rules = RULES } = {}) {
  setOwners({ rules: owner });
  const files = { "game.js": game, "node_modules/rules": { version: "1.0.0" }, "node_modules/rules/index.js": rules };
  return createRequire(import.meta.url)(join(project(files), "game.js"));
}

function begin(owner) {
  const side = create(load(owner));
  side.self.onJoin("ann");
  side.self.turns.next();
  save(side);
  return side;
}

test("module-level data of the game's package is not lost silently", () => {
  const side = begin("game");
  side.self.turns.roll();
  assert.throws(() => save(side), /totals/);
});

test("an edit of the game's package is checked", () => {
  const rules = RULES.replace("phase", "stage");
  assert.throws(() => move(begin("game"), load("game", { rules })), /phase is no longer used/);
});

test("a room moves on after its library has become a part of the game", () => {
  for (const game of [GAME, GAME.replace("turns =", "extra = 1; turns =")]) {
    const moved = move(begin("library"), load("game", { game }));
    const { turns } = move(moved, load("game", { game, rules: RULES.replace("roll()", "cast()") })).self;
    assert.deepEqual([turns.name(), turns.next()], ["ann", 2]);
  }
});

test("unchanged code is the same build as in a save of quorate 0.6, which takes every copy for a library", () => {
  const { graph } = deserialize(save(begin("library")));
  delete graph.code.whole;
  const { classes, origin, host } = create(load("game"));
  assert.ok(new Reader(classes, origin, host, graph).isSameBuild);
});
