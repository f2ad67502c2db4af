// The inputs and the edits of the game in `cards/`. `pairs.mjs` describes their fields.
import { after, before, create, remove, rename, replace, swap } from "./changes.mjs";

const ROOM = "TableRoom.ts";
const LIBRARY = "vendor/dice/index.cjs";
const IMPORTS = `import { TableState } from "./state.js";`;
const REPORT = `suit: this.trump,`;
const RAISE = `this.scoring = double;`;
const SCORE = `this.table.on("card", (card: Card) => (points += this.scoring(card.worth)));`;
const STREAK = `this.table.on("card", () => streak++);`;
const COUNT = `casino.on("jackpot", () => jackpots++);`;
const PAY = `casino.on("jackpot", () => this.pot.add(100));`;
const NEW_VERSION = replace("vendor/dice/package.json", "1.0.0", "2.0.0");

export const inputs = {
  before: ["draw", "bet 10", "raise", "draw", "hour", "draw", "bet 25", "hour"],
  after: ["bet 5", "hour", "jackpot", "hour", "draw", "close", "hour", "jackpot", "draw", "hour", "hour", "hour"],
};

export const edits = [
  { name: "same-cards", keepsShape: true, mustMove: true, changes: [] },
  {
    name: "edit-bet-handler",
    keepsShape: true,
    mustMove: true,
    changes: [replace(ROOM, `this.dealer.tip(1);`, `this.dealer.tip(amount < 10 ? 3 : 1);`)],
  },
  {
    name: "add-private-field",
    keepsShape: true,
    mustMove: true,
    changes: [
      before("dealer.ts", `#tips = 0;`, `#mood = "fine";`),
      replace("dealer.ts", "in tips`", "in tips` + (this.dealt > 3 ? this.#mood : ``)"),
    ],
  },
  {
    name: "add-listener",
    keepsShape: true,
    changes: [before(ROOM, SCORE, `this.table.on("card", (card: Card) => card.worth < 12 && this.notes.push("low"));`)],
  },
  { name: "remove-listener", keepsShape: false, changes: [remove(ROOM, COUNT)] },
  {
    name: "reorder-listeners",
    keepsShape: true,
    changes: [swap(ROOM, SCORE, STREAK), swap(ROOM, COUNT, PAY)],
  },
  { name: "edit-listener", keepsShape: true, changes: [replace(ROOM, `add(100)`, `add(300)`)] },
  {
    name: "add-listener-and-edit-next",
    keepsShape: true,
    changes: [
      before(ROOM, STREAK, `this.table.on("card", (card: Card) => card.id === "jack" && this.notes.push("knave"));`),
      replace(ROOM, `() => streak++`, `() => (streak += 1)`),
    ],
  },
  {
    name: "add-module-listener-and-edit-next",
    keepsShape: true,
    changes: [
      before(ROOM, COUNT, `casino.on("jackpot", () => this.notes.push("bells"));`),
      replace(ROOM, `() => jackpots++`, `() => (jackpots += 2)`),
    ],
  },
  { name: "edit-node-timer", keepsShape: true, changes: [replace(ROOM, `"swept"`, `"cleaned"`)] },
  {
    name: "edit-held-function",
    keepsShape: true,
    changes: [replace("rules.ts", `worth * 2`, `worth * (worth < 12 ? 3 : 2)`)],
  },
  {
    name: "add-function",
    keepsShape: true,
    changes: [
      before("rules.ts", `export const single`, `export const triple = (worth: number) => worth * 3;`),
      after(ROOM, IMPORTS, `import { triple } from "./rules.js";`),
      before(ROOM, `this.onMessage("raise"`, `this.onMessage("all in", () => (this.scoring = triple));`),
    ],
  },
  {
    name: "add-class",
    keepsShape: true,
    changes: [
      before("rules.ts", `export const single`, `export class Joker {\nworth = 25;\n}\n`),
      after(ROOM, IMPORTS, `import { Joker } from "./rules.js";`),
      before(ROOM, `this.onMessage("close"`, `this.onMessage("joker", () => this.table.emit("card", new Joker()));`),
    ],
  },
  {
    name: "edit-factory-closure",
    keepsShape: true,
    changes: [replace("rules.ts", `(total += amount)`, `(total += Math.min(amount, 90))`)],
  },
  {
    name: "reorder-constant-list",
    keepsShape: true,
    changes: [swap("cards.ts", `{ id: "two", worth: 2 }`, `{ id: "five", worth: 5 }`)],
  },
  {
    name: "change-first-value",
    keepsShape: true,
    changes: [replace(ROOM, `chips: 200`, `chips: 500`)],
    correct: (report) => (report.owns = String(report.owns - 300)),
  },
  {
    name: "add-key-to-nested-record",
    keepsShape: false,
    changes: [
      replace(ROOM, `wallet: {`, `wallet: { fee: 0,`),
      replace(ROOM, `chips -= amount;`, `chips -= amount + this.chairs[client.sessionId].wallet.fee;`),
    ],
  },
  {
    name: "object-to-map",
    keepsShape: false,
    changes: [
      replace(ROOM, `chairs: Record<string, any> = {};`, `chairs = new Map<string, any>();`),
      (files) =>
        (files[ROOM] = files[ROOM].replace(
          /chairs\[client.sessionId\] = (.*);/,
          "chairs.set(client.sessionId, $1);",
        ).replaceAll("chairs[client.sessionId]", "chairs.get(client.sessionId)")),
    ],
  },
  {
    name: "objects-to-ids",
    keepsShape: false,
    changes: [
      replace(ROOM, `hand.push(card);`, `hand.push(card.id);`),
      replace(ROOM, `chair.hand.map(`, `chair.hand.map((id: string) => CARDS.find((one) => one.id === id)).map(`),
    ],
  },
  {
    name: "upgrade-library",
    keepsShape: true,
    changes: [
      replace("vendor/dice/package.json", "1.0.0", "1.0.1"),
      before(LIBRARY, `  roll() {`, `flip() {\nreturn this.roll() > 3;\n}\n`),
    ],
  },
  {
    name: "upgrade-library-with-other-fields",
    keepsShape: false,
    changes: [NEW_VERSION, (files) => (files[LIBRARY] = files[LIBRARY].replaceAll("this.seed", "this.state"))],
  },
  {
    name: "matches-in-module",
    keepsShape: true,
    isInBoth: true,
    changes: [
      create(
        "manager.ts",
        `class Manager {
  private matches = new Map<string, { raises: number }>();

  of(roomId: string) {
    if (!this.matches.has(roomId)) this.matches.set(roomId, { raises: 0 });
    return this.matches.get(roomId)!;
  }
}

export const manager = new Manager();
`,
      ),
      after(ROOM, IMPORTS, `import { manager } from "./manager.js";`),
      after(ROOM, RAISE, `manager.of(this.roomId).raises++;`),
      after(ROOM, REPORT, `raises: manager.of(this.roomId).raises,`),
    ],
  },
  {
    name: "timer-of-library",
    keepsShape: true,
    isInBoth: true,
    changes: [
      after(ROOM, IMPORTS, `import { when } from "dice";`),
      after(ROOM, RAISE, `when(() => this.isClosing, () => this.notes.push("paid out"));`),
    ],
  },
  {
    name: "room-changes-constant",
    keepsShape: true,
    isInBoth: true,
    changes: [after(ROOM, RAISE, `this.deck[this.deck.length - 1].worth += 100;`)],
  },
  { name: "rename-room-field", keepsShape: false, changes: [rename("deck", "pile")] },
  { name: "rename-captured-variable", keepsShape: false, changes: [rename("points", "score")] },
  { name: "rename-factory-variable", keepsShape: false, changes: [rename("total", "sum")] },
  { name: "rename-private-field", keepsShape: false, changes: [rename("#tips", "#gratuity")] },
  { name: "rename-parameter", keepsShape: true, changes: [rename("amount", "size")] },
];
