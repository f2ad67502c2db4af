// Saves with odd or large data, on a few seeds. `.ci/long odd-saves` plays 300 on each version of Colyseus.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { deserialize, serialize } from "node:v8";
import { ClusterPresence } from "../index.cjs";
import { run } from "../../../cluster-tests/rig/launch.mjs";
import { ClusterLimits } from "../lib/colyseus/save/cluster-limits.cjs";
import { SizeGuard } from "../lib/colyseus/save/size-guard.cjs";
import { ClonedData } from "../lib/graph/serialize/cloned-data.cjs";
import { cloneToPieces } from "../lib/graph/serialize/cloner.cjs";
import { GraphSize } from "../lib/graph/serialize/size.cjs";
import { Writer } from "../lib/graph/serialize/writer.cjs";
import { create, move, save } from "./graph-sides.mjs";
import { OddData, describe } from "./saves/odd-data.cjs";

const pathOf = (file) => fileURLToPath(new URL(file, import.meta.url));
const MIB = 2 ** 20;

for (const line of process.env.QUICK_TESTS ? ["0.18"] : ["0.17", "0.18"]) {
  const skip = !existsSync(pathOf(`colyseus/${line}/node_modules`)) && `needs \`npm install\` in test/colyseus/${line}`;
  test(`no player spoils a save on Colyseus ${line}`, { skip }, () =>
    run([process.execPath, pathOf("saves/run.cjs"), line, process.env.QUICK_TESTS ? "1..1" : "1..3"]),
  );
}

class Game {
  scores = {};
}

const writerOf = ({ classes, origin, host }) => new Writer(classes, origin, host);
const guardOf = (valueMax) => new SizeGuard({ valueMax, refresh() {} }, false);

test("sizes are never overestimated, and plain V8 reads data of any depth", () => {
  const side = create(Game);
  const sizes = () => {
    const writer = writerOf(side);
    const { rows, layouts } = writer.write(side.roots);
    return [new GraphSize(writer, Infinity).bytes, serialize([rows, layouts]).length];
  };
  for (let seed = 1; seed <= 100; seed++) {
    const message = (side.self.message = new OddData(seed).message());
    const [measured, written] = sizes();
    const { bytes, deepParts } = new ClonedData().add(message);
    const cloned = serialize([deepParts, message]);
    assert.ok(measured <= written && bytes <= cloned.length, `seed ${seed}`);
    assert.deepEqual(describe(deserialize(cloned)[1]), describe(message), `seed ${seed}`);
  }
});

const clone = (record, bytesMax = 16 * MIB) => {
  const pieces = cloneToPieces(record, bytesMax);
  return pieces && deserialize(Buffer.concat(pieces));
};

test("data that is written without V8 is read as V8's own bytes are", () => {
  let count = 0;
  for (let seed = 1; seed <= 100; seed++) {
    const odd = new OddData(seed);
    const parts = [
      odd.message(),
      odd.json(300),
      new Game(),
      new Int16Array(odd.below(1_500)).fill(seed),
      odd.message(),
    ];
    parts.push(odd.oneOf(parts), parts, -(7n ** BigInt(seed)), "é".repeat(seed));
    const record = { parts, again: odd.oneOf(parts), state: [seed, [[0.5], "map"]] };
    const cloned = clone(record);
    if (!cloned) continue;
    assert.deepEqual(describe(cloned), describe(deserialize(serialize(record))), `seed ${seed}`);
    count++;
  }
  assert.ok(count > 60);
});

test("a record keeps each kind of key while the buffer grows, and cannot exceed the limit", () => {
  const keyOf = (at) => ["k", "é", "€"][at % 3].repeat(at % 70) + at;
  const table = Object.fromEntries(Array.from({ length: 20_000 }, (_, at) => [keyOf(at), at % 5 ? at / 2 : keyOf(at)]));
  assert.equal(JSON.stringify(clone({ table })), JSON.stringify({ table }));
  assert.equal(clone({ ...new Array(1_000).fill(0.5) }, 1_000), undefined);
});

