// The frames between a movable room and a reliable client. This comment is the whole protocol, for authors of Colyseus
// SDKs who want to offer `reliable`. `bindings/node/client.js` implements it for JavaScript, and `delivery.cjs`
// explains the design.
//
// # Layout
//
// Each frame is one binary WebSocket message. Its first byte is 7, which Colyseus 0.17 and 0.18 ignore. The second byte
// is its kind, and the fields follow as big-endian 64-bit floats. Ignore a frame whose kind you do not know. The server
// also ignores a frame with a field that is negative or above 2^53 - 1.
//
// An *input* is a client's frame of Colyseus that begins with 12 (leave), 13 (data), 17 (bytes) or 21 (request). Inputs
// are sent unchanged, and both sides count them from 1. A *message* is a server's frame of Colyseus that begins with
// 13, 17 or 22 (response).
//
// Inputs have no envelope for three reasons. A server without support for this protocol must understand each input. An
// envelope could take an input over the transport's `maxPayload`. And in a rollback, quorate 0.6 must be able to handle
// the buffered inputs that it gets with a room.
//
// The client sends these frames:
//
//   name    kind  fields              meaning
//   HELLO   1     page                The next input has the number 1. `page` is a random integer from 1 to 2^48,
//                                     which is new for each room object of the SDK.
//   REPEAT  2     number, time, seen  The next input is a repeated one, and has this number. `time` and `seen` are
//                                     the last time and the last message number that the client had received when
//                                     the game sent the input. If the game sent it during a replay, they are at
//                                     least those of the last message that the room had yet to send again.
//   READY   3     number              All inputs have been repeated, and the next input has this number.
//   SEEN    4     number              The client has the messages up to this one. Send it within a second of a
//                                     message, or after 16 KiB of messages if that comes first.
//
// The server sends these frames:
//
//   name      kind  fields                 meaning
//   WELCOME   11    handled, seen, copy,   The room has the inputs up to `handled`, and its messages continue after
//                   crashes                `seen`. `copy` changes with each restore of the room. `crashes` is 1 at
//                                          the player's first return after a crash, and otherwise 0.
//   MESSAGE   12    time, number, handled  A message follows the fields. Drop it unless `number` is above that of
//                                          the last one. `time` is the room's time, and `handled` is the last input
//                                          that the room had handled before it sent the message.
//   STATE     13    time                   A state or a patch of Colyseus follows the field.
//   SAFE      14    input, message         No crash can undo this input, this message or earlier ones, so the client
//                                          can forget them.
//   ANSWERED  15    number                 This input has made the room send a message to any player. It is sent
//                                          only between a reconnection and REPLAYED.
//   REPLAYED  16    handled                The room has handled all repeated inputs, and a second has passed.
//
// A client's frames of these kinds count towards `maxMessagesPerSecond` only if it sends more than the protocol needs:
// four on each connection, one for each repeated input, and one for each message.
//
// # Joining
//
// Send HELLO right after you confirm Colyseus' JOIN_ROOM, also after a page reload. Do not wait for WELCOME, because a
// server without support never sends it. Keep each input until SAFE covers it. Keep at most 512 KiB of inputs, and
// count 100 more bytes for each. Ordinary frames of Colyseus can arrive at any time.
//
// # Reconnecting
//
// 1. Add `reliable=PAGE-SEEN` to the query of the URL, where SEEN is the number of the last message, or 0. Send no
//    input yet.
// 2. A server with support sends WELCOME before JOIN_ROOM. Take its `seen` as the number of your last message.
// 3. Confirm JOIN_ROOM. Send each input above `handled`, in order and each after a REPEAT. Then send READY.
//
// There are four special cases:
//
// - If no WELCOME has come, send only the inputs that you have never sent, without REPEAT or READY. Such a server
//   applies its rate limit to them, so `client.js` leaves out the older ones beyond the SDK's `maxEnqueuedMessages`.
// - If `handled` is negative, a server without support has had the room, and may have handled any input. Forget the
//   inputs that you have sent, unless you have done so for this same negative number before. Repeat the others.
// - If you have sent an input above `handled` to another `copy`, add `crashes` to a count that you keep for that input.
//   When the count reaches 8, give the input up, because it may be the cause of the crashes. Only the oldest inputs can
//   be left out, since the server reads only the first `number` and counts on from there.
// - If the room or the seat is gone, you may receive the last messages and the close code without a JOIN_ROOM. The
//   cluster keeps them for five minutes.
//
// # Messages after a crash
//
// If `seen` in WELCOME is below the number of your last message, a crash has set the room back, and it may send the
// messages above `seen` again. This is called a *replay*, and does not happen with held output. A client may simply
// deliver all these messages. To drop those that the player has already seen:
//
// 1. Keep each message until SAFE covers it, together with the number of the last input that was sent before it
//    arrived.
// 2. Drop a new message if it equals the next of the messages that the crash has undone, and its `handled` is not above
//    the input number that you kept with that message. At the first message that differs, stop comparing.
// 3. At REPLAYED, check whether the room may have ignored an answer of the player. That is so if the state never came
//    back to what it was before the crash, and an input up to `handled` got no ANSWERED. Types of input that are sent 8
//    times a second do not count. If there is such an input, deliver each dropped message that came before the last
//    such input and is the latest message of its type.
"use strict";

/** The first byte, which Colyseus ignores. The second is the kind, and the fields follow as 64-bit floats. */
const QUORATE = 7;
const [HELLO, REPEAT, READY, SEEN] = [1, 2, 3, 4];
const [WELCOME, MESSAGE, STATE, SAFE, ANSWERED, REPLAYED] = [11, 12, 13, 14, 15, 16];
const FIELD_COUNTS = { [HELLO]: 1, [REPEAT]: 3, [READY]: 1, [SEEN]: 1 };
// The first bytes of Colyseus' own frames. Its states may have flags in the bits above `CODE_MASK`.
const [JOIN, LEAVE, DATA, FULL_STATE, PATCH, BYTES, PING, REQUEST, RESPONSE] = [10, 12, 13, 14, 15, 17, 18, 21, 22];
const CODE_MASK = 31;

/** @param {Uint8Array} bytes */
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
