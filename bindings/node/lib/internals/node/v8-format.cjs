// Writes the format of `v8.serialize` piece by piece, so that `v8.deserialize` reads it. V8's own writer needs the whole
// value at once, and spends most of its time on remembering each object in case it occurs again.
//
// This is version 15 of the format. Browsers store it on disk, so later versions of V8 go on reading it.
"use strict";

const { isDeepStrictEqual, types } = require("node:util");
const { deserialize, serialize } = require("node:v8");

const VERSION = 15;
const HEADER = 0xff;
const UNDEFINED = 0x5f;
const NULL = 0x30;
const TRUE = 0x54;
const FALSE = 0x46;
const INT32 = 0x49;
const DOUBLE = 0x4e;
const BIGINT = 0x5a;
const LATIN1 = 0x22;
const UTF16 = 0x63;
const BEGIN_ARRAY = 0x41;
const END_ARRAY = 0x24;
const BEGIN_RECORD = 0x6f;
const END_RECORD = 0x7b;
const BEGIN_MAP = 0x3b;
const END_MAP = 0x3a;
const BEGIN_SET = 0x27;
const END_SET = 0x2c;
const DATE = 0x44;
const EARLIER_OBJECT = 0x5e;
/** Node.js writes views itself: this tag, the number of the view's class, and the bytes. */
const HOST_OBJECT = 0x5c;

/** The most bytes of a tag with its numbers. */
const TAG_BYTES_MAX = 16;
/** A longer string is copied by native code. */
const SHORT_STRING = 64;
/** The most bytes of a short key with a number. */
const FIELD_BYTES_MAX = SHORT_STRING + 2 * TAG_BYTES_MAX;
/** A range of this length becomes a piece of the result as it is, which spares a copy. */
const LONG_RANGE = 2_048;
const DEPTH_MAX = 64;
const DIGITS_MAX = 64;
const FIRST_BYTES = 64 * 1024;
const SPARE_BYTES_MAX = 4 * 2 ** 20;
const WIDE = /[\u0100-\uffff]/;

/** The memory of the last encoder that has finished. @type {Buffer | undefined} */
let spare;

/** Node.js' number for each class of views, by its prototype. @type {Map<object, number> | undefined} */
let viewNumbers;

/** @param {object} prototype */
function numberOfView(prototype) {
  if (!viewNumbers) {
    const classes = [
      Int8Array,
      Uint8Array,
      Int16Array,
      Uint16Array,
      Int32Array,
      Uint32Array,
      Float32Array,
      Float64Array,
    ];
    const samples = [Buffer.alloc(0), ...classes.map((Class) => new Class(0))];
    viewNumbers = new Map(samples.map((sample) => [Object.getPrototypeOf(sample), Number(serialize(sample).at(-2))]));
  }
  return viewNumbers.get(prototype);
}

/** The method by which a part of a value writes itself. It gets the encoder. */
const ENCODE = Symbol("encode");

/**
 * Writes a tag and the 32 bits of a number, and returns where they end. It may overwrite two bytes beyond that, because
 * one wide store is much faster than several narrow ones.
 *
 * @param {DataView} view
 * @param {number} at
 * @param {number} tag
 * @param {number} number
 */
function putTag(view, at, tag, number) {
  if (number >>> 14 !== 0) return putLongTag(view, at, tag, number);
  const more = number > 0x7f ? 1 : 0;
  view.setInt32(at, tag | ((number & 0x7f) << 8) | (more << 15) | ((number >> 7) << 16), true);
  return at + 2 + more;
}

/** @param {DataView} view @param {number} at @param {number} tag @param {number} number */
function putLongTag(view, at, tag, number) {
  view.setUint8(at++, tag);
  for (; number >>> 7 !== 0; number >>>= 7) view.setUint8(at++, number | 0x80);
  view.setUint8(at, number);
  return at + 1;
}

/** @param {DataView} view @param {number} at @param {number} number */
function putNumber(view, at, number) {
  const whole = number | 0;
  if (whole === number && !Object.is(number, -0)) return putTag(view, at, INT32, (whole << 1) ^ (whole >> 31));
  view.setUint8(at, DOUBLE);
  view.setFloat64(at + 1, number, true);
  return at + 9;
}

/**
 * Writes a string if it is short and has only Latin-1, and returns where it ends. Otherwise returns 0.
 *
 * @param {DataView} view
 * @param {number} at
 * @param {string} text
 */