test("unusual or large data is left to V8", () => {
  const unusual = [() => {}, Symbol("a"), new Proxy({}, {}), new WeakMap(), new Error("a"), Object(1), new Array(2)];
  unusual.push(Object.assign([], { a: 1 }), Object.create({ a: 1 }), new (class extends Map {})(), new URL("a:b"));
  unusual.push("x".repeat(MIB), new Uint8Array(MIB), new Array(MIB / 4).fill(0.5));
  for (const [at, value] of unusual.entries()) assert.equal(clone({ value }, MIB), undefined, `value ${at}`);
});

test("deep data is written as it is only if it has a cycle", () => {
  const last = {};
  const first = new Array(800).fill(0).reduce((next) => ({ next }), last);
  assert.equal(clone({ first }), undefined);
  last.next = first;
  assert.deepEqual(describe(clone({ first }).first), describe(first));
});

test("a long array keeps its holes and fields", () => {
  const changes = [() => {}, (list) => delete list[99], (list) => (list.a = 1), (list) => (list[Symbol.for("a")] = 1)];
  for (const change of [...changes, (list) => Object.defineProperty(list, "a", { value: 1 })]) {
    const side = create(Game);
    change((side.self.list = new Array(300).fill(0)));
    assert.deepEqual(...[move(side), side].map(({ self }) => Object.getOwnPropertyDescriptors(self.list)));
  }
});

test("a room that is too large is refused before its objects are written, unless it leaves them out", () => {
  for (const leaveOut of [[], ["units"]]) {
    const side = create(Game, leaveOut);
    side.self.units = Array.from({ length: 510_000 }, () => ({}));
    side.self.text = "x".repeat(MIB);
    const writer = writerOf(side);
    guardOf(16 * MIB).watch(writer);
    writer.write(side.roots);
    assert.match(writer.obstacle ?? "none", leaveOut.length > 0 ? /^none/ : /more than 500000 objects/);
    assert.ok(writer.values.length < 10);
  }
});

test("attempts to save a room that is too large take little of its time, and notice that it shrinks", (t) => {
  let now = 0;
  let spent = 0;
  t.mock.method(performance, "now", () => now);
  t.mock.method(process, "cpuUsage", () => ({ user: Infinity }));
  const guard = guardOf(16 * MIB);
  /** Tries once a second, at a cost of 10 ms for each MiB. Returns the seconds until that succeeds. */
  const secondsFor = (bytes, isUrgent = false) => {
    for (let second = 1; second <= 600; second++) {
      now += 1_000;
      try {
        guard.begin(isUrgent);
        const ms = (10 * Math.min(bytes, guard.bytesMax)) / MIB;
        now += ms;
        spent += ms;
        guard.check(bytes, () => [{ name: "this.log", bytes }]);
        guard.accept(bytes);
        return second;
      } catch (error) {
        assert.match(error.message, /exceed 16 MiB .* this\.log, with at least 20 MiB/);
      }
    }
    return Infinity;
  };
  for (const [bytes, seconds, isUrgent] of [
    [MIB / 10, 1],
    [MIB, 4],
    [15 * MIB, 32],
    [15 * MIB, 1, true],
  ]) {
    assert.equal(secondsFor(20 * MIB), Infinity);
    assert.ok(secondsFor(bytes, isUrgent) <= seconds);
  }
  assert.ok(spent < 0.02 * now);
});

test("the limits are those of the cluster", async (t) => {
  const presence = new ClusterPresence({
    alone: true,
    config: 'cluster = { value_max = "20000001B", state_max = "64MiB" }',
  });
  t.after(() => presence.shutdown());
  await presence.set("key", "value");
  const limits = new ClusterLimits(presence.handle);
  await limits.refresh();
  assert.deepEqual([limits.valueMax, limits.stateMax], [20_000_001, 64 * MIB]);
});

test("a table with a player called __proto__ fits the next release", () => {
  const side = create(Game);
  side.self.scores["__proto__"] = { points: 1 };
  const Next = class Game {
    scores = {};
    round = 0;
  };
  assert.deepEqual(describe(move(side, Next).self.scores), describe(side.self.scores));
});

function Unit() {}
Unit.prototype = { speed: 1 };

test("a prototype that stands for a class is not copied", () => {
  class Army {
    make() {
      return [new Unit(), [].values(), (function* () {})()];
    }
  }
  const side = create(Army);
  for (side.self.held of side.self.make()) assert.throws(() => save(side), /this\.held is a .* cannot be read/);
});
