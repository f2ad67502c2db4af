// The values from which the seeded comparison draws ids, keys, filters, metadata and messages, and its random source.
// Invariant: each process draws equal values from the same seed, so no value ever has to be sent between them.

/** Returns the first and the last seed of the option `--seeds`. */
export function parseSeeds(text) {
  const [, first, last = first] = /^(\d+)(?:-(\d+))?$/.exec(text) ?? [];
  if (!(Number(first) <= Number(last))) throw new Error("--seeds takes one seed, or a range such as 1-2000");
  return [Number(first), Number(last)];
}

/** Returns a random source that depends only on `seed`. */
export function randomSource(seed) {
  let state = Math.imul(seed, 0x9e3779b1);
  const next = () => {
    state = (state + 0x7f4a7c15) | 0;
    const mixed = Math.imul(state ^ (state >>> 16), 0x85ebca6b);
    const again = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
    return ((again ^ (again >>> 16)) >>> 0) / 2 ** 32;
  };
  const below = (limit) => Math.floor(next() * limit);
  const pick = (list) => list[below(list.length)];
  return {
    below,
    pick,
    chance: (share) => next() < share,
    /** Returns `least` to `most` results of `draw`. */
    several: (least, most, draw) => Array.from({ length: least + below(most - least + 1) }, (_, at) => draw(at)),
    /** Calls one of the functions in `[weight, function]` pairs. */
    oneOf: (...choices) => pick(choices.flatMap(([weight, draw]) => Array(weight).fill(draw)))(),
  };
}

/** Behaves like the id of a document in a database. */
class ObjectId {
  toString = () => "65f1c0de";
  toJSON = () => "65f1c0de";
}

function circular() {
  const object = {};
  object.self = object;
  return object;
}

export const ORDINARY = ["a", "b", "duo", 0, 1, 2, 10, true, false];

export const NUMBERS = [
  ...[-0, -1, 0.1 + 0.2, 1.5, 482913, 2 ** 31, 2 ** 53, -(2 ** 53) - 2, 2 ** 63, 1e20, 1e21, 1e-7, 5e-324],
  ...[Number.MAX_VALUE, NaN, Infinity, -Infinity],
];

/** Text that reads as a number or as another value, or nearly. */
const LOOKALIKES = [
  ...["0", "1", "2", "10", "007", "-0", "1.0", " 2 ", "\u00852", "\ufeff2", "0x10", "1e3", "1_0", "482913"],
  ...["9223372036854775807", "NaN", "Infinity", "null", "undefined", "true", "[object Object]", "1,2", '{"a":1}'],
];

export const TEXTS = [
  ...[
    "",
    " ",
    "A",
    "\0",
    "a\0b",
    "\r\n",
    "\t",
    '"',
    "'",
    "\\",
    "\\u0041",
    "*",
    "a?",
    "[a",
    "^a$",
    "(.+)",
    "a,1",
    "a:b",
  ],
  ...[
    "ä",
    "a\u0308",
    "\u2028",
    "\uff5e",
    "😀",
    "\ufffd",
    "\ud83d",
    "\ud83e",
    "\ude00",
    "cut \ud83d",
    "x".repeat(3_000),
  ],
  ...LOOKALIKES,
];

/** The names of properties that JavaScript's own objects have. */
export const BUILT_IN_NAMES = ["__proto__", "constructor", "toString", "length", "0"];

const others = () => [
  ...[undefined, null, 10n, 2n ** 64n, Symbol("symbol"), () => 1, /a+/, new Date(86_400_000), new Date(NaN)],
  ...[[], [2], [10], ["a"], [1, 2], [[1], [null, "b"]], [{}], ["\ud83d"], [undefined], new Map([[1, 2]]), new Set([1])],
  ...[{}, { a: 1 }, { a: { b: [1, { c: null }] } }, JSON.parse('{"__proto__":{"a":1}}'), Object.create(null)],
  ...[{ toJSON: () => 2 }, { toJSON: () => undefined }, { toString: () => "a" }, { valueOf: () => 1 }, { toString: 1 }],
  ...[Buffer.from("a"), Buffer.from([0xff, 0]), Buffer.alloc(0), new Uint8Array([97]), new ObjectId(), circular()],
  Object("a"),
];

/** Returns a value of any kind. */
export const drawValue = (random) =>
  random.oneOf(
    [4, () => random.pick(ORDINARY)],
    [2, () => random.pick(NUMBERS)],
    [3, () => random.pick(TEXTS)],
    [3, () => random.pick(others())],
  );

/** Returns a few values, which are often of one kind, so that searches have to tell similar ones apart. */
export const drawPool = (random) =>
  random.oneOf(
    [6, () => random.several(3, 5, () => drawValue(random))],
    [1, () => random.several(3, 5, () => random.pick(NUMBERS))],
    [1, () => random.several(3, 5, () => random.pick([...LOOKALIKES, 1, 2, 16]))],
    [1, () => random.several(3, 5, () => random.pick(TEXTS.filter((text) => /[\u0080-\uffff]/.test(text))))],
    [1, () => random.several(3, 5, () => random.pick([...others().filter(Array.isArray), 3, "a"]))],
  );

/** Returns whether `convert` takes a value without throwing. */
export function survives(convert, value) {
  try {
    convert(value);
    return true;
  } catch {
    return false;
  }
}
