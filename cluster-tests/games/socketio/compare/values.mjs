// Draws JavaScript values of every kind from a seed, and describes values as text that can be compared.

const TEXTS = [
  ...["", " ", "a", "b", "0", "1", "1.0", "-1", "1e+21", "NaN", "null", "undefined", "true", "[object Object]"],
  ...["__proto__", "constructor", "toJSON", "length", "error", "disconnect", "#", "a#b", "*", "[a]", "\\", '"', "/"],
  ...[
    "\n",
    "a\r\nb",
    "\0",
    "\u2028",
    "\ufeff",
    "\ufffd",
    "é",
    "e\u0301",
    "🎲",
    "\ud83c",
    "x\udfb2y",
    "long".repeat(80),
  ],
  ...[`${"long".repeat(80)}er`, `${"long".repeat(80)}\ud83c`, "1970-01-01T00:00:00.000Z"],
];
const NUMBERS = [0, -0, 1, -1, 0.1, 255, 2 ** 32, -(2 ** 40), 2 ** 53, 1e21, -1e300, 5e-324, NaN, Infinity, -Infinity];
const TIMES = [0, 1_500, -1, 1.7e12 + 123, 5e12 + 1, 8.64e15, NaN];

/** Like the id of a database record, whose JSON is a string. */
class Id {
  constructor(json, text) {
    Object.assign(this, { json, text });
  }
  toJSON() {
    return this.json;
  }
  toString() {
    return this.text;
  }
}

class Point {
  x = 1;
  get y() {
    return 2;
  }
}

export class Random {
  #state;
  /** Whether values may be drawn that neither JSON nor MessagePack can encode. */
  allowsUnencodable = true;

  /** @param {number} rngSeed */
  constructor(rngSeed) {
    this.#state = rngSeed;
  }

  /** Returns a whole number below `count`, from a counter that is mixed by multiplications and shifts. */
  below(count) {
    this.#state = (this.#state + 0x9e3779b9) | 0;
    let mixed = Math.imul(this.#state ^ (this.#state >>> 16), 0x85ebca6b);
    mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
    return ((mixed ^ (mixed >>> 16)) >>> 0) % count;
  }

  oneIn(count) {
    return this.below(count) === 0;
  }

  pick(choices) {
    return choices[this.below(choices.length)];
  }

  /** Returns from `least` to `most` results of `draw`. */
  list(least, most, draw) {
    return Array.from({ length: least + this.below(most - least + 1) }, (_, at) => draw(at));
  }

  text() {
    return this.pick(TEXTS);
  }

  textOrNumber() {
    return this.oneIn(3) ? this.pick(NUMBERS) : this.text();
  }

  /** Returns a name for a room or an event. */
  name() {
    if (!this.oneIn(4)) return this.textOrNumber();
    if (this.allowsUnencodable && this.oneIn(12)) return 1n;
    const objects = [{}, Object.create(null), new Date(0), Buffer.from("a"), new Id("a", "a"), new Id("b", "an id")];
    return this.pick([null, undefined, true, false, Symbol("a"), ...objects]);
  }

  #binary() {
    const bytes = Uint8Array.from(this.list(0, 5, () => this.below(256)));
    const views = [bytes, bytes.subarray(1), new DataView(bytes.buffer), Float32Array.of(0.5, 300), Int16Array.of(-2)];
    return this.oneIn(2) ? Buffer.from(bytes) : this.pick([bytes.buffer, ...views]);
  }

  #unencodable() {
    const circle = { name: "circle" };
    circle.self = circle;
    const refuse = () => {
      throw new Error("it has no JSON");
    };
    return this.pick([2n ** 64n, -1n, circle, { toJSON: refuse }]);
  }

  #rare() {
    const instances = [new Map([[1, 2]]), new Set([1]), /a/g, new Error("an error"), new Point(), Object.create(null)];
    return this.pick([...instances, Object(1), Object("ab"), Symbol("a"), [() => {}], { method() {} }, new Array(2)]);
  }

  /** Returns any value but a function, which Socket.IO would take for a callback. */
  value(depth = 0) {
    if (this.allowsUnencodable && this.oneIn(50)) return this.#unencodable();
    const inner = () => this.value(depth + 1);
    const leaves = [
      () => this.text(),
      () => this.pick(NUMBERS),
      () => this.pick([null, undefined, true, false]),
      () => new Date(this.pick(TIMES)),
      () => this.#binary(),
      () => this.#rare(),
    ];
    const withToJson = () => {
      const json = this.oneIn(2) ? this.pick(leaves)() : { inner: inner() };
      return { hidden: true, toJSON: () => json };
    };
    // Socket.IO's own parser fails on some prototypes, such as a date, whatever the adapter is.
    const entry = () => {
      const key = this.text();
      return [key, key === "__proto__" ? this.pick([1, null, { isPolluted: true }]) : inner()];
    };
    const branches = [() => this.list(0, 3, inner), () => Object.fromEntries(this.list(0, 3, entry)), withToJson];
    return this.pick(depth < 3 ? [...leaves, ...branches] : leaves)();
  }
}

export const isBinary = (value) => value instanceof ArrayBuffer || ArrayBuffer.isView(value);

/** @param {ArrayBuffer | ArrayBufferView} binary */
export const bytesOf = (binary) =>
  ArrayBuffer.isView(binary) ? Buffer.from(binary.buffer, binary.byteOffset, binary.byteLength) : Buffer.from(binary);

/**
 * Returns a text that differs for values that a program could tell apart.
 *
 * @param {unknown} given
 * @param {(value: any) => unknown} [replace] is applied to the value and to each of its parts first
 * @param {object[]} [parents]
 */
export function describe(given, replace = (value) => value, parents = []) {
  const value = replace(given);
  if (typeof value === "string") return JSON.stringify(value).replace(/(long){80}/, "long…");
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value === "function") return value.name === "toJSON" && value.length === 0 ? jsonOf(value) : "function";
  if (typeof value !== "object" || value === null) return Object.is(value, -0) ? "-0" : String(value);
  if (parents.includes(value)) return "circular";
  if (value instanceof Date) return `Date(${value.getTime()})`;
  if (isBinary(value)) return `${value.constructor.name}(${bytesOf(value).toString("hex")})`;
  const inner = (part) => describe(part, replace, [...parents, value]);
  if (Array.isArray(value)) return `[${Array.from(value, inner).join(", ")}]`;
  const kind = Object.prototype.toString.call(value).slice("[object ".length, -1);
  const entries = Object.entries(value).map(([key, part]) => `${describe(key)}: ${inner(part)}`);
  return `${kind === "Object" ? "" : kind}{${entries.join(", ")}}`;
}

const jsonOf = (toJSON) => `() => ${describe(toJSON())}`;
