// The serializers for JavaScript's built-in object types. `functions.cjs` has the one for functions.
"use strict";

const { inspect, types } = require("node:util");
const { isPool } = require("../../internals/node/buffers.cjs");
const { isBareArray } = require("../../internals/node/hidden-classes.cjs");
const { hiddenOf } = require("../../internals/node/inspector.cjs");
const { EMITTING } = require("../../internals/node/listeners.cjs");
const { hasIdentity } = require("../reflect/values.cjs");

/**
 * The serializer for one type of object. Restoring has two phases, `make` and `fill`, so that cycles work. A twin is
 * the object that `onCreate` created at the same path in the restoring process, which may be reused.
 *
 * @typedef {object} Kind
 * @property {string} name
 * @property {(value: any) => boolean} test returns whether this serializer applies; cached by prototype
 * @property {(value: any, writer: import("./writer.cjs").Writer) => any} [write] returns the data that is not in
 *   properties, such as a map's entries
 * @property {(value: any, baseline: import("./baseline.cjs").Baseline, written: import("./baseline.cjs").Written) => void} [scan]
 *   notes what can change in the result of `write`; by default, a scan calls `write` itself
 * @property {(value: any) => import("./runs.cjs").Columns} [columns] lets many objects of this one's class be read at once
 * @property {(data: any, Class: any, reader: import("./reader.cjs").Reader, twin: any) => any} make returns an empty
 *   object
 * @property {(value: any, data: any, reader: import("./reader.cjs").Reader) => void} [clear] empties a twin before
 *   any object refers to it
 * @property {(value: any, data: any, reader: import("./reader.cjs").Reader) => void} [fill]
 * @property {(value: any, written?: unknown, listed?: Map<unknown, any>) => Array<string | symbol>} [keys] returns the
 *   fields to save; by default all. It may get what `write` has returned, and a cache that lasts for one save.
 * @property {(value: any) => Array<[string, any]>} [contents] returns what `write` saves, for a comparison
 * @property {(value: any) => Array<Iterable<unknown>>} [elements] returns what a collection holds, without a copy
 * @property {(prototype: any) => boolean} [standsForClass] returns whether a library has put this prototype between
 *   objects and their class. They are restored as ordinary instances of that class.
 * @property {string[]} [classNames] the built-in classes that `make` can make. Their subclasses are refused, as are
 *   the classes that a later runtime adds, because `test` cannot tell what else those hold.
 * @property {Kind} [plain] the kind that the object had before it got data as its prototype
 * @property {boolean} [isFinal] whether `make` needs no class, and decides itself whether to reuse the twin
 * @property {Function} [Base] the library's base class, at which the analysis of parent classes stops
 */

const VIEWS = [
  Int8Array,
  Uint8Array,
  Uint8ClampedArray,
  Int16Array,
  Uint16Array,
  Int32Array,
  Uint32Array,
  Float32Array,
  Float64Array,
  BigInt64Array,
  BigUint64Array,
  DataView,
];

/** The built-in getters, because a subclass may have its own. */
const [sizeOfMap, sizeOfSet] = [Map, Set].map(
  ({ prototype }) => /** @type {() => number} */ (Object.getOwnPropertyDescriptor(prototype, "size")?.get),
);

const LONG_ARRAY = 128;
const WASM_PAGE_BYTES = 65_536;
const ONLY_FIELDS = {
  showHidden: true,
  maxArrayLength: 0,
  maxStringLength: 0,
  depth: 0,
  customInspect: false,
  getters: false,
};

const noKeys = () => [];

/** Returns an object's keys without the symbols under which Node.js keeps its own data. @param {object} object */
const publicKeys = (object) =>
  ownKeys(object).filter((key) => typeof key === "string" || Symbol.keyFor(key) !== undefined);

/** @type {WeakMap<object, boolean>} */
const areWasm = new WeakMap();

/** Makes an instance of a subclass without running its constructor. @param {Function} Base @returns {Kind["make"]} */
const blank = (Base) => (_, Class) => Reflect.construct(Base, [], Class ?? Base);

/** @param {Iterable<any>} elements @returns {Array<[string, any]>} */
const numbered = (elements) => Array.from(elements, (element, at) => [`[${at}]`, element]);

/** Returns whether an array has neither holes nor fields. @param {any[]} array */
function isDense(array) {
  const { length } = array;
  // Listing the keys makes a string of each index. Only `inspect` can list the other keys alone.
  const isLong = length >= LONG_ARRAY && Object.getPrototypeOf(array) === Array.prototype;
  if (
    isBareArray(array) ||
    (isLong && inspect(array, ONLY_FIELDS) === `[ ... ${length} more items, [length]: ${length} ]`)
  ) {
    for (let at = 0; at < length; at++) if (!(at in array)) return false;
    return true;
  }
  const keys = ownKeys(array);
  if (keys.at(-1) === EMITTING) keys.pop();
  return keys.length === array.length + 1 && keys.at(-1) === "length";
}

