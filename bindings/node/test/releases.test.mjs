// A game's object moves to a fresh copy of its module, or to an edited one. `«old|new»` marks an edit in the source.
// The game gets `onJoin` and `play` before the move, and `play` and `ask` after it. If it moves, it must answer as the new
// release does without a move. `compat colyseus edits` does the same with real rooms, compilers and processes.
import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { Identities } from "../lib/graph/analyze/identity.cjs";
import { Program } from "../lib/graph/analyze/program.cjs";
import { listAt } from "../lib/graph/reflect/values.cjs";
import { textOf } from "../lib/graph/reflect/source.cjs";
import { Writer } from "../lib/graph/serialize/writer.cjs";
import { classesOf, create, move, save } from "./graph-sides.mjs";
import { randomOf } from "./parity/generate.cjs";

let copies = 0;

async function load(source, release) {
  const text = source.replace(/«(.*?)\|(.*?)»/gs, (_, ...sides) => sides[release]);
  return (await import(`data:text/javascript,${encodeURIComponent(`${text} // ${copies++}`)}`)).Game;
}

/** `members` are those of the class, and `module` is the code before it. */
const game = (module, members) => `${module}; export class Game { ${members}; unused(options) { return options; } }`;

async function deploy(source, leaveOut) {
  const begin = async (release) => {
    const side = create(await load(source, release), leaveOut);
    side.self.onJoin?.("ann");
    side.self.play("ann");
    return side;
  };
  const sides = [move(await begin(0), await load(source, 1)), await begin(1)];
  return sides.map(({ self }) => (self.play("ann"), self.ask("ann")));
}

const moves = (title, module, members) =>
  test(`moves: ${title}`, async () => assert.deepEqual(...(await deploy(game(module, members)))));
const stays = (title, pattern, module, members) =>
  test(`stays: ${title}`, () => assert.rejects(deploy(game(module, members)), pattern));

moves(
  "a renamed class and a renamed constant",
  `const «BOW|LONGBOW» = { range: 9 }; class «Orc|Brute» { hit() { return 3; } }`,
  `play() { this.foe ??= new «Orc|Brute»(); this.arm ??= «BOW|LONGBOW»; } ask() { return [this.foe.hit(), this.arm === «BOW|LONGBOW»]; }`,
);
moves(
  "an element whose numbers are edited while its list is reordered",
  `const ARMS = [«{ name: "bow", hit: 1 }, { name: "axe", hit: 2 }|{ name: "axe", hit: 4 }, { name: "bow", hit: 2 }»]`,
  `play() { this.arm ??= ARMS.find((arm) => arm.name === "bow"); } ask() { return this.arm; }`,
);
stays(
  "two constants that swap their contents",
  /two values of this release fit/,
  `const EASY = { speed: «1|2» }; const HARD = { speed: «2|1» }`,
  `play() { this.mode ??= EASY; } ask() { return HARD; }`,
);
stays(
  "a list that is reordered under a saved index",
  /this.level is 1, and LEVELS has another element/,
  `const LEVELS = [{ name: "cave" }, «|{ name: "moor" },» { name: "peak" }]`,
  `level = 0; play() { this.level++; } ask() { return LEVELS[this.level]; }`,
);
moves(
  "a list that grows behind a saved index",
  `const LEVELS = ["cave", "moor", "peak" «|, "sea"»]`,
  `level = 0; play() { this.level++; } ask() { return LEVELS[this.level]; }`,
);
stays(
  "numbered constants that shift",
  /this.phase is 1, and PLAYING has another value/,
  `const WAITING = 0, PLAYING = «1|2»`,
  `phase = WAITING; play() { this.phase = PLAYING; } ask() { return this.phase === PLAYING; }`,
);
stays(
  "an enum that a compiler has replaced by numbers",
  /codes of 'phase' have changed/,
  "",
  `phase = 0; play() { if (this.phase === 0) this.phase = «1|2»; } ask() { return this.phase === «1|2»; }`,
);
stays(
  "a renamed tag",
  /this.phase is "running", which this release may have renamed/,
  "",
  `phase = "idle"; play() { if (this.phase === "idle") this.phase = "«running|live»"; } ask() { return this.phase === "«running|live»"; }`,
);
moves("another limit", "", `round = 0; play() { this.round++; } ask() { return this.round === «3|2»; }`);
stays(
  "a key that is added to a copied constant",
  /lacks the key 'luck'/,
  `const HERO = { gold: 0 «|, luck: 1» }`,
  `play() { this.hero ??= { ...HERO }; } ask() { return { ...this.hero }; }`,
);
moves(
  "a new key that is only read with a default",
  "",
  `play() { this.hero ??= { gold: 0 «|, luck: 1» }; } ask() { return this.hero.luck ?? 1; }`,
);
stays(
  "a new map that a join fills",
  /'joined'/,
  "",
  `«|joined = new Set();» onJoin(id) { «|this.joined.add(id);» } play() {} ask(id) { return «true|this.joined.has(id)»; }`,
);
for (const [field, reset] of [
  ["", "this.grace?.close(); this.grace = undefined;"],
  ["", "clearTimeout(this.grace); this.grace = void 0;"],
  ["", "if (this.grace) clearTimeout(this.grace); this.grace = null;"],
  ["grace = -1;", "clearTimeout(this.grace); this.grace = -1;"],
])
  moves(
    `a new timer that a join resets: ${reset}`,
    "",
    `«|${field}» onJoin() { «|${reset}» } onLeave() { «|this.grace = setTimeout(() => {});» } play() {} ask() {}`,
  );
stays(
  "a new field that a join sets to null, and that is compared with null",
  /sets 'winner' when a player joins/,
  "",
  `onJoin() { «|this.winner = null;» } play() {} ask() { return «true|this.winner === null»; }`,
);
const SEAT = "class Seat { «isReady = true;|» }";
const SEATS = "seats = [new Seat(), new Seat()]; ask() {}";
moves(
  "a removed flag beside a new number of another class that only a leave sets",
  SEAT,
  `${SEATS} «|endsAt = 0;» onJoin() { «|this.endsAt = 0;» } onLeave() { «|this.endsAt = Date.now();» } play() {}`,
);
for (const [title, members] of Object.entries({
  "a count": `«|ready = 0;» play() { «|this.ready++;» }`,
  "a count that both play and a leave change": `«|ready = 0;» onLeave() { this.count(); } count() { «|this.ready++;» } play() { this.count(); }`,
  "a flag of the room": `«|areReady = false;» play() {}`,
  "an index": `«|absent = -1;» onLeave() { «|this.absent = 1;» } play() { «this.seats[1].isReady = false;|» }`,
}))
  stays(`a removed flag that may have become ${title}`, /isReady is no longer used/, SEAT, `${SEATS} ${members}`);
for (const holder of ["this.seats[0]", "this.match"])
  stays(
    `a flag that a leave has set in ${holder}, and that has become a count`,
    /isShort is no longer used/,
    "class Seat {} class Match {}",
    `${SEATS} match = new Match(); «|gone = 0;» onLeave() { «${holder}.isShort = true|this.gone++»; } play() { «this.onLeave();|» }`,
  );
stays(
  "a new field that earlier play would have set",
  /new field 'began' has no value/,
  "",
  `turn = 0; play() { if (this.turn++ === 0) { «|this.began = 5;» } } ask() { return «0|this.began + 1»; }`,
);
stays(
  "a new index of existing objects",
  /the new 'byId' is empty/,
  "",
  `foes = []; «|byId = new Map();» play() { const foe = { id: this.foes.length }; this.foes.push(foe); «|this.byId.set(foe.id, foe);» } ask() { return «0|this.byId.get(0)?.id»; }`,
);
stays(
  "a field that only other objects had",
  /'mana'/,
  "",
  `foe = { mana: 1 }; heroes = new Map(); onJoin(id) { const hero = { gold: 0 }; «|hero.mana = 5;» this.heroes.set(id, hero); } play() {} ask(id) { return this.foe.mana + «0|this.heroes.get(id).mana»; }`,
);
stays(
  "another kind of container from a function",
  /this.seen is an array, and this release makes it a Set/,
  `const empty = () => «[]|new Set()»`,
  `seen = empty(); play() {} ask() { return [...this.seen]; }`,
);
stays(
  "a field that becomes a getter",
  /this.total was a field/,
  "",
  `turns = 0; «total = 0;|get total() { return 2 * this.turns; }» play() { this.turns++; «this.total += 2;|» } ask() { return this.total; }`,
);
moves(
  "a removed field",
  "",
  `turns = 0; «chats = 0;|» play() { this.turns++; «this.chats++;|» } ask() { return this.turns; }`,
);
moves(
  "a new helper that holds what the save replaces",
  `class Board { constructor(scores) { this.source = scores; } top() { return [...this.source]; } }`,
  `scores = []; «|board = new Board(this.scores);» play() { this.scores.push(1); } ask() { return «this.scores|this.board.top()»; }`,
);
moves(
  "edited and new closures that use a variable of another",
  "",
  `constructor() { let score = 0; const log = []; this.play = () => log.push(++score); «|const sum = () => score + log.length;» this.ask = () => «0|[score, sum()]»; }`,
);
moves(
  "variables of the same name in two blocks",
  "",
  `constructor() { { let count = 0; this.play = () => count++; } { let count = 0; this.ask = () => count«| + 1»; } }`,
);
moves(
  "an edited callback that was created in play",
  "",
  `turns = 0; play() { const step = 2; this.rules ??= { onTurn: () => { «|console.assert(step);» this.turns += step; } }; this.rules.onTurn(); } ask() { return [this.turns, String(this.rules.onTurn)]; }`,
);
stays(
  "an edited callback that needs another variable",
  /changed a callback in Game.play \('onTurn'\)/,
  "",
  `turns = 0; play() { const step = 2; this.rules ??= { onTurn: () => (this.turns += «2|step») }; } ask() {}`,
);
stays(
  "a callback whose work has gone to another one",
  /has changed a callback/,
  "",
  `wait(then) { this.later = then; } play() { «|this.revive();» this.wait(() => { this.«isDead|hasCorpse» = false; }); } «|revive() { this.wait(() => { this.isDead = false; this.health = 9; }); }» ask() {}`,
);
stays(
  "a removed constant in a promise",
  /holds BOW, which this release lacks/,
  `const «BOW = { range: 9 }|AXE = { weight: 2 }»`,
  `play() { this.loaded ??= Promise.resolve(«BOW|AXE»); } ask() {}`,
);
stays(
  "two edited callbacks with the same role",
  /has changed a callback/,
  "",
  `play() { this.steps ??= [() => "«a|c»", () => "«b|d»"]; } ask() {}`,
);
stays(
  "an edited function in a list that has grown",
  /has changed a callback/,
  "",
  `steps = [«|() => "new",» () => "«old|edited»"]; play() { this.step ??= this.steps.at(-1); } ask() { return this.step(); }`,
);

moves(
  "a new listener of the room's own emitter",
  `import { EventEmitter } from "node:events"`,
  `bus = new EventEmitter(); log = []; constructor() { «|this.bus.once("ask", () => this.log.push("new"));» this.bus.on("ask", () => this.log.push("old")); } play() {} ask() { return this.bus.emit("ask") && this.bus.emit("ask") && this.log; }`,
);
moves(
  "new entries in a list of systems and in a map",
  `function walk() { return "walk"; } function fall() { return "fall"; } class Swim { run() {} } class Fly { run() { return 1; } }`,
  `systems = [«|fall,» walk]; modes = [«|new Fly(),» new Swim()]; prices = new Map([["bow", 1] «|, ["axe", 2]»]); play() {} ask() { return [this.systems.map((run) => run()), this.modes.map((mode) => mode.run()), this.prices]; }`,
);
moves(
  "the only edited function in a list",
  "",
  `steps = [() => "first", () => "«old|edited»"]; play() {} ask() { return this.steps.map((step) => step()); }`,
);
stays(
  "objects that become ids",
  /this.hand\[0\] is a record, and this release makes it a string/,
  "",
  `deck = [{ id: "a" }, { id: "b" }]; hand = []; play() { const card = this.deck.pop(); this.hand.push(card«|.id»); } ask() { return this.hand; }`,
);
stays(
  "a map with other keys",
  /is an id, and this release takes it from 'userId'/,
  "",
  `user = { sessionId: "s", userId: "u" }; gold = new Map(); play() { this.gold.set(this.user.«sessionId|userId», 1); } ask() { return this.gold; }`,
);

const misfits = {
  "tuple gains element": [
    ``,
    `log = []; play(id) { this.log.push([id, «|"move",» 5]); } ask() { return this.log.map(([who, «|kind,» n]) => n); }`,
  ],
  "nested flattened": [
    ``,
    `«match = { over: false, round: 0 };|round = 0; match = { over: false };» play() { this.«match.round|round»++; } ask() { return this.«match.round|round»; }`,
  ],
  "Date to number": [
    ``,
    `play() { this.start ??= «new Date(5000)|new Date(5000).getTime()»; } ask() { return «this.start.getTime()|this.start» + 1; }`,
  ],
  "board grows": [
    `const SIZE = «3|4»`,
    `board = Array(SIZE * SIZE).fill(0); play() { this.board[1 * SIZE + 1]++; } ask() { return [this.board[SIZE + 1], this.board[SIZE * SIZE - 1]]; }`,
  ],
  "key format": [
    ``,
    `cells = new Map(); play() { const k = «\`\${1},\${2}\`|\`\${1}:\${2}\`»; this.cells.set(k, (this.cells.get(k) ?? 0) + 1); } ask() { return [...this.cells.values()]; }`,
  ],
  "map value count to array": [
    ``,
    `votes = new Map(); play(id) { «this.votes.set(id, (this.votes.get(id) ?? 0) + 1);|this.votes.set(id, [...(this.votes.get(id) ?? []), 1]);» } ask(id) { return this.votes.get(id); }`,
  ],
  "tag passed as an argument": [
    ``,
    `phase = "idle"; setPhase(p) { this.phase = p; } is(p) { return this.phase === p; } play() { if (this.is("idle")) this.setPhase("«running|live»"); } ask() { return this.is("«running|live»"); }`,
  ],
  "tag whose old word has another use": [
    `const POINTS = { grass: 1, «sand|desert»: 5 }`,
    `play(sound) { this.ground ??= Object.keys(POINTS)[1]; this.hisses = sound === "sand"; } ask() { return POINTS[this.ground]; }`,
  ],
  "tag in includes": [
    ``,
    `fx = []; play() { if (!this.fx.length) this.fx.push("«poison|poisoned»"); } ask() { return this.fx.includes("«poison|poisoned»"); }`,
  ],
  "tag in set": [
    ``,
    `flags = new Set(); play() { if (!this.flags.size) this.flags.add("«key|hasKey»"); } ask() { return this.flags.has("«key|hasKey»"); }`,
  ],
  "bit flags": [
    `const F = { «|SLOW: 1,» STUN: «1|2», FIRE: «2|4» }`,
    `flags = 0; play() { if (!this.flags) this.flags = this.flags | F.STUN; } ask() { return Boolean(this.flags & F.STUN); }`,
  ],
  "new resource from list": [
    `const RES = ["wood", "ore" «|, "gold"»]`,
    `ps = new Map(); onJoin(id) { this.ps.set(id, Object.fromEntries(RES.map((r) => [r, 0]))); } play(id) { for (const r of RES) this.ps.get(id)[r] += 1; } ask(id) { return Object.values(this.ps.get(id)).map(Number.isNaN); }`,
  ],
  "null to -1": [``, `winner = «null|-1»; play() {} ask() { return this.winner !== «null|-1»; }`],
  "number ids to string": [
    ``,
    `next = 1; foes = new Map(); play() { const id = «this.next++|String(this.next++)»; this.foes.set(id, { hp: 1 }); } ask() { return this.foes.has(«1|"1"»); }`,
  ],
  "card string to record by factory": [
    `const makeDeck = () => ["A", "K", "Q"].map((r) => «r + "s"|({ r, s: "s" })»)`,
    `hand = []; play() { this.deck ??= makeDeck(); this.hand.push(this.deck.pop()); } ask() { return this.hand; }`,
  ],
  "typed array widened": [
    ``,
    `hp = new «Uint8Array|Uint16Array»(2); play() { this.hp[0] += 200; } ask() { return this.hp[0]; }`,
  ],
  "phases indexOf": [
    `const PHASES = ["lobby", «|"draft",» "play", "end"]`,
    `at = 0; play() { if (this.at === 0) this.at = PHASES.indexOf("play"); } ask() { return this.at === PHASES.indexOf("play"); }`,
  ],
  "default differs from first value": [
    ``,
    `onJoin() { this.hero = { x: 0 «|, lives: 3» }; } play() {} ask() { return «true|(this.hero.lives ?? 0) > 0»; }`,
  ],
  "item id renamed found by find": [
    `const ITEMS = [{ id: "«sword|iron_sword»", dmg: 5 }, { id: "bow", dmg: 2 }]`,
    `play() { this.weaponId ??= ITEMS[0].id; } ask() { return ITEMS.find((i) => i.id === this.weaponId).dmg; }`,
  ],
};
for (const [title, source] of Object.entries(misfits)) stays(title, /this release/, ...source);

const fitting = {
  "an iterator of a map": [
    ``,
    `chests = new Map([["a", { coins: 0 }]]); play() { this.chests.«get("a")|values().next().value».coins++; } ask() { return this.chests; }`,
  ],
  "a list that is derived from a map of the same name": [
    ``,
    `traps = new Map([["a", 1]]); play() { «|const seen = { traps: [...this.traps.values()] }; seen.traps.some(Boolean);» } ask() { return this.traps; }`,
  ],
  "a new map that is read with a default": [
    ``,
    `log = []; «|ages = new Map();» play() { this.log.push(1); «|if (this.log.length > 9) this.ages.set("a", (this.ages.get("a") ?? 0) + 1);» } ask() { return this.log; }`,
  ],
  "a feature that has not started": [
    ``,
    `turns = 0; «|storm = null;» play() { «|if (this.turns === 50) this.storm = { strength: 0 }; if (this.storm) this.storm.strength += 1;» this.turns++; } ask() { return this.turns; }`,
  ],
  "a new local list that a callback fills": [
    ``,
    `foes = [1, 2]; play() { «|const beaten = []; this.foes.forEach((foe) => beaten.push(foe)); this.foes[0] = beaten[0];» } ask() { return this.foes; }`,
  ],
  "a tuned fraction": [``, `play() { this.balls ??= [{ bounce: «0.6|0.8» }, { bounce: 0.1 }]; } ask() { return 1; }`],
  "a new class whose fields an edited method sets": [
    `«|class Note {}»`,
    `«|notes = [];» play() { «|const note = new Note(); note.text = "a"; this.notes.push(note);» } ask() { return «1|this.notes.at(-1).text»; }`,
  ],
  "shorthand method of module object": [
    `const rules = { damage(foe) { return foe.hp - 1; } }`,
    `foe = { hp: 3 }; play() { this.foe.hp = rules.damage(this.foe); } ask() { return this.foe.hp; }`,
  ],
  "edited status text": [
    ``,
    `status = "Waiting"; play() { this.status = "«Game on|Game on!»"; } ask() { return this.status; }`,
  ],
  "arrow field to method": [
    ``,
    `n = 0; «tick = () => { this.n++; };|tick() { this.n++; }» play() { this.tick(); } ask() { return this.n; }`,
  ],
  "tuned starting lives": [
    ``,
    `onJoin() { this.hero = { lives: «3|5» }; } play() {} ask() { return this.hero.lives === 0; }`,
  ],
  "one tuned element without a name": [
    `const WAVES = [{ n: 3, gap: 1 }, { n: «5|7», gap: 2 }]`,
    `play() { this.wave ??= WAVES[1]; } ask() { return this.wave.n; }`,
  ],
  "a new metric of joins": [
    `«|const stats = { joins: 0 }»`,
    `n = 0; onJoin() { «|stats.joins++;» } play() { this.n++; } ask() { return this.n; }`,
  ],
  "counts by name": [
    `const counts = {}; function inc(k) { counts[k] = (counts[k] ?? 0) + 1; }`,
    `play() { inc("plays"); } ask() { return 1; }`,
  ],
  "gauge logged": [
    `let active = 0`,
    `onJoin() { active++; console.assert(true, \`players: \${active}\`); } play() {} ask() { return 1; }`,
  ],
};
for (const [title, source] of Object.entries(fitting)) moves(title, ...source);

moves(
  "a logger that the room has made from another",
  `class Logger { child(bindings) { return Object.assign(Object.create(this), { bindings: () => bindings }); } info() {} warn() {} error() {} } const logger = new Logger()`,
  `play(id) { this.log ??= logger.child({ id }); } ask() { return this.log.bindings(); }`,
);
const lost = /has changed, and belongs to a module.*'leaveOut'/;
const outside = {
  "a typed array": [`const HP = new Float32Array(9)`, `play() { HP[1] += 1; } ask() { return HP[1]; }`],
  "a variable": [`let turn = 0`, `play() { turn = turn + 1; } ask() { return turn; }`],
  "a static field": [`class Round { static count = 0; }`, `play() { Round.count++; } ask() { return Round.count; }`],
  "a sum in a map": [
    `const gold = new Map()`,
    `play(id) { gold.set(id, (gold.get(id) ?? 0) + 1); } ask(id) { return gold.get(id) ?? 0; }`,
  ],
  "a weak map": [
    `const hits = new WeakMap()`,
    `foe = {}; play() { hits.set(this.foe, 1); } ask() { return hits.get(this.foe); }`,
  ],
  "a list in a manager": [
    `class Manager { all = []; add(one) { this.all.push(one); } count() { return this.all.length; } } const manager = new Manager()`,
    `play() { manager.add({}); } ask() { return manager.count(); }`,
  ],
  "a manager that is made at its first use": [
    `class Manager { static get() { return (Manager.one ??= new Manager()); } turns = 0; }`,
    `constructor() { Manager.get(); } play() { Manager.get().turns++; } ask() { return Manager.get().turns; }`,
  ],
  "a manager that changes the room": [
    `class Dealer { static get() { return (Dealer.one ??= new Dealer()); } next = 0; deal(room) { room.card = ++this.next; } }`,
    `constructor() { Dealer.get(); } play() { Dealer.get().deal(this); } ask() { return this.card; }`,
  ],
  "a function that changes the room": [
    `let round = 0; function advance(room) { round += 1; room.isLast = round > 1; }`,
    `play() { advance(this); } ask() { return this.isLast; }`,
  ],
  "a function that hands the room on": [
    `let level = 0; const rules = { give(room, gold) { room.gold = gold; } }; function pay(room) { level += 1; rules.give(room, level); }`,
    `play() { pay(this); } ask() { return this.gold; }`,
  ],
  "a function that sets what the room reads": [
    `let combo = 0, bonus = 0; function hit() { combo++; if (combo >= 2) bonus = 10; }`,
    `play() { hit(); } ask() { return bonus; }`,
  ],
  "a manager whose answer the room changes": [
    `class Turns { at = 0; next(all) { return all[this.at++ % all.length]; } } const turns = new Turns()`,
    `heroes = [{ score: 0 }, { score: 0 }]; play() { const hero = turns.next(this.heroes); hero.score += 1; } ask() { return this.heroes; }`,
  ],
  "a manager that is destructured": [
    `class Bank { static get() { return (Bank.one ??= new Bank()); } pot = 0; add() { this.pot++; } }`,
    `constructor() { Bank.get(); } play() { Bank.get().add(); } ask() { const { pot } = Bank.get(); return pot; }`,
  ],
  "read-modify-write": [
    `let turn = 0`,
    `play() { turn = (turn + 1) % 4; this.who = "p" + turn; } ask() { return this.who; }`,
  ],
  "a random generator": [
    `class Rng { seed = 1; next() { return (this.seed = (this.seed * 16807) % 2147483647); } } const rng = new Rng()`,
    `play() { this.r = rng.next(); } ask() { return this.r; }`,
  ],
  "seeded rng closure": [
    `function rng(s) { return () => (s = (s * 16807) % 2147483647); } const random = rng(1)`,
    `play() { this.roll = random(); } ask() { return this.roll; }`,
  ],
  "get-or-create record": [
    `const ps = {}; function get(name) { if (!ps[name]) ps[name] = { gold: 0 }; return ps[name]; }`,
    `play() { get("bob").gold++; } ask() { return get("bob").gold; }`,
  ],
  "lazy world record": [
    `let world; function getWorld() { if (!world) world = { tick: 0 }; return world; }`,
    `play() { getWorld().tick++; } ask() { return getWorld().tick; }`,
  ],
  "an inventory that is made at its first use": [
    `const inv = new Map()`,
    `play() { if (!inv.has("bob")) inv.set("bob", []); inv.get("bob").push("axe"); } ask() { return inv.has("bob") && inv.get("bob").length; }`,
  ],
  "private fields manager": [
    `class Bank { #gold = 0; add() { this.#gold++; } total() { return this.#gold; } } const bank = new Bank()`,
    `play() { bank.add(); } ask() { return bank.total(); }`,
  ],
  "list elements via helper": [
    `const doors = [{ open: 0 }, { open: 0 }]; function open(d) { d.open++; }`,
    `play() { open(doors[0]); } ask() { return doors[0].open; }`,
  ],
  "grid via helper": [
    `const grid = [[0, 0], [0, 0]]; function put(g, x, y) { g[y][x]++; }`,
    `play() { put(grid, 1, 1); } ask() { return grid[1][1]; }`,
  ],
  "first-come claim": [
    `const owners = new Map()`,
    `n = 0; play() { const who = "p" + this.n++; if (!owners.has("castle")) owners.set("castle", who); } ask() { return owners.has("castle") && owners.get("castle"); }`,
  ],
  "used set": [
    `const used = new Set(); const WORDS = ["a", "b", "c"]`,
    `play() { for (const w of WORDS) if (!used.has(w)) { used.add(w); this.word = w; break; } } ask() { return this.word; }`,
  ],
  "high score": [
    `let best = 0`,
    `n = 9; play() { const score = this.n--; if (score > best) best = score; } ask() { return best > 8 ? "record" : "none"; }`,
  ],
  "module host": [
    `let host = null`,
    `n = 0; play() { const who = "p" + this.n++; if (!host) host = who; } ask() { return host ? host : "nobody"; }`,
  ],
  "cooldown map": [
    `const cool = new Map()`,
    `n = 0; play() { if (cool.has("fire")) return; cool.set("fire", Date.now()); this.n++; } ask() { return this.n; }`,
  ],
  "turn counter in expression": [
    `let turn = 0`,
    `play() { this.who = ["a", "b"][turn++ % 2]; } ask() { return this.who; }`,
  ],
  "the id of the current player": [
    `let currentPlayerId = 0`,
    `play() { currentPlayerId = (currentPlayerId + 1) % 4; } ask() { return currentPlayerId; }`,
  ],
  countdown: [`let timeLeft = 10`, `play() { if (--timeLeft <= 0) this.over = true; } ask() { return timeLeft; }`],
  "factory store": [
    `function createStore() { let score = 0; return { add() { score++; }, get() { return score; } }; } const store = createStore()`,
    `play() { store.add(); } ask() { return store.get(); }`,
  ],
  "a callback that a service has got": [`const jobs = []`, `play() { jobs.push(() => this.ask()); } ask() {}`],
  "an id counter": [`let nextId = 1`, `play() { this.id = nextId++; } ask() { return this.id; }`],
  "a constant that the room holds": [
    `const CARDS = [{ rank: 1, flips: 0 }, { rank: 2, flips: 0 }]`,
    `deck = [...CARDS]; play() { this.deck[0].flips++; } ask() { return this.deck; }`,
  ],
  "a static field that its class names as this": [
    `class Ids { static count = 0; static take() { return ++this.count; } }`,
    `play() { this.id = Ids.take(); } ask() { return this.id; }`,
  ],
  "a private static field": [
    `class Ids { static #count = 0; static take() { return ++Ids.#count; } }`,
    `play() { this.id = Ids.take(); } ask() { return this.id; }`,
  ],
  "a static field behind an instance": [
    `class Unit { static count = 0; id = ++this.constructor.count; }`,
    `play() { this.id = new Unit().id; } ask() { return this.id; }`,
  ],
  "an object whose method is named like that of a list": [
    `const dealer = { cards: [1, 2, 3], add(room) { room.card = this.cards.pop(); } }`,
    `play() { dealer.add(this); } ask() { return this.card; }`,
  ],
  "a function that is replaced": [`let rule = () => 1`, `play() { rule = Math.abs; } ask() { return rule(2); }`],
  "a sparse list": [`const seen = []`, `play() { seen[2 ** 31] = 1; } ask() { return seen.length; }`],
  "an object of Node.js": [
    `let abort`,
    `play() { abort ??= new AbortController(); } ask() { return abort.signal.aborted; }`,
  ],
  "a variable that a listener assigns": [
    `import { EventEmitter } from "node:events"; let pot = 0; const bus = new EventEmitter().on("bet", () => pot++)`,
    `play() { bus.emit("bet"); } ask() { return pot; }`,
  ],
  "the object of a bound function": [
    `const dealer = { dealt: 0, deal() { return ++this.dealt; } }, deal = dealer.deal.bind(dealer)`,
    `play() { this.card = deal(); } ask() { return this.card; }`,
  ],
  "a global": [`globalThis.turns ??= 0`, `play() { this.turn = ++global.turns; } ask() { return this.turn; }`],
  "memory that is detached": [
    `const bytes = new Uint8Array(8)`,
    `play() { if (bytes.length) structuredClone(bytes.buffer, { transfer: [bytes.buffer] }); } ask() {}`,
  ],
  "a weak map in an object": [
    `const all = { turns: new WeakMap() }`,
    `play() { all.turns.set(this, 1); } ask() { return all.turns.get(this); }`,
  ],
  "a date": [`const due = new Date(0)`, `play() { due.setTime(5); } ask() { return due.getTime(); }`],
  "a cache": [
    `const levels = new Map(); function level(name) { let found = levels.get(name); if (!found) levels.set(name, (found = { name: name.trim() })); return found; }`,
    `play() { level("cave"); } ask() { return level("cave").name; }`,
  ],
  "a cache class": [
    `class Cache { #map = {}; items = new Map(); load(key, make) { if (!this.items.has(key)) this.items.set(key, make()); return this.items.get(key); } } const cache = new Cache()`,
    `cache = cache; play() { this.cache.load("a", Math.random); } ask() { return typeof this.cache.load("a", Math.random); }`,
  ],
  "a value that is loaded again when it is old": [
    `let news; let loadedAt = 0; function read() { if (!news || Date.now() - loadedAt > 1000) { news = String(["a"]); loadedAt = Date.now(); } return news; }`,
    `play() { read(); } ask() { return read(); }`,
  ],
  "a logger": [
    `class Logger { lines = []; info(text) { this.lines.push(text); } warn(text) { this.info(text); } flush() { return this.lines.splice(0); } } const logger = new Logger()`,
    `logger = logger; play() { this.logger.info("played"); } ask() { return 1; }`,
  ],
  "a set of metrics": [
    `const metrics = { isOn: true, plays: 0, times: [] }`,
    `play() { if (metrics.isOn) metrics.plays++; metrics.times.push(1); } ask() { return 1; }`,
  ],
  "a collector of metrics that is made at its first use": [
    `class Collector { static get() { return (Collector.one ??= new Collector()); } times = []; peak = 0; record(ms) { this.times.push(ms); if (this.times.length > 9) this.times.shift(); if (ms > this.peak) this.peak = ms; } report() { return this.times.reduce((a, b) => a + b, this.peak); } }`,
    `constructor() { Collector.get(); } play() { const collector = Collector.get(); collector.record(1); } ask() { return 1; }`,
  ],
  "what is named metrics": [
    `const serverMetrics = { ticks: 0 }`,
    `play() { this.shown = ++serverMetrics.ticks; } ask() { return 1; }`,
  ],
  "times that are only logged": [
    `class Times { total = 0; add(ms) { this.total += ms; } summary() { return { total: this.total }; } } const times = new Times()`,
    `play() { times.add(1); const summary = times.summary(); console.assert(true, summary.total); } ask() { return 1; }`,
  ],
  "metrics behind a function": [
    `let peak = 0; const counts = new Map(); function record(name, ms) { const count = counts.get(name) ?? 0; counts.set(name, count + 1); if (ms > peak) peak = ms; }`,
    `play() { record("play", 1); } ask() { return 1; }`,
  ],
  "a store with async methods": [
    `class Client { rows = new Map(); async put(key, row) { this.rows.set(key, row); } async find(key) { return this.rows.get(key); } } const database = new Client()`,
    `play(id) { database.put(id, {}); } ask() { return 1; } async load(id) { return (await database.find(id)).gold; }`,
  ],
  "a scratch vector": [
    `const step = { x: 0 }`,
    `at = 0; play() { step.x = this.at + 1; this.at += step.x; } ask() { return this.at; }`,
  ],
};
for (const [title, source] of Object.entries(outside)) stays(`in a module, ${title}`, lost, ...source);

stays(
  "a generator of a module",
  /ids is an iterator.*'leaveOut'/,
  `const ids = (function* () { for (let id = 1; ; id++) yield id; })()`,
  `play() { this.id = ids.next().value; } ask() { return this.id; }`,
);

test("one warning names all variables of modules that a move would lose", async () => {
  const source = game(
    `let day = 0, wind = 0, tide = 0`,
    `play() { day += 1; wind += 2; tide += 3; } ask() { return [day, wind, tide]; }`,
  );
  await assert.rejects(deploy(source, ["wind"]), /name 'day', 'tide' in 'leaveOut'/);
});

test("a warning still names the variables that have their first value again", async (t) => {
  // After a comparison that seems slow, as on a busy machine, its refusal would stand for some seconds.
  t.mock.method(performance, "now", () => 0);
  const names = ["day", "wind", "tide", "fog"];
  const source = game(
    `let ${names.map((name) => `${name} = 0`)}`,
    `${names.map((name) => `${name}() { ${name} ^= 1; }`).join(" ")} ask() { return [${names}]; }`,
  );
  for (let seed = 1; seed <= 5; seed++) {
    const { pick } = randomOf(seed);
    const side = create(await load(source, 0));
    const touched = new Set();
    for (let step = 0; step < 30; step++) {
      const name = pick(names);
      side.self[name]();
      touched.add(name);
      const isComplete = ({ message }) => names.every((one) => message.includes(`${one}'`) === touched.has(one));
      if (side.self.ask().some(Boolean)) assert.throws(() => save(side), isComplete, `seed ${seed}, step ${step}`);
      else save(side);
    }
  }
});

test("a refusal names an object of an unknown class, and not its parts", async () => {
  const side = create(await load(game("", "play() {}"), 0));
  class Repository {
    connection = new (class Connection {})();
  }
  Object.assign(side.self, { users: new Repository(), turns: new WeakMap() });
  const writer = new Writer(side.classes, side.origin, side.host);
  writer.write(side.roots);
  const paths = [...writer.obstacles.values()].map((text) => text.split(" ")[0]);
  assert.deepEqual(paths.sort(), ["this.turns", "this.users"]);
});

test("a refusal names the variables that play has yet to change", async () => {
  const members = `play() { this.id = nextUnit++; } build() { return nextWall++; } ask() { return LIMIT; }`;
  const source = game(`let nextUnit = 1, nextWall = 1; const LIMIT = 9`, members);
  await assert.rejects(deploy(source), /nextUnit has changed.*may also change nextWall\. Only/);
});

test("the advice for a variable spares a field of the same name", async () => {
  const source = game(`let turns = 0`, `turns = 0; play() { this.turns += turns++ < 9; } ask() { return this.turns; }`);
  await assert.rejects(deploy(source), /name 'module\.turns' in/);
  assert.deepEqual(await deploy(source, ["module.turns"]), [2, 2]);
});

test("the objects that a library exports are its own, but not one of the game that holds its function", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-library-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const library = join(folder, "node_modules/engine");
  mkdirSync(library, { recursive: true });
  writeFileSync(join(library, "package.json"), '{ "name": "engine", "version": "1.0.0" }');
  writeFileSync(
    join(library, "index.js"),
    "const Common = { seed: 0, roll: () => ++Common.seed }; module.exports = { Common };",
  );
  const header = `import Engine from ${JSON.stringify(pathToFileURL(join(library, "index.js")))}`;
  const source = (module, play) =>
    game(`${header}; ${module}`, `play() { this.n = ${play} > 0; } ask() { return this.n; }`);
  assert.deepEqual(await deploy(source("", "Engine.Common.roll()")), [true, true]);
  assert.deepEqual(await deploy(source("const { Common } = Engine", "Common.roll()")), [true, true]);
  await assert.rejects(deploy(source("const dice = { roll: Engine.Common.roll, rolls: 0 }", "++dice.rolls")), lost);
});

test("leaveOut accepts the loss of a module's data", async () => {
  assert.deepEqual(await deploy(game(...outside["a variable"]), ["turn"]), [1, 2]);
});

test("a constant that the room has changed moves as a copy, if leaveOut names its list", async () => {
  const source = game(...outside["a constant that the room holds"]);
  assert.deepEqual(...(await deploy(source, ["CARDS"])));
});

test("a refusal has a remedy for each kind of data", async () => {
  const source = game(
    `let nextId = 1; const names = new Set(), rules = { mode: "day" }, jobs = []`,
    `play() { names.add(nextId++); rules.mode = "night"; jobs.push(() => this.ask()); } ask() { return [names.size, rules.mode]; }`,
  );
  const causes =
    /nextId has.*such a number.*names\[…\] has.*such entries.*rules\.mode has.*Give each.*jobs\[…\] has.*Register/;
  await assert.rejects(deploy(source), causes);
});

test("leaveOut can name a part of a variable, and hides no other", async () => {
  const source = (change) =>
    game(`const world = { hits: 0, day: 0 }`, `play() { world.hits++; ${change} } ask() { return world.day; }`);
  assert.deepEqual(await deploy(source(""), ["world.hits"]), [0, 0]);
  await assert.rejects(deploy(source("world.day++"), ["world.hits"]), /world\.day/);
});

test("what the game loads before its first room is no change", async () => {
  const Game = await load(game(`const cards = []`, `static load() { cards.push(1); } ask() { return cards; }`), 0);
  classesOf(Game).outside.changesFor(new Set());
  Game.load();
  const side = create(Game);
  save(side);
  Game.load();
  assert.throws(() => save(side), lost);
});

test("the start ends with the first room of any type", async () => {
  const source = game(`const cards = []`, `static deal() { cards.push(1); } ask() { return cards; }`);
  const [Game, Lobby] = [await load(source, 0), await load(game("", "play() {}"), 0)];
  classesOf(Game).outside.changesFor(new Set());
  create(Lobby);
  Game.deal();
  assert.throws(() => save(create(Game)), lost);
});

test("overlapping creations register their callbacks, and play does not", async () => {
  const members = `join() { jobs.add(() => this.play()); } play() {} static drop() { jobs.delete([...jobs][0]); }`;
  const Game = await load(game(`const jobs = new Set()`, members), 0);
  const changes = classesOf(Game).outside.changesFor(new Set());
  const side = create(Game);
  const begin = () => [changes.beginCreation(), new Game().join()][0];
  for (const end of [begin(), begin(), begin()]) {
    save(side);
    end();
  }
  save(side);
  side.self.join();
  const end = begin();
  Game.drop();
  end();
  assert.throws(() => save(side), /Register only/);
});

/** Where a number can be in a module: its declaration, and the expression that names it. */
const PLACES = [
  ["let NAME = 1", "NAME"],
  ["const NAME = { n: 1, info() {}, warn() {} }", "NAME.n"],
  ["const NAME = [[1]]", "NAME[0][0]"],
  ["const NAME = new Map([['a', { n: 1 }]])", "NAME.get('a').n"],
  ["const NAME = new Int32Array([1])", "NAME[0]"],
  ["class NAME { static n = 1; }", "NAME.n"],
  ["class Holder { static NAME = 1; }", "Holder.NAME"],
  ["const ids = { NAME: 1 }", "ids.NAME"],
  ["const NAME = new (class { n = 1; })()", "NAME.n"],
  ["class Base { static n = 1; } class NAME extends Base {}", "NAME.n"],
  ["class NAME { static n = 1; } const get = () => NAME", "get().n"],
  ["const NAME = new Proxy({ n: 1 }, {})", "NAME.n"],
  ["const NAME = Object.assign([1, 2], { n: 1 })", "NAME.n"],
  ["const NAME = new (class extends Map { n = 1; })()", "NAME.n"],
  ["const NAME = new Map([[{ n: 1 }, 0]])", "[...NAME.keys()][0].n"],
  ["let NAME; const get = () => (NAME ??= { n: 1 })", "get().n"],
  [
    "const NAME = {}; const get = (key) => { if (!NAME[key]) NAME[key] = { n: Number('1') }; return NAME[key]; }",
    "get('a').n",
  ],
];
const NAMES = ["nextId", "lastWinnerId", "cache", "memo", "metrics", "logger", "scratch", "gold"];
const CHANGES = [
  "$++",
  "$ += 2",
  "$--",
  "$ = 7",
  "[$] = [$ + 1]",
  "this.seen = Array.from([0], () => $++)",
  "this.seen = ++$",
];
const READS = ["return $", "return [this.seen, $]", "return Math.log($)", "return (async () => await $)()"];

test("whatever play does to a module's data, the room stays or answers as if it had", async () => {
  for (let seed = 1; seed <= (process.env.QUICK_TESTS ? 40 : 300); seed++) {
    const { pick } = randomOf(seed);
    const [declaration, place] = pick(PLACES);
    const members = `play() { ${pick(CHANGES)}; } ask() { ${pick(READS)}; }`.replaceAll("$", place);
    const source = game(declaration, members).replaceAll("NAME", pick(NAMES));
    const answers = await deploy(source).catch((error) => assert.match(error.message, lost, source));
    if (answers) assert.deepEqual(await answers[0], await answers[1], source);
  }
});

const harmless = {
  "a static field that nothing reads": [`class Stats { static plays = 0; }`, `play() { Stats.plays++; } ask() {}`],
  "a counter that nothing reads": [`let plays = 0`, `play() { plays++; } ask() { return 1; }`],
  "a counter for the console": [`let plays = 0`, "play() { console.assert(true, `play ${++plays}`); } ask() {}"],
  "a list that nothing reads": [`const times = []`, `play() { times.push({ ms: 1 }); } ask() { return 1; }`],
  "sums that nothing reads": [
    `const counts = new Map(), totals = {}`,
    `play(id) { counts.set(id, (counts.get(id) ?? 0) + 1); totals[id] = (totals[id] || 0) + 2; } ask() { return 1; }`,
  ],
  "a connection that is opened at its first use": [
    `import { Socket } from "node:net"; let socket`,
    `play() { socket ??= new Socket(); } ask() { return socket.destroyed; }`,
  ],
  "an id counter in a field": [
    `const ids = { nextId: 1 }`,
    `play() { this.id = ids.nextId++; } ask() { return this.id; }`,
  ],
  "a callback that the constructor registers": [
    `const jobs = { tick: [] }`,
    `constructor() { jobs.tick.push(() => this.play()); } play() {} ask() { return jobs.tick.length; }`,
  ],
  "a constant": [
    `const RULES = { get lives() { return 3; }, at: new Date(0) }`,
    `play() {} ask() { return RULES.lives; }`,
  ],
};
for (const [title, source] of Object.entries(harmless)) moves(`${title} of a module`, ...source);

test("a room's method is found although another version of the package wraps it in another file", () => {
  class Game {}
  // Two functions from different files stand for the wrappers.
  const candidatesOf = (name) => {
    const [before, after] = [listAt, textOf].map(
      (wrapper) => new Identities(new Program(Object.entries({ Game, [name]: wrapper }))),
    );
    return after.candidates(name, new Map([[name, before.describe(listAt)]]));
  };
  assert.deepEqual(candidatesOf("method tick"), [textOf]);
  assert.deepEqual(candidatesOf("helper"), []);
});
