// Makes pairs of releases from the games and their edits.
//
// An edit leaves the inputs before the move with the effect that they had. So the right answers after a move are those of the new
// release when it plays all inputs itself. An edit has these fields:
//
//   changes     what it does to the source
//   oldChanges  what it does to the source of the old release, as for a rollback. Such an edit is not combined with others.
//   keepsShape  whether the data of a running room still fits
//   correct     for an edit that does change the earlier inputs' effect: takes that change out of a report
//   mustMove    the room has to move, unless the build is minified
//   isInBoth    both releases have the edit
//   excludes    edits that do not make sense together with it
import { readFileSync, readdirSync } from "node:fs";
import { join, relative } from "node:path";
import { BUILDS } from "./builds.mjs";
import * as cards from "./cards.mjs";
import { Conflict } from "./changes.mjs";
import * as duel from "./duel.mjs";
import * as dungeon from "./dungeon.mjs";

function read(name) {
  const folder = join(import.meta.dirname, name);
  const paths = readdirSync(folder, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name));
  return Object.fromEntries(paths.map((path) => [relative(folder, path), readFileSync(path, "utf8")]));
}

export const GAMES = Object.entries({ dungeon, cards, duel }).map(([name, game]) => ({ ...game, files: read(name) }));

function apply(game, changes) {
  const files = { ...game.files };
  for (const change of changes) change(files);
  return files;
}

/** Returns the pair with a name such as `tsc:add-timer+rename-class`. Throws a `Conflict` if its edits do not go together. */
export function pairNamed(name) {
  const [build, ...names] = name.split(/[:+]/);
  const game = GAMES.find(({ edits }) => names.every((one) => edits.some((edit) => edit.name === one)));
  if (!game || !BUILDS[build]) throw new Error(`there is no pair ${name}`);
  const edits = game.edits.filter((edit) => names.includes(edit.name));
  if (edits.some((edit) => edit.excludes?.some((other) => names.includes(other)))) throw new Conflict(name);
  const { isMinified = false } = BUILDS[build];
  const oldChanges = edits.flatMap((edit) => (edit.isInBoth ? edit.changes : (edit.oldChanges ?? [])));
  const changes = edits.flatMap((edit) => edit.changes);
  return {
    name,
    build,
    edits,
    isMinified,
    inputs: game.inputs,
    sources: { old: apply(game, oldChanges), new: apply(game, changes) },
    keepsShape: edits.every((edit) => edit.keepsShape),
    mustMove: edits.every((edit) => edit.mustMove && (!isMinified || edit.changes.length === 0)),
  };
}

/** Returns each edit alone in each build, and `count` pairs with two edits. */
export function allPairs(seed, count) {
  const builds = Object.keys(BUILDS);
  const edits = GAMES.flatMap((game) => game.edits.map((edit) => ({ ...edit, game })));
  const singles = builds.flatMap((build) => edits.map(({ name }) => pairNamed(`${build}:${name}`)));
  let state = (seed % 2147483646) + 1;
  const pick = (list) => list[(state = (state * 48271) % 2147483647) % list.length];
  const real = edits.filter((edit) => edit.changes.length > 0 && !edit.oldChanges);
  const doubles = new Map();
  while (doubles.size < count) {
    const first = pick(real);
    const second = pick(real.filter((edit) => edit.game === first.game && edit !== first));
    const name = `${pick(builds)}:${[first.name, second.name].sort().join("+")}`;
    try {
      doubles.set(name, pairNamed(name));
    } catch (error) {
      if (!(error instanceof Conflict)) throw error;
    }
  }
  return [...singles, ...doubles.values()];
}
