// Recognizes the pools from which Node.js cuts small Buffers. The rest of a pool is unrelated data of the process.
"use strict";

const { isMarkedAsUntransferable } = require("node:worker_threads");

/** Node.js allocates more than `Buffer.poolSize`, so that it can align a pool. It needs 64 bytes for that. */
const PADDING_MAX = 4_096;

/** The sizes that pools have had. A program may change `Buffer.poolSize`, and the earlier pools stay in use. */
const sizes = new Set([Buffer.allocUnsafe(1).buffer.byteLength]);

/** Returns whether some memory is a pool. An addon's memory has the same mark, so the size counts too. @param {ArrayBufferLike} memory */
function isPool(memory) {
  if (!isMarkedAsUntransferable?.(memory)) return false;
  const padding = memory.byteLength - Buffer.poolSize;
  if (padding >= 0 && padding <= PADDING_MAX) sizes.add(memory.byteLength);
  return sizes.has(memory.byteLength);
}

/** Returns a copy that may be kept for long, because it does not keep a pool alive. @param {Uint8Array} bytes */
const copyOutsidePool = (bytes) => Buffer.from(new Uint8Array(bytes).buffer);

module.exports = { copyOutsidePool, isPool };
