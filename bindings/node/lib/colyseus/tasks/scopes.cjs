// Uses `AsyncLocalStorage` to track which movable room the running code belongs to.
//
// Invariant: only entering a room's scope turns the tracking on, so a game without movable rooms pays nothing for it.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { shortcuts } = require("./shortcuts.cjs");

/**
 * The async context of a room's code.
 *
 * @typedef {object} Scope
 * @property {import("./activity.cjs").Activity} activity
 * @property {string} [seat] the session id of the player whose disconnect the code handles
 * @property {() => void} [onSend] is called when the code sends a message to a player
 * @property {{ self: object, text: string }} [receiver] the running function's `this` and source text
 */

/** @type {AsyncLocalStorage<Scope | undefined>} */
const scopes = new AsyncLocalStorage();

/**
 * Runs `work` outside any room's async context, so that its timers and promises are not attributed to a room.
 *
 * @template T
 * @param {() => T} work
 */
function outside(work) {
  const { owner } = shortcuts;
  shortcuts.setOwner(undefined);
  try {
    return scopes.getStore() ? scopes.run(undefined, work) : work();
  } finally {
    shortcuts.setOwner(owner);
  }
}

/** Takes the rest of the running code out of its room's async context. */
function leaveScope() {
  shortcuts.setOwner(undefined);
  if (scopes.getStore()) scopes.enterWith(undefined);
}

module.exports = { leaveScope, outside, scopes };
