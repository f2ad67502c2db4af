// Splits a state or patch that this process has just encoded into its operations, and writes patches. It reads no
// bytes from clients.
"use strict";

const SWITCH_TO_STRUCTURE = 255;
const TYPE_ID = 213;
const REPLACE = 0;
const ADD = 128;
const ADD_BY_ID = 129;
const DELETE = 64;
const CLEAR = 10;
const REVERSE = 15;
const DELETE_BY_ID = 33;
const INDEX_MASK = 63;
const NUMBER_BYTES_MAX = 9;

/**
 * One encoded change to a schema object or collection.
 *
 * @typedef {object} Operation
 * @property {Buffer} bytes the encoded operation, without any trailing type id
 * @property {number} [field] the index of the field, in a schema object
 * @property {number} [child] the id of the object that it sets
 * @property {number} [subclass] the id of that object's class, if it is not the declared one
 */
/** @typedef {{ id: number, ref: any, operations: Operation[] }} Section */
/** @typedef {import("./schema.cjs").Trees} Trees */

/** @param {Trees} trees @param {any} ref @param {Buffer} bytes @param {{ offset: number }} it @returns {Operation} */
function readOperation(trees, ref, bytes, it) {
  const { decode, Schema, MapSchema } = trees.schema;
  const start = it.offset;
  let code = bytes[it.offset++];
  let field, type, child;
  if (ref instanceof Schema) {
    [field, code] = [code & INDEX_MASK, code & ~INDEX_MASK];
    type = trees.fieldsOf(ref.constructor)[field].type;
  } else if (code !== CLEAR && code !== REVERSE) {
    decode.number(bytes, it);
    if (code & ADD && ref instanceof MapSchema) decode.string(bytes, it);
    type = trees.elementTypeOf(ref);
  }
  if (type && code !== DELETE && code !== DELETE_BY_ID) {
    const primitive = type.quantized?.wire ?? type;
    if (typeof primitive === "string") decode[primitive](bytes, it);
    else child = decode.number(bytes, it);
  }
  const operation = { bytes: bytes.subarray(start, it.offset), field, child };
  if (typeof type !== "function" || !(code & ADD) || bytes[it.offset] !== TYPE_ID) return operation;
  it.offset++;
  return { ...operation, subclass: decode.number(bytes, it) };
}

/** @param {Trees} trees @param {any} state @param {Buffer} bytes @returns {Section[]} */
function sectionsOf(trees, state, bytes) {
  /** @type {Section[]} */
  const sections = [{ id: 0, ref: state, operations: [] }];
  for (const it = { offset: 0 }; it.offset < bytes.length;) {
    const { ref, operations } = sections[sections.length - 1];
    if (bytes[it.offset] === SWITCH_TO_STRUCTURE) {
      it.offset++;
      const id = trees.schema.decode.number(bytes, it);
      sections.push({ id, ref: trees.all(state)[id]?.ref, operations: [] });
    } else if (ref) {
      operations.push(readOperation(trees, ref, bytes, it));
    } else {
      // The object is no longer in the state. Skip to the next section, as the client's decoder does.
      it.offset++;
    }
  }
  return sections.filter(({ operations }) => operations.length > 0);
}

/** Writes operations. A value is a Latin-1 string of encoded bytes, or the id of an object. */
class Patch {
  #bytes = Buffer.alloc(0);
  #end = { offset: 0 };
  /** The object of the current section. @type {number | undefined} */
  #id;

  /** @param {Trees} trees */
  constructor(trees) {
    this.encode = trees.schema.encode;
  }

  /** @param {number} count */
  #reserve(count) {
    const needed = this.#end.offset + count;
    if (needed > this.#bytes.length) this.#bytes = Buffer.concat([this.#bytes], Math.max(1024, 2 * needed));
  }

  /** @param {number} byte */
  #putByte(byte) {
    this.#reserve(1);
    this.#bytes[this.#end.offset++] = byte;
  }

  /** @param {string | number} value */
  #put(value) {
    this.#reserve(NUMBER_BYTES_MAX);
    if (typeof value === "number") this.encode.number(this.#bytes, value, this.#end);
    else for (let at = 0; at < value.length; at++) this.#putByte(value.charCodeAt(at));
  }

  /** Writes the first byte of an operation. @param {number} id @param {number} code */
  mark(id, code) {
    // After an object's id, the decoder would take the byte `TYPE_ID` for the start of a type id.
    if (id !== this.#id || code === TYPE_ID) {
      this.#putByte(SWITCH_TO_STRUCTURE);
      this.#put((this.#id = id));
    }
    this.#putByte(code);
  }

  /** @param {number} id @param {number} code @param {number} index @param {string | number} value */
  field(id, code, index, value = "") {
    this.mark(id, code | index);
    this.#put(value);
  }

  /** @param {number} id @param {number} code @param {number} index @param {string | number} value */
  element(id, code, index, value = "") {
    this.mark(id, code);
    this.#put(index);
    this.#put(value);
  }

  /** Makes the decoder close the gaps in the current array before the next operation. */
  endSection() {
    this.#id = undefined;
  }

  /** Returns what has been written, and starts again. */
  take() {
    this.endSection();
    const written = Buffer.from(this.#bytes.subarray(0, this.#end.offset));
    this.#end.offset = 0;
    return written;
  }
}

exports.ADD = ADD;
exports.ADD_BY_ID = ADD_BY_ID;
exports.CLEAR = CLEAR;
exports.DELETE = DELETE;
exports.DELETE_BY_ID = DELETE_BY_ID;
exports.INDEX_MASK = INDEX_MASK;
exports.REPLACE = REPLACE;
exports.REVERSE = REVERSE;
exports.SWITCH_TO_STRUCTURE = SWITCH_TO_STRUCTURE;
exports.TYPE_ID = TYPE_ID;
exports.Patch = Patch;
exports.sectionsOf = sectionsOf;
