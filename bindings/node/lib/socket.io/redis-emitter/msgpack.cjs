// Reads MessagePack, in which the Redis emitters of Socket.IO send their packets.
// Invariant: time and memory are bounded by the length of the input, whatever lengths it claims.
"use strict";

const { randomUUID } = require("node:crypto");
const { decode, decodeTimestampExtension } = require("@msgpack/msgpack");

const DEPTH_MAX = 256;
const TIMESTAMP = -1;
/** The tags of the extensions whose length is fixed. */
const [FIXED_FIRST, FIXED_LAST] = [0xd4, 0xd8];
/** The library refuses these keys, but a game's data may have them. So they are decoded with `ESCAPE` before them. */
const RESERVED = ["__proto__", "constructor", "prototype"];
const ESCAPE = randomUUID();

/**
 * Older emitters use the type 0 for `undefined`, a `Date` and an `ArrayBuffer`. Only the last has no fixed length.
 *
 * @param {Buffer} bytes the whole input
 * @param {Uint8Array} data a part of it
 * @param {number} type
 */
function decodeExtension(bytes, data, type) {
  if (type === TIMESTAMP) return decodeTimestampExtension(data);
  if (type !== 0) throw new RangeError(`the MessagePack has the unknown extension ${type}`);
  const start = data.byteOffset - bytes.byteOffset;
  const tag = bytes[start - 2];
  const isFixed = tag >= FIXED_FIRST && tag <= FIXED_LAST && data.length === 2 ** (tag - FIXED_FIRST);
  if (!isFixed) return data;
  return data.length === 8 ? new Date(Number(bytes.readBigInt64BE(start))) : undefined;
}

/** Returns a copy of decoded data whose keys have no `ESCAPE`. @param {any} value @returns {any} */
function unescapeKeys(value) {
  if (Array.isArray(value)) return value.map(unescapeKeys);
  if (value?.constructor !== Object) return value;
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key.replace(ESCAPE, ""), unescapeKeys(item)]));
}

/**
 * Decodes one MessagePack value. Throws if the input is invalid, truncated, or has trailing bytes.
 *
 * @param {Buffer} bytes
 * @returns {any}
 */
function unpack(bytes) {
  let hasEscapes = false;
  const value = decode(bytes, {
    maxDepth: DEPTH_MAX,
    maxArrayLength: bytes.length,
    maxMapLength: bytes.length,
    maxStrLength: bytes.length,
    maxBinLength: bytes.length,
    maxExtLength: bytes.length,
    extensionCodec: { tryToEncode: () => null, decode: (data, type) => decodeExtension(bytes, data, type) },
    keyDecoder: {
      canBeCached: () => true,
      decode(_, start, length) {
        const key = bytes.toString("utf8", start, start + length);
        if (!RESERVED.includes(key)) return key;
        hasEscapes = true;
        return ESCAPE + key;
      },
    },
  });
  return hasEscapes ? unescapeKeys(value) : value;
}

module.exports = { unpack };