/** Returns whether a view is a slice of Node.js' shared pool, whose rest is unrelated data. @param {ArrayBufferView} view */
const isPooled = (view) => Buffer.isBuffer(view) && isPool(view.buffer);

/**
 * Notes the bytes of a pool that a Buffer has. It is saved as a copy, so it must not share them with another.
 *
 * @param {ArrayBufferView} view
 * @param {import("./writer.cjs").Writer} writer
 */
function claimInPool(view, writer) {
  const { buffer, byteOffset, byteLength } = view;
  // A scan has no memos. It needs none, because a view never changes its place.
  const taken = writer.memo?.(buffer, () => new Uint8Array(buffer.byteLength));
  const own = taken?.subarray(byteOffset, byteOffset + byteLength);
  if (own?.includes(1))
    writer.refuse(
      "is a small Buffer that overlaps another",
      "Copy it with Buffer.from, or make the Buffer with Buffer.alloc",
    );
  own?.fill(1);
}

/** Returns the fields that a view has beside its elements. @param {any} view */
function fieldsOfView(view) {
  const count = types.isDataView(view) ? 0 : view.length;
  // A long list of keys is slow. `inspect` shows a field after the count of the elements.
  const isBare = count >= LONG_ARRAY && /more items\s+\]$/.test(inspect(view, { ...ONLY_FIELDS, showHidden: false }));
  return isBare ? [] : Reflect.ownKeys(view).slice(count);
}

/** Returns why a copy of some memory would differ from it, if it would. @param {any} memory */
function specialtyOf(memory) {
  if (memory.resizable) return "is resizable memory";
  if (memory.immutable) return "is immutable memory";
  const mayBeWasm = memory.byteLength > 0 && memory.byteLength % WASM_PAGE_BYTES === 0;
  if (mayBeWasm && !areWasm.has(memory))
    areWasm.set(memory, "[[WebAssemblyMemory]]" in hiddenOf(memory, ["[[WebAssemblyMemory]]"]));
  return mayBeWasm && areWasm.get(memory) ? "is the memory of a WebAssembly module" : undefined;
}

/**
 * A faster `Reflect.ownKeys`: V8 serves the two calls used here from a cache.
 *
 * @param {object} object
 * @returns {Array<string | symbol>}
 */
function ownKeys(object) {
  const symbols = Object.getOwnPropertySymbols(object);
  const names = Object.getOwnPropertyNames(object);
  return symbols.length === 0 ? names : [...names, ...symbols];
}

