// The writes by which Colyseus keeps its listings and counts, which must outlast a halt of the cluster.
// They are retried here, because Colyseus does not catch their errors, and an uncaught one ends the process with all
// its rooms.
// Invariant: only the newest write for one subject is made again, so none overwrites a later one.
"use strict";

/** The codes of a cluster that has no leader now. */
const OUTAGES = new Set(["TRYAGAIN", "UNKNOWN", "CLUSTERDOWN"]);
const AGAIN_MS = 500;

/**
 * Returns whether a call may succeed later as it is.
 *
 * @param {unknown} error
 * @returns {boolean}
 */
const isOutage = (error) => error instanceof Error && "code" in error && OUTAGES.has(String(error.code));

class Bookkeeping {
  constructor() {
    /** The newest write for each subject, until it has ended. @type {Map<string, object>} */
    this.open = new Map();
    this.hasWarned = false;
  }

  /**
   * Resolves with what `write` gives. During an outage it resolves with `meanwhile`, and calls `again` a little later.
   *
   * @template T
   * @param {string} subject what the write replaces as a whole
   * @param {Promise<T>} write
   * @param {T} meanwhile
   * @param {() => Promise<unknown>} again
   * @returns {Promise<T>}
   */
  keep(subject, write, meanwhile, again) {
    this.open.set(subject, write);
    const end = () => this.open.get(subject) === write && this.open.delete(subject);
    return write.then(
      (value) => {
        end();
        this.hasWarned = false;
        return value;
      },
      (error) => {
        if (!isOutage(error)) {
          end();
          throw error;
        }
        if (!this.hasWarned)
          process.emitWarning(
            `listings and counts are written when the cluster is back: ${error.message}`,
            "QuorateWarning",
          );
        this.hasWarned = true;
        setTimeout(() => end() && again().catch(warn), AGAIN_MS).unref();
        return meanwhile;
      },
    );
  }

  /**
   * Makes no write again that has failed until now.
   *
   * @param {string} [subject] only those for this one
   */
  forget(subject) {
    if (subject === undefined) this.open.clear();
    else this.open.delete(subject);
  }
}

/** @param {any} error */
function warn(error) {
  if ((error.cause ?? error).code !== "STOPPED")
    process.emitWarning(`a listing or a count could not be written: ${error.message}`, "QuorateWarning");
}

module.exports = { Bookkeeping, isOutage };
