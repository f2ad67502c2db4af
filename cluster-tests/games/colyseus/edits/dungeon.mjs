// The inputs and the edits of the game in `dungeon/`. `pairs.mjs` describes their fields.
import { after, before, create, moveClass, remove, rename, replace, swap } from "./changes.mjs";

const ROOM = "DungeonRoom.ts";
const IMPORTS = `import { type Client, Room } from "@colyseus/core";`;
const FIELDS = `events: string[] = [];`;
const REPORT = `depth: this.state.depth,`;
const DESCEND = `this.state.depth++;`;
const SPAWN = `spawn(kind: string) {`;
const FIGHT = `account.gold += REWARD;`;
const GATE = `this.clock.setTimeout(() => this.events.push("gate opens"), HOUR);`;
const PATROL = `this.clock.setInterval(() => this.events.push("patrol"), 3 * HOUR);`;
const FLOOD = `this.clock.setTimeout(() => this.events.push("flood"), 4 * HOUR);`;
const COLLAPSE = `this.clock.setTimeout(() => this.events.push("collapse"), 7 * HOUR);`;
/** Its period is the time before the move, so it is due at the same hours whether it began with the room or with the move. */
const ECHO = `this.clock.setInterval(() => this.state.depth > 0 && this.events.push("echo"), 2 * HOUR);`;

const monster = (name, stats) => `export class ${name} extends Monster {
  constructor() {
    super(${stats});
  }

  cry() {
    return "${name}!";
  }
}
`;

export const inputs = {
  before: [
    ...["walk hall", "spawn goblin", "spawn orc", "buy dagger", "fight", "curse 3", "hour"],
    ...["walk crypt", "brew blue", "fight", "fight", "curse 5", "hour"],
  ],
  after: [
    ...["descend", "fight", "hour", "walk hall", "hour", "spawn dragon", "spawn troll", "fight", "hour"],
    ...["buy axe", "fight", "hour", "descend", "hour", "brew green", "descend", "hour"],
  ],
};

