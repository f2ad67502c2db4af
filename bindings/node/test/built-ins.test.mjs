// Each built-in type of this Node.js, with each of its options, moves exactly or is refused. The types are enumerated, so
// that one which a later version adds cannot pass as an older one.
import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { cloneToPieces } from "../lib/graph/serialize/cloner.cjs";
import { LONG } from "./cluster.mjs";
import { create, crossCheck, move, save } from "./graph-sides.mjs";

/** These open something, or keep the process alive. */
const NOT_BUILT = /^(WebSocket|EventSource|BroadcastChannel|Worker|Function|Proxy|Console)$/;
const MUST_MOVE = /^(Object|Array|Map|Set|Date|RegExp|URL|(Type|Range)?Error|ArrayBuffer|(Big)?(Uint|Int)\d+Array)$/;

const resizable = () => new ArrayBuffer(16, { maxByteLength: 32 });
const ARGUMENTS = [
  () => [],
  () => [8],
  () => [NaN],
  () => [2027, 1, 4],
  () => ["a"],
  () => ["https://a.example/b?c=d"],
  () => ["a", { cause: [1] }],
  () => [[new Error("inner")], "a"],
  ...[..."dgimsuvy"].map((flag) => () => ["a", flag]),
  () => [[1, 2]],
  () => [[[1, 2]]],
  () => [{}],
  () => [{ initial: 1, element: "anyfunc", value: "i32", highWaterMark: 1 }],
  () => [(resolve) => resolve(1)],
  () => [8, { maxByteLength: 32 }],
  () => [new ArrayBuffer(16), 8, 1],
  () => [new SharedArrayBuffer(16)],
  () => [resizable()],
  () => [resizable(), 8, 1],
];

/** Values that no constructor makes. */
const OTHERS = [
  () => Object(1n),
  () => Object(Symbol.for("a")),
  () => Buffer.from("ab"),
  () => Buffer.alloc(2),
  () => Buffer.from(resizable()),
  () => Buffer.from(new SharedArrayBuffer(Buffer.poolSize)),
  () => Buffer.alloc(Buffer.poolSize, 1).subarray(1, 3),
  () => JSON.rawJSON("1"),
  () => [1].values(),
  () => [1].values().map(String),
  () => "a".matchAll(/a/g),
  () => /(?<name>a)/d.exec("a"),
  () => Object.groupBy([1], String),
  () => (async function* () {})(),
  () => new URL("https://a.example/?b=c").searchParams,
  () => AbortSignal.abort(),
  () => new ArrayBuffer(8).transferToImmutable(),
  function () {
    return arguments;
  },
];

const detach = (memory) => structuredClone(memory, { transfer: [memory] });
/** What a game can do to a value afterwards. */
const CHANGES = {
  nothing: () => {},
  "a field": (value) => (value.label = "a"),
  "a symbol": (value) => (value[Symbol.for("label")] = "a"),
  "a position": (value) => value.test("aa"),
  frozen: Object.freeze,
  closed: Object.preventExtensions,
  detached: (value) => detach(value.buffer ?? value),
  shrunk: (value) => (value.buffer ?? value).resize(0),
};

function attempt(work) {
  try {
    return work();
  } catch (error) {
    return error.name;
  }
}

/** Returns all that a program can see of a value. It shares no code with the package. */
function observe(value) {
  const seen = [
    Object.getPrototypeOf(value)?.constructor,
    Object.isExtensible(value),
    JSON.isRawJSON(value),
    Object.prototype.toString.call(value),
  ];
  for (let at = value; at && at !== Object.prototype; at = Object.getPrototypeOf(at)) {
    for (const key of Reflect.ownKeys(at)) {
      const { get, writable, enumerable } = Object.getOwnPropertyDescriptor(at, key);
      // The rest of a pool is not the buffer's, and Node.js marks promises with their async context.
      const isOfNode =
        value instanceof Promise ? typeof key === "symbol" && !Symbol.keyFor(key) : Buffer.isBuffer(value) && get;
      if (isOfNode || !(get || at === value)) continue;
      const shown = inspect(
        attempt(() => value[key]),
        { depth: 3 },
      );
      seen.push([key, shown, key === "stack" || [writable, enumerable]]);
    }
  }
  const contents = attempt(() => (value instanceof Date ? value.getTime() : inspect([...value])));
  // A view may follow the length of its memory.
  return [...seen, contents, attempt(() => (value.buffer.resize(24), value.byteLength))];
}

