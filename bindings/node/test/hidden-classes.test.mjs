// Objects whose hidden classes match have the same properties, and the comparison leaves V8 as it was.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Model, isBareArray } from "../lib/internals/node/hidden-classes.cjs";
import { TESTED_V8 } from "../lib/internals/node/v8-flags.cjs";
import { OddData } from "./saves/odd-data.cjs";

const FILE = fileURLToPath(new URL("../lib/internals/node/hidden-classes.cjs", import.meta.url));
const skip = !TESTED_V8.test(process.versions.v8) && "this version of V8 is not in TESTED_V8";
const KEYS = ["a", "b", "", "0", "1", "900000", "4294967295", "length", Symbol.for("a")];

class Unit {
  a = 1;
}

/** Returns all that a match promises. */
const outlineOf = (object) => [
  Object.getPrototypeOf(object),
  Object.isExtensible(object),
  Reflect.ownKeys(object).map((key) => [key, { ...Object.getOwnPropertyDescriptor(object, key), value: 0 }]),
];

function changeOf(odd) {
  const key = odd.oneOf(KEYS);
  const value = key === "length" ? 2 : odd.oneOf([1, 0.5, "a"]);
  const field = odd.oneOf([{ enumerable: false }, { writable: false }, { configurable: false }, { get: Math.random }]);
  const prototype = odd.oneOf([null, Unit.prototype, Array.prototype]);
  return odd.oneOf([
    (object) => Reflect.set(object, key, value),
    (object) => Reflect.set(object, key, value) && Reflect.deleteProperty(object, key),
    (object) => Reflect.deleteProperty(object, key),
    (object) => Reflect.defineProperty(object, key, { configurable: true, ...field }),
    (object) => Reflect.setPrototypeOf(object, prototype),
    odd.oneOf([Object.preventExtensions, Object.seal, Object.freeze, (object) => Object.create(object)]),
  ]);
}

test("a match proves the same prototype, keys and attributes", { skip }, () => {
  const odd = new OddData(1);
  let matches = 0;
  for (let round = 0; round < 2_000; round++) {
    const make = odd.oneOf([() => ({}), () => ({ a: 1, b: 2 }), () => new Unit(), () => [], () => [1, 2]]);
    const [left, right] = [make(), make()];
    for (let count = odd.below(6); count > 0; count--)
      odd.oneOf([[left], [right], [left, right], [left, right]]).forEach(changeOf(odd));
    if (isBareArray(right)) assert.deepEqual(outlineOf(right), outlineOf(Array.prototype.slice.call(right)));
    if (!Model.of(left)?.matches(right)) continue;
    assert.deepEqual(outlineOf(right), outlineOf(left), `round ${round}`);
    matches++;
  }
  assert.ok(matches > 200);
});

test("no exotic value matches, and no trap runs", { skip }, () => {
  const traps = new Proxy({}, { get: () => assert.fail() });
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  const opaque = [proxy, new Proxy({}, traps), new Proxy([], traps), 1, 0.5, null, undefined, "a", Symbol("a")];
  // This module's function `f` returns an empty struct.
  const code = Buffer.from("0061736d010000000107025f006000016e03020101070501016600000a07010500fb01000b", "hex");
  opaque.push(new WebAssembly.Instance(new WebAssembly.Module(code)).exports.f());
  for (const value of opaque) assert.equal(Model.of(value), undefined);
  for (const value of [...opaque, () => {}, globalThis, process.env, Object("a"), new Uint8Array(1), new Map()])
    assert.ok(!Model.of({}).matches(value) && !Model.of(value)?.matches({}) && !isBareArray(value));
});

test("the comparison survives the debugger and the loss of its code, and restores V8's flags", { skip }, async () => {
  const script = `
    const session = new inspector.Session();
    const flags = v8.cachedDataVersionTag();
    const { Model } = require(${JSON.stringify(FILE)});
    session.connect();
    for (const command of ["Runtime.enable", "Profiler.enable", "Profiler.start", "Debugger.enable", "Profiler.stop"]) {
      session.post(command);
      gc();
      assert.ok(Model.of({ a: 1 }).matches({ a: 2 }));
      assert.equal(v8.cachedDataVersionTag(), flags);
    }
    try { eval("%HaveSameMap({}, {})"); } catch { console.log("off"); }`;
  const run = (flag) => promisify(execFile)(process.execPath, ["--expose-gc", flag, "-e", script]);
  assert.deepEqual(await run("--stress-flush-code"), { stdout: "off\n", stderr: "" });
  assert.deepEqual(await run("--allow-natives-syntax"), { stdout: "", stderr: "" });
});

test("work without inlining restores V8's flags, even if it fails", { skip }, async () => {
  const script = `
    const flags = v8.cachedDataVersionTag();
    const { withoutInlining } = require(${JSON.stringify(FILE.replace("hidden-classes", "v8-flags"))});
    withoutInlining(async () => { throw v8.cachedDataVersionTag(); })
      .catch((during) => console.log(during === flags, v8.cachedDataVersionTag() === flags));`;
  const env = { ...process.env, FORCE_COLOR: "0" };
  const output = await promisify(execFile)(process.execPath, ["-e", script], { env });
  assert.deepEqual(output, { stdout: "false true\n", stderr: "" });
});
