// Gives each encoded state and patch its own bytes. Colyseus passes sockets a part of a buffer that it reuses, so a frame
// that waits behind a large message is overwritten by the next one, and the client's state stays wrong. A slow save
// makes such a wait likelier, for all rooms of the process.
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

module.exports = { copyStateFrames };
