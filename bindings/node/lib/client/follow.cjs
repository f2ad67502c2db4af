// Implements `follow`: an async iterator over the changes to a replicated hash or set.
//
// Invariant: the addon is asked for changes only when the reader has taken all earlier ones, so nothing piles up here.
"use strict";

/** @typedef {string | Buffer} Word */
/** @typedef {import("../../index").Change<Word>} Change */

/**
 * @param {[Word | null, any]} item A change as `src/follow.rs` encodes it.
 * @returns {Change}
 */
function decode([field, value]) {
  if (field !== null) return value === null ? { type: "removed", field } : { type: "set", field, value };
  const entries = new Map();
  for (let at = 0; at < value.length; at += 2) entries.set(value[at], value[at + 1]);
  return { type: "snapshot", entries };
}

/**
 * Returns the changes of `key`. Following begins with the first call of `next`.
 *
 * @param {any} shared
 * @param {string | Uint8Array} key
 * @param {{ buffers?: boolean, signal?: AbortSignal }} options
 * @returns {AsyncIterableIterator<Change>}
 */
function followKey(shared, key, { buffers, signal }) {
  if (signal !== undefined && typeof signal?.addEventListener !== "function")
    throw new TypeError("signal must be an AbortSignal");
  /** @type {{ read(call: number): void, close(): void } | undefined} */
  let native;
  let isClosed = false;

  function close() {
    isClosed = true;
    native?.close();
    signal?.removeEventListener("abort", close);
  }

  async function* changes() {
    if (signal?.aborted) return;
    signal?.addEventListener("abort", close);
    const wasRunning = !shared.left;
    try {
      await shared.ask((/** @type {number} */ call) => (native = shared.native.follow(call, key, Boolean(buffers))));
      while (!isClosed) {
        const batch = await shared.ask((/** @type {number} */ call) => native?.read(call));
        if (batch === null) return;
        for (let at = 0; at < batch.length && !isClosed; at += 1) yield decode(batch[at]);
      }
    } catch (error) {
      // If the node leaves its cluster during the iteration, a call may reject. End the iteration normally in that
      // case.
      if (!(wasRunning && shared.left)) throw error;
    } finally {
      close();
    }
  }

  const generator = changes();
  const finish = generator.return.bind(generator);
  // Close the native reader first. A generator queues `return` behind a pending `next`, so `return` would otherwise
  // wait until the key changes.
  generator.return = (value) => {
    close();
    return finish(value);
  };
  return generator;
}

module.exports = { followKey };
