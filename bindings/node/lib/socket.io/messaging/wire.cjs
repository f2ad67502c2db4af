// Encodes adapter messages and room names as text.
//
// Broadcasts and their acknowledgements keep dates and the numbers that JSON lacks, as they do with the Redis adapter. A
// message lists these under `exact`, beside their usual JSON.
//
// Invariant: an encoded value is a single line, and a string from a client is never decoded as binary data.
"use strict";

const { createHash, randomBytes } = require("node:crypto");
const { MessageType } = require("socket.io-adapter");

/** The prefix of Base64-encoded binary data. Random, so that clients cannot forge it. */
const MARK = `#${randomBytes(12).toString("base64")}`;
/** A longer name is hashed, so that it fits a channel or a key. */
const NAME_MAX = 256;

/**
 * The parts of an object that JSON does not keep, by key. A number is the time of a `Date`, a string names a number that
 * is not finite, and a list has the parts of an inner object.
 *
 * @typedef {Array<[key: string | number, part: number | string | Exact]>} Exact
 */

/** @param {unknown} value @returns {value is ArrayBuffer | ArrayBufferView} */
const isBinary = (value) => ArrayBuffer.isView(value) || value instanceof ArrayBuffer;

/** @param {ArrayBuffer | ArrayBufferView} binary */
function markedText(binary) {
  const bytes = ArrayBuffer.isView(binary)
    ? Buffer.from(binary.buffer, binary.byteOffset, binary.byteLength)
    : Buffer.from(binary);
  return MARK + bytes.toString("base64");
}

/** One walk through a value, which prepares it for `JSON.stringify`. */
class Walk {
  hasBinary = false;

  /**
   * Returns the value with text in place of binary data. It copies only the parts that change.
   *
   * @param {any} value
   * @param {string | number} key its key in its parent
   * @param {Exact} [exact] the parent's list, if one is wanted
   * @returns {any}
   */
  prepare(value, key, exact) {
    const hasJson = typeof value?.toJSON === "function" && !isBinary(value) && !(value instanceof Date);
    const plain = hasJson ? value.toJSON(String(key)) : value;
    if (typeof plain === "number" && !Number.isFinite(plain)) exact?.push([key, String(plain)]);
    if (typeof plain !== "object" || plain === null) return value;
    if (isBinary(plain)) {
      this.hasBinary = true;
      return markedText(plain);
    }
    if (plain instanceof Date) {
      if (exact && !Number.isNaN(plain.getTime())) exact.push([key, plain.getTime()]);
      return exact ? plain : value;
    }
    /** @type {Exact | undefined} */
    const inner = exact && [];
    let copy;
    for (const name of Array.isArray(plain) ? plain.keys() : Object.keys(plain)) {
      const item = plain[name];
      if (typeof item !== "object" && (typeof item !== "number" || Number.isFinite(item))) continue;
      const changed = this.prepare(item, name, inner);
      if (Object.is(changed, item)) continue;
      copy ??= Array.isArray(plain) ? [...plain] : { ...plain };
      copy[name] = changed;
    }
    if (inner?.length) exact?.push([key, inner]);
    // JSON calls only the first `toJSON`, so the copy must not have another.
    if (typeof copy?.toJSON === "function") delete copy.toJSON;
    return copy ?? value;
  }

  /** @param {unknown} prepared */
  textOf(prepared) {
    return (this.hasBinary ? MARK : "") + JSON.stringify(prepared);
  }
}

/**
 * Encodes a value as JSON. If it contains binary data, the text starts with `MARK`, which tells the receiver this
 * process' prefix. Throws if JSON cannot represent the value.
 *
 * @param {object} value
 */
function encode(value) {
  const walk = new Walk();
  return walk.textOf(walk.prepare(value, ""));
}

/** Like `encode`, but keeps more of what clients send and receive. @param {Record<string, unknown>} message */
function encodeMessage(message) {
  if (message.type !== MessageType.BROADCAST && message.type !== MessageType.BROADCAST_ACK) return encode(message);
  const walk = new Walk();
  /** @type {Exact} */
  const exact = [];
  const data = walk.prepare(message.data, "data", exact);
  return walk.textOf({ ...message, data, exact: exact.length > 0 ? exact : undefined });
}

/** @param {string} text @returns {any} */
function decode(text) {
  if (text[0] !== "#") return JSON.parse(text);
  const mark = text.slice(0, MARK.length);
  return JSON.parse(text.slice(mark.length), (_, value) =>
    typeof value === "string" && value.startsWith(mark) ? Buffer.from(value.slice(mark.length), "base64") : value,
  );
}

/** @param {any} parent @param {Exact} exact */
function restore(parent, exact) {
  for (const [key, part] of exact) {
    if (typeof parent !== "object" || parent === null || !Object.hasOwn(parent, key)) continue;
    if (Array.isArray(part)) restore(parent[key], part);
    else parent[key] = typeof part === "number" ? new Date(part) : Number(part);
  }
}

/** @param {string} text @returns {any} */
function decodeMessage(text) {
  const message = decode(text);
  if (message?.exact) restore(message, message.exact);
  return message;
}

/** Returns a room as text. A client may choose an object that cannot be converted. @param {unknown} room */
function roomText(room) {
  try {
    return String(room);
  } catch {
    return "[object Object]";
  }
}

/** The name of a room, or of a whole namespace, in channels and keys. @param {string} nsp @param {unknown} [room] */
function nameOf(nsp, room) {
  const name = JSON.stringify(room === undefined ? [nsp] : [nsp, roomText(room)]);
  return name.length <= NAME_MAX ? name : createHash("sha256").update(name).digest("base64");
}

module.exports = { decode, decodeMessage, encode, encodeMessage, nameOf, roomText };
