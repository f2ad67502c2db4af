// Graphs of objects are saved and restored as the contents of a room are, without Colyseus. `SEED=n` repeats one random graph.
import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { Session } from "node:inspector";
import { Socket } from "node:net";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { deserialize, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { differences } from "../lib/graph/serialize/compare.cjs";
import { create, crossCheck, move, save, watch } from "./graph-sides.mjs";

const GRAPHS = 300;
const WEAPONS = [{ id: "bow" }, { id: "axe" }];
const NIGHT = Symbol("night");

class Unit {
  constructor({ name }) {
    this.name = name;
  }
}
class Bag extends Map {}
class Row extends Array {}

let pick = () => 0;
function seed(state) {
  pick = (count) => ((state = (Math.imul(state, 1103515245) + 12345) >>> 0) >>> 8) % count;
}

class Random {
  constructor() {
    this.grow(pick(20));
  }

  /** Adds objects, and links them at random with each other and with those that are there. */
  grow(count) {
    const one = (list) => list[pick(list.length)];
    const memory = new ArrayBuffer(16);
    const holders = [
      () => ({}),
      () => Object.create(null),
      () => [],
      () => new Map(),
      () => new Set(),
      () => new Unit({ name: pick(9) }),
      () => new Bag(),
      () => new Row(),
    ];
    const leaves = [
      () =>
        one([
          0,
          -0,
          NaN,
          Infinity,
          1.5,
          2n ** 70n,
          "",
          "\ud83d",
          null,
          undefined,
          true,
          NIGHT,
          Symbol.for("day"),
          Unit,
          Math.max,
          ...WEAPONS,
        ]),
      () =>
        one([
          new Date(pick(1e6)),
          /a+/gi,
          Buffer.from([pick(256)]),
          new Int16Array(memory, 2 * pick(4), 2).fill(pick(99)),
          Object.freeze([{}]),
          [3],
          ["program", "Unit"],
        ]),
    ];
    const all = [
      this,
      ...Object.values(this).filter((old) => old instanceof Unit || old instanceof Map),
      ...Array.from({ length: count }, () => one(holders)()),
    ];
    for (let link = 0; link < 4 * count; link++) {
      const [holder, value] = [pick(8) ? one(all) : this, pick(2) ? one(all) : one(leaves)()];
      const key = one(["a", "b", "c", "d", "7", "__proto__", "toString", "a b", NIGHT]);
      if (pick(12) === 0) delete holder[key];
      else if (holder instanceof Map && pick(5)) holder.set(pick(2) ? one(all) : key, value);
      else if (holder instanceof Set && pick(5)) holder.add(value);
      else if (Array.isArray(holder) && pick(9)) holder.push(value);
      else if (Array.isArray(holder) && key === "7") holder[key] = value;
      else
        Object.defineProperty(holder, key, {
          value,
          enumerable: pick(9) > 0,
          writable: pick(9) > 0,
          configurable: true,
        });
    }
  }
}

/** Lists all that a graph holds, with a number in place of each object. It shares no code with the package. */
function flatten(root) {
  const numbers = new Map([[root, 0]]);
  const name = (value) => {
    if (WEAPONS.includes(value)) return `weapon ${value.id}`;
    if (typeof value !== "object" || value === null) return value;
    if (!numbers.has(value)) numbers.set(value, numbers.size);
    return { object: numbers.get(value) };
  };
  const rows = [];
  for (const object of numbers.keys()) {
    const fields = Reflect.ownKeys(object).map((key) => [
      key,
      Object.values(Object.getOwnPropertyDescriptor(object, key)).map(name),
    ]);
    const entries = object instanceof Map || object instanceof Set ? [...object.entries()].flat().map(name) : [];
    const inner =
      object instanceof Int16Array
        ? [name(object.buffer), object.byteOffset]
        : [Date, RegExp, ArrayBuffer].some((Class) => object instanceof Class) && object;
    rows.push([Object.getPrototypeOf(object)?.constructor, Object.isFrozen(object), fields, entries, inner]);
  }
  return rows;
}

test("random graphs are the same after each of three moves", () => {
  for (const number of process.env.SEED ? [Number(process.env.SEED)] : Array(GRAPHS).keys()) {
    seed(number);
    // The random numbers are the test's, and no part of the game.
    let side = create(Random, ["state"]);
    for (let round = 0; round < 3; round++) {
      if (round === 1) save(side);
      side.self.grow(pick(30));
      if (round === 1) crossCheck(side);
      const [before, next] = [flatten(side.self), move(side)];
      assert.deepEqual(flatten(next.self), before, process.env.SEED ? undefined : `SEED=${number}`);
      assert.deepEqual(
        differences(side.classes, side, next, () => false),
        [],
        `SEED=${number}`,
      );
      side = next;
    }
  }
  assert.deepEqual(WEAPONS, [{ id: "bow" }, { id: "axe" }]);
});

test("a comparison names the path of a changed value and of a lost identity", () => {
  class Game {
    units = new Map([["ann", new Unit({ name: "a" })]]);
    pair = [this.units, this.units];
  }
  const [side, other] = [create(Game), create(Game)];
  other.self.units.get("ann").name = "b";
  other.self.pair[1] = new Map(other.self.units);
  assert.deepEqual(
    differences(side.classes, side, other, () => false),
    ["this.pair[1] is no longer the same object as elsewhere", "this.units.get(ann).name was 'a', and is 'b'"],
  );
});

test("the process survives a garbage collection right after private fields are restored", async () => {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc");
  class Game {
    #turn = 0;
    next() {
      return ++this.#turn;
    }
  }
  const side = create(Game);
  side.self.next();
  const { self } = move(side);
  for (let step = 0; step < 5; step++) await collect();
  assert.equal(self.next(), 2);
});

test("the private fields of a collection are read together, without a call of an accessor", (t) => {
  class Body {
    #place;
    get #mood() {
      throw new Error("an accessor was called");
    }
    put(place) {
      this.#place = place;
      return this;
    }
    get place() {
      return this.#place ?? this.#mood;
    }
  }
  class Monster extends Body {
    #health = 100;
    #lose(damage) {
      return (this.#health -= damage);
    }
    hit(damage) {
      return this.#lose(damage);
    }
  }
  class Game {
    monsters = Array.from({ length: 200 }, () => new Monster().put({ x: 0 }));
  }
  const side = create(Game);
  side.self.monsters.forEach((monster, at) => monster.put({ x: at }).hit(at));
  save(side);
  const posts = t.mock.method(Session.prototype, "post");
  save(side);
  assert.ok(posts.mock.callCount() < 10, `${posts.mock.callCount()} inspector calls`);
  assert.deepEqual(
    move(side).self.monsters.map((monster) => [monster.place.x, monster.hit(0)]),
    side.self.monsters.map((_, at) => [at, 100 - at]),
  );
});

