// Warns when messages to a presence are lost.
// A node reports a loss of unknown size whenever a peer is killed, because it cannot know what that had not sent yet. Such messages
// end with their process under Redis too, so they get no warning. Invariant: a counted loss always warns.
"use strict";

/** How long a peer must outlive its broken link to count as alive. By then the others have noticed a death. */
const DEATH_MS = 10_000;
/** One event loses the messages of many subscriptions and peers. */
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

  /** @param {import("./handle.cjs").Handle} handle */
  constructor(handle) {
    this.handle = handle;
  }

  /** @param {string} cause @param {number | null} count @param {string | null} [publisher] the id of its node */
  report(cause, count, publisher) {
    if (count !== null || !publisher) return this.#warn(cause, count);
    if (!this.#suspects) {
      const suspects = (this.#suspects = new Set());
      setTimeout(() => (this.#suspects = undefined), QUIET_MS).unref();
      // The status fails only if this node has left, and then nobody misses a message.
      setTimeout(() => this.#warnIfAlive(suspects).catch(() => {}), DEATH_MS).unref();
    }
    this.#suspects.add(publisher);
  }

  /** @param {Set<string>} suspects */
  async #warnIfAlive(suspects) {
    /** @type {import("./status.js").Status} */
    const { members } = await this.handle.status();
    if (members.some(({ id, alive }) => alive && suspects.has(id))) this.#warn("link", null);
  }

  /** @param {string} cause @param {number | null} count */
  #warn(cause, count) {
    if (count === null && performance.now() - this.#warnedAt < QUIET_MS) return;
    if (count === null) this.#warnedAt = performance.now();
    const loss =
      count === null ? "an unknown number of messages to this process may be" : `${count} messages to this process are`;
    process.emitWarning([`${loss} lost (${cause})`, REMEDIES[cause] ?? []].flat().join(". "), "QuorateWarning");
  }
}

module.exports = { LostMessages };
