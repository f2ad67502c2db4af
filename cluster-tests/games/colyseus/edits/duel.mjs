// The inputs and the edits of the game in `duel/`. `pairs.mjs` describes their fields.
// The game is so small that a minified release can differ from the last in little more than who has which name.
import { after, before, replace, swap } from "./changes.mjs";

const ROOM = "DuelRoom.ts";
const IMPORTS = `import { Room } from "@colyseus/core";`;

const hooks = before(
  ROOM,
  `  onCreate() {`,
  `onCacheRoom() {
    return { weapon: this.weapon, says: this.rival?.greet() };
  }
  onRestoreRoom({ weapon, says }: any) {
    this.weapon = weapon;
    this.rival = { greet: () => says };
  }`,
);
/** Adds a field that only `onCreate` writes. */
const arena = [
  before(ROOM, `  onCreate() {`, `arena!: { size: number };`),
  after(ROOM, `  onCreate() {`, `this.arena = { size: 5 };`),
  replace(ROOM, `{ reach: this.`, `{ size: this.arena?.size, reach: this.`),
];
const sharedArena = [
  ...arena,
  after(ROOM, `this.arena = { size: 5 };`, `const match = { arena: this.arena };`),
  replace(ROOM, `{ size: this.`, `{ isShared: match.arena === this.arena, size: this.`),
];
const leaveOut = (name) => before("index.ts", `export {`, `export const leaveOut = ["${name}"];`);

export const inputs = {
  before: ["arm sling", "call thief"],
  after: ["call knight", "arm bow", "call monk", "arm spear"],
};

export const edits = [
  { name: "same-duel", keepsShape: true, mustMove: true, changes: [] },
  {
    name: "add-similar-class",
    keepsShape: true,
    changes: [
      before("gear.ts", `export class Knight`, `export class Monk {\ngreet() {\nreturn "peace";\n}\n}\n`),
      after(ROOM, IMPORTS, `import { Monk } from "./gear.js";`),
      replace(ROOM, `name === "knight" ?`, `name === "monk" ? new Monk() : name === "knight" ?`),
    ],
  },
  {
    name: "add-similar-constant",
    keepsShape: true,
    changes: [
      before("gear.ts", `export const BOW`, `export const SPEAR = { reach: 3 };`),
      after(ROOM, IMPORTS, `import { SPEAR } from "./gear.js";`),
      replace(ROOM, `name === "bow" ?`, `name === "spear" ? SPEAR : name === "bow" ?`),
    ],
  },
  {
    name: "reorder-similar-constants",
    keepsShape: true,
    changes: [swap("gear.ts", `BOW = { reach: 30 }`, `SLING = { reach: 12 }`)],
  },
  { name: "add-hooks", keepsShape: true, mustMove: true, oldChanges: [], changes: [hooks] },
  { name: "add-hooks-and-leave-out", oldChanges: [], changes: [hooks, leaveOut("weapon")] },
  { name: "remove-one-of-the-hooks", oldChanges: [hooks], changes: [hooks, replace(ROOM, "onRestoreRoom", "unused")] },
  {
    name: "add-shared-to-leave-out",
    keepsShape: true,
    mustMove: true,
    oldChanges: sharedArena,
    changes: [...sharedArena, leaveOut("arena")],
  },
  { name: "remove-hooks", oldChanges: [hooks], changes: [] },
  {
    name: "add-leave-out",
    keepsShape: true,
    mustMove: true,
    oldChanges: arena,
    changes: [...arena, leaveOut("arena")],
  },
  {
    name: "remove-leave-out",
    keepsShape: true,
    mustMove: true,
    oldChanges: [...arena, leaveOut("arena")],
    changes: arena,
  },
];