test("an object that lacks the private fields of its class does not hide those of the next", async () => {
  class Game {
    purses = [new Purse(), Object.create(Purse.prototype), new Purse()];
  }
  const side = create(Game);
  side.self.purses[2].earn();
  const { purses } = move(side).self;
  assert.deepEqual([purses[0].earn(), purses[2].earn()], [1, 2]);
  // The test runner reports a rejection that the failed read has left unhandled.
  await new Promise(setImmediate);
});

test("a refusal names all private members of a class at once", () => {
  class Hero {
    #health;
    constructor(health) {
      this.#health = health;
    }
    #heal() {
      return ++this.#health;
    }
    rest() {
      this.#heal();
    }
  }
  const side = create(
    class {
      spawn() {
        this.hero = new Hero(3);
      }
    },
  );
  side.self.spawn();
  assert.throws(() => save(side), /is a Hero with the private members #health, #heal\./);
});

test("a long chain needs no deep stack", () => {
  const side = create(class {});
  for (let at = 0; at < 30_000; at++) side.self.head = { at, next: side.self.head };
  let length = 0;
  for (let link = move(side).self.head; link; link = link.next) length++;
  assert.equal(length, 30_000);
});

function dice(state) {
  return () => (state = (state * 7 + 1) % 1009);
}

class Purse {
  #coins = 0;
  add = (coins) => (this.total = (this.total ?? 0) + coins);
  earn() {
    return ++this.#coins;
  }
}

