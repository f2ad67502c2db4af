// Warns when pub/sub messages to a presence are lost.
//
// A node reports a loss of unknown size whenever a peer is killed, because it cannot know what the peer had yet to
// send. Such messages are lost with Redis too, so they cause a warning only if the peer turns out to be alive.
// Invariant: a loss with a known count always warns.
"use strict";

const { warn } = require("../warnings.cjs");

/** How long after a link breaks to check whether the peer is alive. By then the cluster has detected a dead peer. */
const DEATH_MS = 10_000;
/**
 * Losses of unknown size within this time share one warning, because one failure affects many subscriptions and peers.
 */
const QUIET_MS = 1_000;

/** @type {Record<string, string>} */
const REMEDIES = {
  slow: "This process read them too slowly: do less for each message",
  link: "A link to another process broke or was full: `quorate status` shows the problems of the network",
};

class LostMessages {
  #warnedAt = -Infinity;
  /** The peers whose links have just broken. @type {Set<string> | undefined} */
  #suspects;

  /** @param {import("../handle.cjs").Handle} handle @param {() => void} [onWarning] */
  constructor(handle, onWarning) {
    this.handle = handle;
    this.onWarning = onWarning;
  }

  /** @param {string} cause @param {number | null} count @param {string | null} [publisher] the id of its node */
  report(cause, count, publisher) {
    if (count !== null || !publisher) return this.#warn(cause, count);
    if (!this.#suspects) {
      const suspects = (this.#suspects = new Set());
      setTimeout(() => (this.#suspects = undefined), QUIET_MS).unref();
      // Ignore errors: `status()` fails only after this node has left the cluster, when lost messages no longer matter.
      setTimeout(() => this.#warnIfAlive(suspects).catch(() => {}), DEATH_MS).unref();
    }
    this.#suspects.add(publisher);
  }

  /** @param {Set<string>} suspects */
  async #warnIfAlive(suspects) {
    /** @type {import("../client/status.js").Status} */
    const { members } = await this.handle.status();
    if (members.some(({ id, alive }) => alive && suspects.has(id))) this.#warn("link", null);
  }

  /** @param {string} cause @param {number | null} count */
  #warn(cause, count) {
    if (count === null && performance.now() - this.#warnedAt < QUIET_MS) return;
    if (count === null) this.#warnedAt = performance.now();
    const loss =
      count === null ? "an unknown number of messages to this process may be" : `${count} messages to this process are`;
    warn("QUORATE_MESSAGES_LOST", [`${loss} lost (${cause})`, REMEDIES[cause] ?? []].flat().join(". "));
    this.onWarning?.();
  }
}

exports.LostMessages = LostMessages;
