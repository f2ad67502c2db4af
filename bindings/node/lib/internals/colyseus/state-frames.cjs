// Gives each encoded state and patch its own bytes. Colyseus 0.17 and early versions of 0.18 pass sockets a part of a
// buffer that they reuse, so a frame that waits behind a large message is overwritten by the next one, and the client's
// state stays wrong. A slow save makes such a wait likelier, for all rooms of the process.
"use strict";

const { intercept } = require("../intercept.cjs");

/** The prototypes that are patched already. */
const patched = new WeakSet();

/** Makes a method return a copy of its bytes. @param {any} prototype @param {string} name @param {(words: unknown[]) => boolean} isFrame */
function copyResult(prototype, name, isFrame) {
  if (!prototype?.[name] || patched.has(prototype)) return;
  patched.add(prototype);
  intercept(prototype, name, (words, next) => (isFrame(words) ? Buffer.from(next(...words)) : next(...words)));
}

/** @param {import("./core.cjs").Internals} internals */
function copyStateFrames({ core, schema }) {
  copyResult(core.SchemaSerializer?.prototype, "getFullState", () => true);
  // All clients share this copy. A call with more arguments is for a view or a full state, which is copied afterwards.
  copyResult(schema.Encoder?.prototype, "encode", (words) => words.length === 1);
}

/**
 * Returns a client's whole state while Colyseus is sending a patch. The encoder's buffer then holds the part of the patch
 * that all views share, which the remaining clients still need, and Colyseus may encode a full state into that buffer.
 *
 * @param {import("./core.cjs").Internals} internals
 * @param {import("./core.cjs").Room} room
 * @param {import("./core.cjs").Client} client
 */
function wholeStateDuringPatch(internals, room, client) {
  const { encoder } = /** @type {any} */ (internals.serializerOf(room));
  const kept = Buffer.from(encoder.sharedBuffer);
  try {
    return internals.wholeState(room, client);
  } finally {
    encoder.sharedBuffer.set(kept);
  }
}

module.exports = { copyStateFrames, wholeStateDuringPatch };