test("closures keep their variables, their sharing and their this", () => {
  class Game {
    roll = dice(Math.floor(Math.random() * 1000));
    events = new EventEmitter();
    constructor() {
      let score = 0;
      const [log, secret] = [[], Math.random()];
      this.hit = () => log.push(++score);
      this.read = () => [score, log.length, secret];
    }
    join(unit) {
      this.purses = [new Purse(), new Purse()];
      this.events.once("rename", (name) => (unit.name = `${name} ${WEAPONS[0].id}`));
      this.bound = this.nameOf.bind(this, unit);
      this.literal = {
        get double() {
          return unit.name + unit.name;
        },
      };
    }
    nameOf(unit) {
      return unit.name;
    }
  }
  const side = create(Game);
  side.self.join({ name: "a" });
  const play = (game) => [
    game.roll(),
    game.hit(),
    game.read(),
    game.purses[1].add(2),
    game.purses[1].earn(),
    game.purses[0].total,
  ];
  play(side.self);
  const { self } = move(move(side));
  assert.deepEqual(play(self), play(side.self));
  for (const name of ["b", "c"]) self.events.emit("rename", name);
  assert.deepEqual([self.bound(), self.literal.double, side.self.bound()], ["b bow", "b bowb bow", "a"]);
});

test("a save holds no source, and a release without the closure refuses it", () => {
  const [Old, Next] = [
    class Game {
      arm() {
        this.later = () => "old words";
      }
    },
    class Game {
      arm() {
        this.other = () => "new words";
      }
    },
  ];
  const side = create(Old);
  side.self.arm();
  assert.equal(save(side).includes("old words"), false);
  assert.throws(() => move(side, Next), /has changed a callback in Game/);
});

test("a release keeps its new fields and the new code of its first closures", () => {
  const release = (Hero, extra) => ({
    Old: class Game {
      rules = { lives: 3 };
      rate = () => 1;
      add() {
        this.hero = new Hero({ name: "a" });
      }
    },
    Next: class Game {
      rules = { lives: 3, shields: 2 };
      rate = () => 2;
      round = extra;
      add() {
        this.hero = new Hero({});
      }
    },
  });
  const { Old } = release(
    class Hero {
      constructor({ name }) {
        this.name = name;
      }
    },
  );
  const { Next } = release(
    class Hero {
      items = [];
      constructor({ name }) {
        this.name = name;
      }
    },
    7,
  );
  const side = create(Old);
  side.self.add();
  side.self.rules.lives = 1;
  const { rules, rate, round, hero } = move(side, Next).self;
  assert.deepEqual([rules, rate(), round, { ...hero }], [{ lives: 1, shields: 2 }, 2, 7, { items: [], name: "a" }]);
  assert.throws(
    () =>
      move(
        side,
        release(
          class Hero {
            constructor({ name }) {
              this.rank = name.length;
            }
          },
        ).Next,
      ),
    /this.hero lacks the new field 'rank'/,
  );
});

test("connections and named fields are left to the next process", () => {
  class Game {
    socket = new Socket();
    cache = new WeakMap();
    unit = new Unit({ name: new WeakSet() });
  }
  const side = create(Game, ["cache", "Unit.name"]);
  const { self } = move(side);
  assert.ok(
    self.socket instanceof Socket &&
      self.socket !== side.self.socket &&
      self.cache instanceof WeakMap &&
      self.unit.name instanceof WeakSet,
  );
});

test("a class that hands out ids goes on above the restored ones", () => {
  const release = () =>
    class Game {
      static nextId = 0;
      add() {
        return (this.id = Game.nextId++);
      }
    };
  const side = create(release());
  side.self.add();
  assert.equal(move(side, release()).self.add(), 1);
});

let pool;
const poolOf = () => (pool ??= new Unit({ name: new WeakMap() }));

test("a service that is made at its first use stays with the process", () => {
  assert.equal(
    move(
      create(
        class {
          deep = { pool: poolOf() };
        },
        ["pool"],
      ),
    ).self.deep.pool,
    pool,
  );
});

test("an arrow function whose this is not certain is refused", () => {
  const side = create(
    class {
      helper = {
        arm() {
          return () => this.count++;
        },
      };
    },
  );
  side.self.later = side.self.helper.arm();
  assert.throws(() => save(side), /this\.later is a function whose `this` is an unknown/);
});