function putShortString(view, at, text) {
  const { length } = text;
  if (length > SHORT_STRING) return 0;
  view.setUint16(at, LATIN1 | (length << 8), true);
  for (let index = 0; index < length; index++) {
    const code = text.charCodeAt(index);
    if (code > 0xff) return 0;
    view.setUint8(at + 2 + index, code);
  }
  return at + 2 + length;
}

/** @param {DataView} view @param {number} at @param {number} length */
function putEndOfArray(view, at, length) {
  view.setUint8(at, END_ARRAY);
  // The 0 counts the fields beside the elements.
  return putTag(view, at + 1, 0, length);
}

/** Stands for the array `[index]`, with an index below 2³¹. */
class Indexed {
  /** @param {number} index */
  constructor(index) {
    this.index = index;
  }
}

/** @param {DataView} view @param {number} at @param {Indexed} indexed */
function putIndexed(view, at, { index }) {
  view.setUint16(at, BEGIN_ARRAY | (1 << 8), true);
  const end = putTag(view, at + 2, INT32, index << 1);
  view.setInt32(end, END_ARRAY | (1 << 16), true);
  return end + 3;
}

/**
 * The bytes of a value with gaps. Each step has up to four of them as one `word`, and may end in a gap.
 *
 * @typedef {Array<{ word: number, length: number, hasGap: boolean }>} Template
 */

class Encoder {
  length = 0;
  #isComplete = true;
  /** The limit for `length`. */
  #bytesMax;
  #bytes = spare ?? Buffer.allocUnsafeSlow(FIRST_BYTES);
  #view = new DataView(this.#bytes.buffer);
  #capacity = this.#bytes.length;
  /** During `finish`, the result up to `#pieceStart`. @type {Uint8Array[] | undefined} */
  #pieces;
  #pieceStart = 0;

  constructor(bytesMax = Infinity) {
    this.#bytesMax = bytesMax;
    spare = undefined;
  }

  /** Notes that there will be no result. */
  giveUp() {
    this.#isComplete = false;
  }

  /** Returns whether `count` more bytes fit, and otherwise gives up. @param {number} count */
  admits(count) {
    if (this.length + count > this.#bytesMax) this.giveUp();
    return this.#isComplete;
  }

  /** Adds bytes to the result without copying them. @param {Uint8Array} piece */
  #addPiece(piece) {
    this.#pieces?.push(this.#bytes.subarray(this.#pieceStart, this.length), piece);
    this.#pieceStart = this.length;
    this.#bytesMax -= piece.length;
  }

  /** Makes space for a tag and `count` further bytes. @param {number} count */
  #reserve(count) {
    if (this.length + count + TAG_BYTES_MAX > this.#capacity) this.#grow(count);
  }

  /** @param {number} count */
  #grow(count) {
    const bytes = Buffer.allocUnsafeSlow(2 * this.#capacity + count);
    this.#bytes.copy(bytes, 0, 0, this.length);
    this.#bytes = bytes;
    this.#view = new DataView(bytes.buffer);
    this.#capacity = bytes.length;
  }