export const edits = [
  { name: "same-dungeon", keepsShape: true, mustMove: true, changes: [] },
  {
    name: "edit-handler",
    keepsShape: true,
    mustMove: true,
    changes: [after(ROOM, `torches--;`, `if (this.state.depth > 0) torches -= 2;`)],
  },
  {
    name: "edit-method",
    keepsShape: true,
    mustMove: true,
    changes: [replace(ROOM, `experience += 2`, `experience += 5`)],
    // Each of the three fights before the move gave 3 less.
    correct: (report) => (report.experience -= 9),
  },
  {
    name: "insert-lines",
    keepsShape: true,
    mustMove: true,
    changes: [
      before(ROOM, IMPORTS, `// The dungeon.\n\n// One party plays in each room.\n`),
      after(ROOM, `onCreate() {`, `// A party is small.\nthis.maxClients = 4;\n`),
      after(ROOM, `fight(client: Client) {`, `if (this.monsters.length === 0) return;`),
      before("monsters/monster.ts", `export abstract class`, `\n/** What all enemies share. */`),
    ],
  },
  {
    name: "add-room-field",
    keepsShape: true,
    mustMove: true,
    changes: [
      after(ROOM, FIELDS, `stairs: number[] = [];`),
      after(ROOM, DESCEND, `this.stairs.push(this.state.depth);`),
      after(ROOM, REPORT, `climbed: this.stairs.join(),`),
    ],
  },
  {
    name: "add-class-field",
    keepsShape: true,
    mustMove: true,
    changes: [
      after("monsters/monster.ts", `wounds = 0;`, `rage = 1;`),
      after(ROOM, DESCEND, `for (const one of this.monsters) one.rage *= 2;`),
      after(ROOM, REPORT, `rages: this.monsters.map((one) => String(one.rage)).join(),`),
    ],
  },
  {
    name: "append-schema-fields",
    keepsShape: true,
    mustMove: true,
    changes: [
      after("state.ts", `experience = 0;`, `@type("number") mana = 30;`),
      after("state.ts", `new MapSchema<Hero>();`, `@type("string") weather = "dry";`),
      after(ROOM, DESCEND, `this.hero(client).mana -= 4;`),
      after(ROOM, REPORT, `weather: this.state.weather,`),
    ],
  },
  {
    name: "add-handler",
    keepsShape: true,
    changes: [before(ROOM, `this.onMessage("spawn"`, `this.onMessage("shout", () => this.events.push("shout"));`)],
  },
  {
    name: "reorder-handlers",
    keepsShape: true,
    changes: [
      swap(
        ROOM,
        `this.onMessage("spawn", (_, kind: string) => this.spawn(kind));`,
        `this.onMessage("fight", (client) => this.fight(client));`,
      ),
    ],
  },
  {
    name: "extract-method",
    keepsShape: true,
    changes: [
      replace(ROOM, `this.traps.push(new Trap(place));`, `this.layTrap(place);`),
      before(ROOM, SPAWN, `layTrap(place: string) {\nthis.traps.push(new Trap(place));\n}\n`),
    ],
  },
  {
    name: "edit-class-method",
    keepsShape: true,
    changes: [after("monsters/monster.ts", `this.wounds += damage;`, `if (damage > 2) this.wounds++;`)],
  },
  {
    name: "add-captured-variable",
    keepsShape: true,
    changes: [
      before(ROOM, `let torches = 9;`, `let ropes = 20;`),
      after(ROOM, DESCEND, `this.events.push(\`\${--ropes} ropes\`);`),
    ],
  },
  {
    name: "reorder-variables-and-fields",
    keepsShape: true,
    changes: [
      swap(ROOM, `let torches = 9;`, `let steps = 0;`),
      swap(ROOM, `monsters: Monster[] = [];`, `traps: Trap[] = [];`),
    ],
  },
  {
    name: "add-module-with-same-constant",
    keepsShape: true,
    changes: [
      create(
        "monsters/dragon.ts",
        `import { Monster } from "./monster.js";\n\nconst stats = { kind: "dragon", bite: 40 };\n\n${monster("Dragon", "stats")}`,
      ),
      after(ROOM, IMPORTS, `import { Dragon } from "./monsters/dragon.js";`),
      after(ROOM, SPAWN, `if (kind === "dragon") return void this.monsters.push(new Dragon());`),
    ],
  },
  {
    name: "add-class-of-same-name",
    keepsShape: true,
    changes: [
      create(
        "monsters/cave.ts",
        `import { Monster } from "./monster.js";\n\n${monster("Goblin", `{ kind: "cave goblin", bite: 1 }`)}`,
      ),
      after(ROOM, IMPORTS, `import { Goblin as CaveDweller } from "./monsters/cave.js";`),
      after(ROOM, SPAWN, `if (kind === "troll") return void this.monsters.push(new CaveDweller());`),
    ],
  },
  {
    name: "add-class-and-constant",
    keepsShape: true,
    changes: [
      before("items.ts", `export const SWORD`, `export const AXE: Weapon = { name: "axe", damage: 9 };`),
      before("monsters/goblin.ts", `export class Goblin`, monster("Troll", `{ kind: "troll", bite: 12 }`)),
      after(ROOM, IMPORTS, `import { AXE } from "./items.js";\nimport { Troll } from "./monsters/goblin.js";`),
      after(ROOM, SPAWN, `if (kind === "troll") return void this.monsters.push(new Troll());`),
      replace(ROOM, `name === "sword" ? SWORD`, `name === "axe" ? AXE : name === "sword" ? SWORD`),
    ],
  },
  {
    name: "reorder-imports-and-constants",
    keepsShape: true,
    changes: [
      swap(ROOM, `import { Goblin } from "./monsters/goblin.js";`, `import { Orc } from "./monsters/orc.js";`),
      replace(ROOM, `kind === "goblin" ? new Goblin() : new Orc()`, `kind !== "goblin" ? new Orc() : new Goblin()`),
      swap(
        "items.ts",
        `SWORD: Weapon = { name: "sword", damage: 6 }`,
        `DAGGER: Weapon = { name: "dagger", damage: 2 }`,
      ),
    ],
  },
  {
    name: "tune-constants",
    keepsShape: true,
    changes: [replace("config.ts", `restBonus: 3`, `restBonus: 8`), replace("monsters/orc.ts", `bite: 8`, `bite: 9`)],
  },
  {
    name: "add-key-to-constants",
    keepsShape: true,
    changes: [
      replace("monsters/goblin.ts", `bite: 3`, `bite: 3, loot: 2`),
      replace("monsters/orc.ts", `kind: "orc"`, `kind: "orc", loot: 6`),
      after(ROOM, DESCEND, `this.events.push(\`loot \${this.monsters[0].stats.loot + this.monsters[1].stats.loot}\`);`),
    ],
  },
  {
    name: "insert-into-constant-list",
    keepsShape: true,
    changes: [after("items.ts", `{ color: "red", heals: 5 },`, `{ color: "black", heals: -9 },`)],
  },
  { name: "tune-constant-list", keepsShape: true, changes: [replace("items.ts", `heals: 11`, `heals: 14`)] },
  {
    name: "append-enum-members",
    keepsShape: true,
    changes: [after("kinds.ts", `Poison,`, `Storm,`), after("kinds.ts", `Boss,`, `Over,`)],
  },
  { name: "insert-enum-member", keepsShape: false, changes: [before("kinds.ts", `Ice,`, `Water,`)] },
  { name: "insert-const-enum-member", keepsShape: false, changes: [before("kinds.ts", `Explore,`, `Briefing,`)] },
  { name: "change-enum-value", keepsShape: false, changes: [replace("kinds.ts", `"angry"`, `"furious"`)] },
  {
    name: "add-key-to-record",
    keepsShape: false,
    changes: [
      replace(ROOM, `{ gold: 0,`, `{ gold: 0, bonus: 0,`),
      after(ROOM, FIGHT, `account.gold += account.bonus;`),
    ],
  },
  {
    name: "add-key-to-later-record",
    keepsShape: false,
    changes: [
      replace(ROOM, `{ x: 0, y: 0 }`, `{ x: 0, y: 0, z: 0 }`),
      replace(ROOM, `{ x: steps,`, `{ z: 1, x: steps,`),
      after(ROOM, REPORT, `height: String(this.camp.z + 1),`),
    ],
  },
  {
    name: "add-map-that-join-fills",
    keepsShape: false,
    changes: [
      after(ROOM, FIELDS, `quests = new Map<string, string[]>();`),
      after(ROOM, `onJoin(client: Client) {`, `this.quests.set(client.sessionId, []);`),
      after(ROOM, DESCEND, `this.quests.get(client.sessionId)!.push("deeper");`),
    ],
  },
  {
    name: "add-constructor-argument",
    keepsShape: false,
    changes: [
      replace(ROOM, `readonly place: string`, `readonly place: string, readonly spikes: number`),
      replace(ROOM, `new Trap(place)`, `new Trap(place, place.length)`),
      after(ROOM, DESCEND, `this.events.push(\`\${this.traps[0].spikes} spikes\`);`),
    ],
  },
  {
    name: "array-to-set",
    keepsShape: false,
    changes: [
      replace(ROOM, `visited: string[] = [];`, `visited = new Set<string>();`),
      replace(ROOM, `if (!this.visited.includes(place)) this.visited.push(place);`, `this.visited.add(place);`),
    ],
  },
  {
    name: "number-to-object",
    keepsShape: false,
    changes: [
      replace("monsters/monster.ts", `wounds = 0;`, `wounds = { total: 0 };`),
      replace("monsters/monster.ts", `this.wounds += damage;`, `this.wounds.total += damage;`),
      replace("monsters/monster.ts", "${this.wounds}", "${this.wounds.total}"),
    ],
    excludes: ["edit-class-method"],
  },
  {
    name: "variable-to-field",
    keepsShape: false,
    changes: [
      remove(ROOM, `let torches = 9;`),
      after(ROOM, FIELDS, `torches = 9;`),
      replace(ROOM, `torches--;`, `this.torches--;`),
      replace(ROOM, `{ torches,`, `{ torches: this.torches,`),
    ],
    excludes: ["edit-handler"],
  },
  {
    name: "remove-field",
    keepsShape: false,
    changes: [
      remove(ROOM, `backpack = new Backpack(5);`),
      remove(ROOM, "this.backpack.put(`${place} map`);"),
      remove(ROOM, `carries: this.backpack.list(),`),
    ],
  },
  {
    name: "insert-schema-field",
    keepsShape: false,
    changes: [before("state.ts", `@type("number") health`, `@type("number") armor = 1;`)],
  },
  { name: "add-timer", keepsShape: true, changes: [before(ROOM, GATE, ECHO)] },
  { name: "remove-timer", keepsShape: false, changes: [remove(ROOM, FLOOD)] },
  { name: "reorder-timers", keepsShape: true, changes: [swap(ROOM, FLOOD, COLLAPSE)] },
  { name: "replace-timer", keepsShape: false, changes: [replace(ROOM, PATROL, ECHO)] },
  { name: "edit-interval", keepsShape: true, changes: [replace(ROOM, `"patrol"`, `"guards"`)] },
  {
    name: "edit-finished-timer",
    keepsShape: true,
    changes: [replace(ROOM, `push("gate opens")`, `push(["gate", "opens"].join(" "))`)],
  },
  {
    name: "edit-and-reorder-timers",
    keepsShape: true,
    changes: [
      swap(ROOM, FLOOD, COLLAPSE),
      replace(ROOM, `"flood"`, `"the water rises"`),
      replace(ROOM, `"collapse"`, `"the roof falls"`),
    ],
  },
  { name: "edit-waiting-callback", keepsShape: true, changes: [replace(ROOM, `-= hours;`, `-= 2 * hours;`)] },
  {
    name: "entities-in-module",
    keepsShape: true,
    isInBoth: true,
    changes: [
      create("components.ts", `export const Armor = { points: [] as number[] };\n`),
      after(ROOM, IMPORTS, `import { Armor } from "./components.js";`),
      after(ROOM, SPAWN, `Armor.points[this.monsters.length] = kind.length;`),
      after(ROOM, REPORT, `armors: this.monsters.map((_, entity) => String(Armor.points[entity])).join(),`),
    ],
  },
  {
    name: "move-class-in-file",
    keepsShape: true,
    mustMove: true,
    changes: [moveClass(ROOM, "Trap", (text) => [(files) => (files[ROOM] += `\n${text}`)])],
  },
  {
    name: "move-class-to-module",
    keepsShape: true,
    mustMove: true,
    changes: [
      moveClass(ROOM, "Trap", (text) => [
        create(
          "trap.ts",
          `import { BALANCE } from "./config.js";\nimport { Hero } from "./state.js";\n\nexport ${text}`,
        ),
        after(ROOM, IMPORTS, `import { Trap } from "./trap.js";`),
      ]),
    ],
  },
  { name: "rename-module", keepsShape: true, changes: [rename("items", "equipment")] },
  { name: "rename-method", keepsShape: true, changes: [rename("hurt", "takeDamage")] },
  { name: "rename-constant", keepsShape: true, changes: [rename("DAGGER", "KNIFE")] },
  { name: "rename-class", keepsShape: false, changes: [rename("Orc", "Brute")] },
  { name: "rename-class-field", keepsShape: false, changes: [rename("wounds", "injuries")] },
  { name: "rename-record-key", keepsShape: false, changes: [rename("gold", "coins")] },
];