/** @type {Kind[]} */
const KINDS = [
  {
    name: "array",
    test: Array.isArray,
    write(array, writer) {
      // The length of a sparse array says nothing about its size.
      if (array.length >>> 1 in array && !writer.admits(array.length)) return [];
      if (!isDense(array)) return array.length;
      const elements = [];
      for (let at = 0; at < array.length; at++) elements.push(array[at]);
      return writer.putEach(elements);
    },
    keys: (array, written) =>
      Array.isArray(written) || isDense(array)
        ? []
        : Reflect.ownKeys(array).filter((key) => key !== "length" && key !== EMITTING),
    make: blank(Array),
    fill(array, data, reader) {
      array.length = 0;
      if (typeof data === "number") array.length = data;
      else for (let at = 0; at < data.length; at++) array[at] = reader.get(data[at]);
    },
    contents: (array) => [[".length", array.length], ...(isDense(array) ? numbered(array) : [])],
  },
  {
    name: "map",
    test: types.isMap,
    // Put an object's position in its path, not its key. Keys are often random ids, which differ when `onCreate` runs
    // again.
    write(map, writer) {
      /** @type {unknown[][]} */
      const entries = [];
      if (!writer.admits(sizeOfMap.call(map))) return entries;
      Map.prototype.forEach.call(map, (value, key) => {
        const at = entries.length;
        entries.push([
          writer.put(key, hasIdentity(key) && `keys()[${at}]`),
          writer.put(value, typeof value === "function" && typeof key === "string" ? key : at),
        ]);
      });
      return entries;
    },
    elements: (map) => [Map.prototype.keys.call(map), Map.prototype.values.call(map)],
    make: blank(Map),
    fill(map, entries, reader) {
      Map.prototype.clear.call(map);
      for (const [key, value] of entries) Map.prototype.set.call(map, reader.get(key), reader.get(value));
    },
    contents: (map) =>
      [...map].flatMap(
        ([key, value], at) =>
          /** @type {Array<[string, any]>} */ ([
            [`.keys()[${at}]`, key],
            [hasIdentity(key) ? `[${at}]` : `.get(${key})`, value],
          ]),
      ),
  },
  {
    name: "set",
    test: types.isSet,
    write: (set, writer) => writer.admits(sizeOfSet.call(set)) && writer.putEach([...Set.prototype.values.call(set)]),
    elements: (set) => [Set.prototype.values.call(set)],
    make: blank(Set),
    fill(set, elements, reader) {
      Set.prototype.clear.call(set);
      for (const element of elements) Set.prototype.add.call(set, reader.get(element));
    },
    contents: numbered,
  },
  {
    name: "date",
    test: types.isDate,
    write: (date) => date.getTime(),
    make: blank(Date),
    fill: (date, time) => date.setTime(time),
    contents: (date) => [[".getTime()", date.getTime()]],
  },
  {
    name: "pattern",
    test: types.isRegExp,
    classNames: ["RegExp"],
    isFinal: true,
    write: ({ source, flags }) => [source, flags],
    make: ([source, flags]) => new RegExp(source, flags),
    contents: (pattern) => [["", String(pattern)]],
  },
  {
    name: "url",
    test: (value) => value instanceof URL,
    classNames: ["URL"],
    isFinal: true,
    keys: publicKeys,
    write: String,
    make: (text) => new URL(text),
    contents: (url) => [[".href", url.href]],
  },
  {
    name: "error",
    test: types.isNativeError,
    write: (error, writer) =>
      error instanceof DOMException ? writer.refuse("is a DOMException", "Keep its message") : String(error.stack),
    keys: (error) => Reflect.ownKeys(error).filter((key) => key !== "stack"),
    make: blank(Error),
    fill: (error, stack) => (error.stack = stack),
  },
  {
    name: "memory",
    test: types.isArrayBuffer,
    classNames: ["ArrayBuffer"],
    isFinal: true,
    write(memory, writer) {
      if (isPool(memory))
        return writer.refuse(
          "is the pool of a small Buffer, with unrelated data of the process",
          "Copy the bytes with new Uint8Array(bytes)",
        );
      const specialty = specialtyOf(memory);
      return specialty ? writer.refuse(specialty) : writer.putBytes(new Uint8Array(memory));
    },
    make: (bytes) => new ArrayBuffer(bytes.length),
    fill: (memory, bytes) => new Uint8Array(memory).set(bytes),
    contents: (memory) => [["", Buffer.from(memory).toString("hex")]],
  },
  {
    name: "bytes",
    test: ArrayBuffer.isView,
    classNames: [...VIEWS, Buffer].map(({ name }) => name),
    isFinal: true,
    keys: fieldsOfView,
    write(view, writer) {
      if (isPooled(view)) claimInPool(view, writer);
      if (isPooled(view)) return writer.putBytes(/** @type {Buffer} */ (view).subarray());
      const type = VIEWS.findIndex(({ name }) => name === view.constructor.name);
      return [type, writer.put(view.buffer, "buffer"), view.byteOffset, view.length ?? view.byteLength];
    },
    make(data, _, reader) {
      if (!Array.isArray(data)) return Buffer.from(data);
      const [type, memory, offset, length] = data;
      return type < 0
        ? Buffer.from(reader.get(memory), offset, length)
        : Reflect.construct(VIEWS[type], [reader.get(memory), offset, length]);
    },
    contents: (view) => [["", Buffer.from(view.buffer, view.byteOffset, view.byteLength).toString("hex")]],
  },
  {
    name: "promise",
    test: types.isPromise,
    classNames: ["Promise"],
    isFinal: true,
    keys: publicKeys,
    write(promise, writer) {
      const hidden = hiddenOf(promise, ["[[PromiseState]]", "[[PromiseResult]]"]);
      if (hidden["[[PromiseState]]"] === "pending" && !writer.obstacle) writer.isObstaclePending = true;
      if (hidden["[[PromiseState]]"] !== "fulfilled") return writer.refuse("is a promise that is not fulfilled");
      return writer.put(hidden["[[PromiseResult]]"], "then()");
    },
    // A fulfilled promise never changes.
    scan() {},
    make: (result, _, reader) => Promise.resolve(reader.get(result)),
    contents: (promise) => [[".then()", hiddenOf(promise, ["[[PromiseResult]]"])["[[PromiseResult]]"]]],
  },
];

/** @type {Kind} */
const OBJECT = { name: "object", test: () => true, make: (_, Class) => Object.create(Class?.prototype ?? null) };

module.exports = { KINDS, OBJECT, blank, isDense, isPooled, noKeys, numbered, ownKeys, sizeOfMap };