  /** @param {number} tag */
  #tag(tag) {
    this.#reserve(0);
    this.#bytes[this.length++] = tag;
  }

  /** @param {number} tag @param {number} number */
  #tagWith(tag, number) {
    this.#reserve(0);
    this.length = putTag(this.#view, this.length, tag, number);
  }

  /** @param {number} length */
  beginArray(length) {
    this.#tagWith(BEGIN_ARRAY, length);
  }

  /** @param {number} length */
  endArray(length) {
    this.#reserve(0);
    this.length = putEndOfArray(this.#view, this.length, length);
  }

  /** Refers to an object of the result. They are numbered from 0, in the order in which they begin. @param {number} id */
  earlierObject(id) {
    this.#tagWith(EARLIER_OBJECT, id);
  }

  /** During `finish`, adds a range of the earlier bytes to the result. @param {number} start @param {number} end */
  repeat(start, end) {
    if (end - start >= LONG_RANGE) return this.#addPiece(this.#bytes.subarray(start, end));
    this.#reserve(end - start);
    this.#bytes.copyWithin(this.length, start, end);
    this.length += end - start;
  }

  /** @param {number} number */
  #number(number) {
    this.#reserve(0);
    this.length = putNumber(this.#view, this.length, number);
  }

  /** @param {string} text */
  #string(text) {
    this.#reserve(SHORT_STRING);
    const end = putShortString(this.#view, this.length, text);
    if (end > 0) this.length = end;
    else this.#otherString(text);
  }

  /** @param {string} text */
  #otherString(text) {
    const { length } = text;
    if (!this.admits(length)) return;
    const isWide = WIDE.test(text);
    const count = isWide ? 2 * length : length;
    this.#reserve(count);
    this.#tagWith(isWide ? UTF16 : LATIN1, count);
    this.length += this.#bytes.write(text, this.length, count, isWide ? "utf16le" : "latin1");
  }

  /** @param {bigint} number */
  #bigint(number) {
    const digits = [];
    for (let rest = number < 0n ? -number : number; rest > 0n; rest >>= 64n) {
      // Each shift copies the rest, which would take long for a huge number.
      if (digits.push(BigInt.asUintN(64, rest)) > DIGITS_MAX) return this.giveUp();
    }
    this.#reserve(8 * digits.length);
    this.#tagWith(BIGINT, 16 * digits.length + Number(number < 0n));
    for (const digit of digits) this.length = this.#bytes.writeBigUInt64LE(digit, this.length);
  }

  /** Writes the first `length` elements of a list as an array. @param {unknown[]} list @param {number} length */
  array(list, length, depth = 0) {
    // Most of a save is numbers in arrays, so this loop writes those itself, with its state in variables.
    this.#reserve(0);
    let view = this.#view;
    let limit = this.#capacity - TAG_BYTES_MAX;
    let end = putTag(view, this.length, BEGIN_ARRAY, length);
    for (let at = 0; at < length; at++) {
      const element = list[at];
      if (typeof element === "number" && end <= limit) {
        end = putNumber(view, end, element);
      } else if (element === undefined && !(at in list)) {
        return this.giveUp();
      } else if (element === undefined && end <= limit) {
        view.setUint8(end++, UNDEFINED);
      } else if (element instanceof Indexed && end <= limit) {
        end = putIndexed(view, end, element);
      } else {
        this.length = end;
        this.value(element, depth + 1);
        if (!this.admits(0)) return;
        end = this.length;
        view = this.#view;
        limit = this.#capacity - TAG_BYTES_MAX;
      }
    }
    this.length = end;
    this.endArray(length);
  }

  /** Prepares to write many values that differ only in some parts. @param {(gap: object) => unknown} make returns the value, with `gap` for those */
  templateOf(make) {
    const start = this.length;
    /** @type {Template} */
    const steps = [];
    const cut = (hasGap = false) => {
      this.#reserve(0);
      for (let at = start; at === start || at < this.length; at += 4) {
        const length = Math.min(4, this.length - at);
        steps.push({ word: this.#view.getInt32(at, true), length, hasGap: hasGap && at + 4 >= this.length });
      }
      this.length = start;
    };
    this.value(make({ [ENCODE]: () => cut(true) }));
    cut();
    return steps;
  }

  /**
   * Writes a template, and fills its gaps with consecutive cells of a table.
   *
   * @param {Template} steps
   * @param {{ numbers: Float64Array, others: unknown[] }} table NaN in `numbers` stands for the value in `others`
   * @param {number} cell
   */
  fill(steps, { numbers, others }, cell) {
    const bytesMax = steps.length * TAG_BYTES_MAX;
    this.#reserve(bytesMax);
    let view = this.#view;
    let end = this.length;
    for (let at = 0; at < steps.length; at++) {
      const { word, length, hasGap } = steps[at];
      if (length > 0) view.setInt32(end, word, true);
      end += length;
      if (hasGap === false) continue;
      const number = numbers[cell++];
      if (Number.isNaN(number)) {
        this.length = end;
        this.value(others[cell - 1]);
        this.#reserve(bytesMax);
        view = this.#view;
        end = this.length;
      } else {
        end = putNumber(view, end, number);
      }
    }
    this.length = end;
  }

  /**
   * Writes a tree of primitives, arrays, plain objects, those of `builtIn`, and objects with `ENCODE`. An object that occurs twice is
   * written twice, and an array has only its elements.
   *
   * @param {any} value
   */
  value(value, depth = 0) {
    if (typeof value === "string") this.#string(value);
    else if (typeof value !== "object" || value === null) this.#primitive(value);
    else this.object(value, depth);
  }

  /** @param {any} object @param {number} depth */
  object(object, depth) {
    if (depth > DEPTH_MAX) this.giveUp();
    else if (Array.isArray(object)) this.array(object, object.length, depth);
    else if (object instanceof Indexed) this.array([object.index], 1);
    else if (object[ENCODE]) object[ENCODE](this);
    else if (Object.getPrototypeOf(object) === Object.prototype) this.record(object, depth);
    else this.builtIn(object, depth);
  }

  /** @param {unknown} value */
  #primitive(value) {
    if (typeof value === "number") this.#number(value);
    else if (typeof value === "boolean") this.#tag(value ? TRUE : FALSE);
    else if (value === undefined) this.#tag(UNDEFINED);
    else if (value === null) this.#tag(NULL);
    else if (typeof value === "bigint") this.#bigint(value);
    else this.giveUp();
  }

  /** Writes the enumerable fields of an object. @param {any} object @param {number} depth */
  record(object, depth) {
    let count = 0;
    this.#tag(BEGIN_RECORD);
    let view = this.#view;
    let limit = this.#capacity - FIELD_BYTES_MAX;
    let end = this.length;
    // V8 reads the fields fastest in a loop of just this form. As in `array`, it writes the commonest ones itself.
    for (const key in object) {
      if (!Object.prototype.hasOwnProperty.call(object, key)) continue;
      const value = object[key];
      const keyEnd = end <= limit ? putShortString(view, end, key) : 0;
      count++;
      if (keyEnd > 0 && typeof value === "number") {
        end = putNumber(view, keyEnd, value);
        continue;
      }
      this.length = keyEnd || end;
      if (keyEnd === 0) this.#otherString(key);
      this.value(value, depth + 1);
      if (!this.admits(0)) return;
      end = this.length;
      view = this.#view;
      limit = this.#capacity - FIELD_BYTES_MAX;
    }
    this.length = end;
    this.#tagWith(END_RECORD, count);
  }

  /** Writes a map, a set, a date or a common typed array. @param {any} object @param {number} depth */
  builtIn(object, depth) {
    const prototype = Object.getPrototypeOf(object);
    const isMap = prototype === Map.prototype && types.isMap(object);
    if (isMap || (prototype === Set.prototype && types.isSet(object))) {
      let count = 0;
      this.#tag(isMap ? BEGIN_MAP : BEGIN_SET);
      for (const entry of /** @type {Iterable<any>} */ (object)) {
        this.value(isMap ? entry[0] : entry, depth + 1);
        if (isMap) this.value(entry[1], depth + 1);
        count += isMap ? 2 : 1;
        if (!this.admits(0)) return;
      }
      this.#tagWith(isMap ? END_MAP : END_SET, count);
    } else if (prototype === Date.prototype && types.isDate(object)) {
      this.#tag(DATE);
      this.length = this.#bytes.writeDoubleLE(Date.prototype.getTime.call(object), this.length);
    } else {
      this.#typedArray(object, ArrayBuffer.isView(object) ? numberOfView(prototype) : undefined);
    }
  }

  /** @param {ArrayBufferView} view @param {number | undefined} number that of its class */
  #typedArray(view, number) {
    if (number === undefined || !this.admits(view.byteLength)) return this.giveUp();
    const bytes = new Uint8Array(view.buffer, view.byteOffset, view.byteLength);
    this.#tag(HOST_OBJECT);
    this.#tagWith(number, bytes.length);
    if (this.#pieces && bytes.length >= LONG_RANGE) return this.#addPiece(bytes);
    this.#reserve(bytes.length);
    this.#bytes.set(bytes, this.length);
    this.length += bytes.length;
  }

  /**
   * Returns the serialized form of a value in pieces, or undefined if the encoder has given up. Earlier bytes are a part
   * of it only through `repeat`. The next encoder overwrites the pieces, and this one must not be used again.
   *
   * @param {unknown} value
   */
  finish(value) {
    this.#pieces = [];
    this.#pieceStart = this.length;
    this.#tagWith(HEADER, VERSION);
    this.value(value);
    if (this.#capacity <= SPARE_BYTES_MAX) spare = this.#bytes;
    this.#pieces.push(this.#bytes.subarray(this.#pieceStart, this.length));
    return this.admits(0) ? this.#pieces : undefined;
  }
}

/** @type {boolean | undefined} */
let isReadable;

/** Returns whether this runtime reads what `Encoder` writes. Bun has another format, and so has a big-endian machine. */
function canEncode() {
  if (isReadable !== undefined) return isReadable;
  const primitives = [undefined, null, true, false, -300, 0.1, -(2n ** 70n), "é", "€"];
  try {
    const pieces = new Encoder().finish([{ primitives }, new Map([[1, Buffer.from("a")]]), Uint8Array.of(2)]);
    const [record, map, view] = deserialize(Buffer.concat(pieces ?? []));
    isReadable = isDeepStrictEqual([...record.primitives, String(map.get(1)), String(view)], [...primitives, "a", "2"]);
  } catch {
    isReadable = false;
  }
  return isReadable;
}

exports.ENCODE = ENCODE;
exports.Encoder = Encoder;
exports.Indexed = Indexed;
exports.canEncode = canEncode;