function* builders() {
  const spaces = [globalThis, Intl, WebAssembly, globalThis.Temporal ?? {}];
  for (const [space, name] of spaces.flatMap((one) => Object.getOwnPropertyNames(one).map((key) => [one, key]))) {
    const Class = /^[A-Z]/.test(name) && !NOT_BUILT.test(name) && space[name];
    if (!Class?.prototype || name === "Buffer") continue;
    class Own extends Class {}
    for (const words of ARGUMENTS) {
      yield { title: `new ${name}(${inspect(words())})`, name, build: () => new Class(...words()) };
      yield { title: `a subclass of ${name} with ${inspect(words())}`, Own, build: () => new Own(...words()) };
    }
  }
  for (const build of OTHERS) yield { title: String(build), build };
}

/** The test gives a room its value through this object, which the analysis takes for a library's. */
const given = (globalThis.given = {});
const games = new Map();

/** Returns a game whose code names a class. */
function gameWith(Own) {
  if (!games.has(Own))
    games.set(
      Own,
      class Game {
        value = globalThis.given.first?.();
        name() {
          return Own;
        }
      },
    );
  return games.get(Own);
}

test("each built-in value moves exactly or is refused", LONG, () => {
  process.on("unhandledRejection", () => {});
  const moved = new Set();
  const wrong = new Map();
  const checked = new Set();
  for (const { title, name, Own, build } of builders()) {
    for (const [change, apply] of Object.entries(CHANGES)) {
      const make = () => ((value) => (apply(value), value))(build());
      const sample = attempt(make);
      const shape =
        typeof sample === "object" &&
        inspect(observe(sample), { depth: 3, customInspect: false }).replace(/at .*/g, "");
      if (!shape || checked.has(shape + Boolean(Own))) continue;
      checked.add(shape + Boolean(Own));
      // A restore reuses the objects that the constructor of the room makes.
      for (const first of [undefined, build]) {
        given.first = first;
        const side = create(gameWith(Own), ["globalThis.given"]);
        side.self.value ??= build();
        apply(side.self.value);
        // An object that `onCreate` makes may be a service, such as a formatter, which each process has for itself.
        if (side.origin.services.has(side.self.value) || attempt(() => void save(side))) continue;
        let outcome;
        try {
          crossCheck(side);
          assert.deepEqual(observe(move(side).self.value), observe(side.self.value));
        } catch (error) {
          outcome = error.message;
        }
        if (outcome)
          wrong.set(
            `${title.split(/\(| with/)[0]}, ${change}`,
            `${title.replace(/\s+/g, " ")}, ${change}${first ? ", from onCreate" : ""}: ${outcome}`,
          );
        else moved.add(name);
      }
    }
  }
  assert.deepEqual([...wrong.values()], []);
  const expected = Object.getOwnPropertyNames(globalThis).filter((name) => MUST_MOVE.test(name));
  assert.deepEqual(
    expected.filter((name) => !moved.has(name)),
    [],
  );
});

function holding(value) {
  given.first = undefined;
  const side = create(gameWith(undefined), ["globalThis.given"]);
  side.self.value = value;
  return side;
}

test("raw JSON is not taken for a record", () => {
  assert.throws(() => save(holding(JSON.rawJSON("1"))), /JSON\.rawJSON/);
  assert.equal(cloneToPieces({ data: JSON.rawJSON("1") }, Infinity), undefined);
});

test("a small Buffer makes a small save without its neighbours, whatever size the pool has", (t) => {
  const { poolSize } = Buffer;
  t.after(() => (Buffer.poolSize = poolSize));
  const base = save(holding(0)).length;
  const all = [poolSize, 2 * poolSize].map((size) => {
    Buffer.poolSize = size;
    const { buffer } = Buffer.from("a");
    while (Buffer.allocUnsafe(1_000).buffer === buffer);
    const [own, neighbour] = [Buffer.from("abc"), Buffer.from("a password")];
    assert.equal(own.buffer, neighbour.buffer);
    return own;
  });
  for (const own of all) {
    const bytes = save(holding(own));
    assert.ok(bytes.length < base + 500, `${bytes.length} bytes`);
    assert.equal(bytes.includes("a password"), false);
    assert.deepEqual(move(holding(own)).self.value, own);
  }
});

test("a pool, Buffers that overlap in it, and a subclass with the name of its base are refused", () => {
  const bytes = Buffer.from("abc");
  const parts = [bytes.subarray(0, 1), bytes.subarray(1)];
  assert.deepEqual(move(holding(parts)).self.value, parts);
  assert.throws(() => save(holding([bytes, parts[1]])), /overlaps/);
  const views = [DataView, Uint8Array].map((View) => new View(bytes.buffer, bytes.byteOffset, bytes.length));
  for (const value of [...views, bytes.buffer]) assert.throws(() => save(holding(value)), /unrelated data/);
  assert.throws(() => save(holding(new (class RegExp extends globalThis.RegExp {})("a"))), /leaveOut/);
});
