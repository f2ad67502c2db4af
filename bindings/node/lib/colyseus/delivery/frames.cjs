// The frames between a movable room and a reliable client. `docs/reference/reliable-protocol.md` specifies the protocol
// for authors of Colyseus SDKs. `bindings/node/client.js` implements it for JavaScript, and `delivery.cjs` explains the
// design.
"use strict";

/** The first byte, which Colyseus ignores. The second is the kind, and the fields follow as 64-bit floats. */
const QUORATE = 7;
/** The kinds of a client's frames. */
const [HELLO, REPEAT, READY, SEEN] = [1, 2, 3, 4];
/** The kinds of the server's frames. */
const [WELCOME, MESSAGE, STATE, SAFE, ANSWERED, REPLAYED] = [11, 12, 13, 14, 15, 16];
const FIELD_COUNTS = { [HELLO]: 1, [REPEAT]: 3, [READY]: 1, [SEEN]: 1 };
// The first bytes of Colyseus' own frames. Its states may have flags in the bits above `CODE_MASK`.
const [JOIN, LEAVE, DATA, FULL_STATE, PATCH, BYTES, PING, REQUEST, RESPONSE] = [10, 12, 13, 14, 15, 17, 18, 21, 22];
const CODE_MASK = 31;

/**
 * Inputs have no envelope, and both sides count them instead. A server without support for this protocol must understand
 * each input, and an envelope could take one over the transport's `maxPayload`.
 *
 * @param {Uint8Array} bytes
 */
const isInput = ({ 0: code }) => code === DATA || code === BYTES || code === REQUEST || code === LEAVE;
/** @param {Uint8Array} bytes */
const isMessage = ({ 0: code }) => code === DATA || code === BYTES || code === RESPONSE;
/** @param {Uint8Array} bytes */
const isState = ({ 0: code }) => (code & CODE_MASK) === PATCH || (code & CODE_MASK) === FULL_STATE;

/** @param {number} kind @param {number[]} fields @param {ArrayLike<number>} [inner] a frame of Colyseus */
function encode(kind, fields, inner = []) {
  const bytes = Buffer.allocUnsafe(2 + 8 * fields.length + inner.length);
  bytes[0] = QUORATE;
  bytes[1] = kind;
  fields.forEach((field, at) => bytes.writeDoubleBE(field, 2 + 8 * at));
  bytes.set(inner, 2 + 8 * fields.length);
  return bytes;
}

/** Returns the kind and the fields of a client's frame, or nothing if it is unknown or invalid. @param {Buffer} bytes */
function decode(bytes) {
  const length = FIELD_COUNTS[bytes[1]];
  if (!length || bytes.length < 2 + 8 * length) return [];
  const fields = Array.from({ length }, (_, at) => bytes.readDoubleBE(2 + 8 * at));
  return fields.every((field) => field >= 0 && field <= Number.MAX_SAFE_INTEGER) ? [bytes[1], ...fields] : [];
}

/** Reads the parameter `reliable` of a reconnection's URL. @param {string | null} text */
function parseReturn(text) {
  const [, page, seen] = /^(\d{1,15})-(\d{1,15})$/.exec(text ?? "") ?? [];
  return page ? { page: Number(page), seen: Number(seen) } : undefined;
}

module.exports = {
  ANSWERED,
  HELLO,
  JOIN,
  LEAVE,
  MESSAGE,
  PING,
  QUORATE,
  READY,
  REPEAT,
  REPLAYED,
  SAFE,
  SEEN,
  STATE,
  WELCOME,
  decode,
  encode,
  isInput,
  isMessage,
  isState,
  parseReturn,
};