test("what cannot move is named with its path", () => {
  const cases = [
    [new WeakMap(), /is a WeakMap/],
    [new Promise(() => {}), /is a promise/],
    [new Proxy({}, {}), /is a Proxy/],
    [new Proxy({}, { getPrototypeOf: () => assert.fail("shy") }), /cannot be read: shy/],
    [new Set().values(), /cannot be read/],
    [(function* () {})(), /cannot be read/],
    [new WebAssembly.Memory({ initial: 0 }), /is a Memory/],
    [new WebAssembly.Memory({ initial: 1 }).buffer, /memory of a WebAssembly module/],
    [new (class Stranger {})(), /is a Stranger.*'classes'/],
    [() => 1, /not written in the room's code/],
    [{ mark: Symbol("own") }, /holds Symbol\(own\)/],
  ];
  for (const [value, pattern] of cases) {
    const side = create(class {});
    side.self.list = [0, { value }];
    assert.throws(
      () => save(side),
      ({ message }) => message.startsWith("this.list[1].value ") && pattern.test(message),
      String(pattern),
    );
  }
});

test("objects keep their rows from save to save, and unused rows do not pile up", () => {
  class Game {
    units = Array.from({ length: 100 }, (_, id) => ({ id, spot: { x: id } }));
  }
  const side = create(Game);
  const { units } = side.self;
  const rows = () => deserialize(save(side)).graph.rows.map((row) => JSON.stringify(row));
  const before = rows();
  const gone = units.shift();
  assert.equal(rows().filter((row, at) => row !== before[at]).length, 3);
  // A new object takes the free row, and then the former one comes back.
  for (const change of [() => units.push({ spot: {} }), () => units.push(gone), () => units.splice(0, 97)]) {
    change();
    assert.deepEqual(move(side).self.units, units);
  }
  assert.ok(rows().length <= 20);
});

test("a scan finds each change in a random graph, and none before", () => {
  let changes = 0;
  for (const number of process.env.SEED ? [Number(process.env.SEED)] : Array(GRAPHS).keys()) {
    seed(number);
    const side = create(Random, ["state"]);
    side.self.grow(pick(30));
    const [hasChanged, before] = [watch(side), flatten(side.self)];
    assert.equal(hasChanged(), false, `SEED=${number}`);
    side.self.grow(1);
    // An equal object that replaces another is a change too, so only one direction can be checked here.
    if (isDeepStrictEqual(flatten(side.self), before)) continue;
    assert.equal(hasChanged(), true, `SEED=${number}`);
    changes++;
  }
  assert.ok(process.env.SEED || changes > GRAPHS / 2);
});

test("a scan finds the changes that replace no reference", () => {
  const deck = [{ rank: 1 }];
  class Purse {
    #coins = 0;
    add() {
      return ++this.#coins;
    }
  }
  class Game {
    card = deck[0];
    purse = new Purse();
    bytes = Buffer.from([1]);
    grid = new Float64Array(2);
    date = new Date(0);
    spot = { x: 0 };
    count = this.counter();
    counter() {
      let count = 0;
      return () => count++;
    }
    promote() {
      this.card.rank++;
    }
  }
  const changes = [
    (game) => game.purse.add(),
    (game) => game.bytes[0]++,
    (game) => (game.grid[1] = 0.5),
    (game) => game.date.setTime(1),
    (game) => (game.spot.x = -0),
    (game) => Object.freeze(game.spot),
    (game) => Object.setPrototypeOf(game.spot, null),
    (game) => game.count(),
    (game) => game.promote(),
  ];
  for (const change of changes) {
    const side = create(Game);
    const hasChanged = watch(side);
    assert.equal(hasChanged(), false, String(change));
    change(side.self);
    assert.equal(hasChanged(), true, String(change));
  }
});

test("a release that gives another type of element to getOrInsert is refused, as with set", () => {
  const releases = [
    class Game {
      scores = new Map();
      add(id) {
        return this.scores.getOrInsert(id, []).length;
      }
    },
    class Game {
      scores = new Map();
      add(id) {
        return this.scores.getOrInsertComputed(id, () => new Set()).size;
      }
    },
  ];
  for (const [Old, Next] of [releases, releases.toReversed()]) {
    const side = create(Old);
    side.self.add("a");
    assert.equal(move(side).self.add("a"), 0);
    assert.throws(() => move(side, Next), /scores/);
  }
});

test("a closure keeps a variable that is declared with using", () => {
  class Game {
    arm(count) {
      using lease = null;
      this.read = () => [lease, count];
    }
  }
  const side = create(Game);
  side.self.arm(2);
  assert.deepEqual(move(side).self.read(), [null, 2]);
});
