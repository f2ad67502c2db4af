// Retries Colyseus' writes of room listings and statistics while the cluster is unavailable. Colyseus does not catch
// errors from these writes, and an uncaught error ends the process with all its rooms.
//
// Each write has a subject: the record that it replaces, such as one room's listing. Invariant: only the newest write
// for a subject is retried, so a retry never overwrites newer data.
"use strict";

const { warn } = require("../warnings.cjs");

/** The error codes that calls fail with while the cluster has no leader, or the store of its only machine is down. */
const OUTAGES = new Set(["TRYAGAIN", "UNKNOWN", "CLUSTERDOWN", "MISCONF"]);
const AGAIN_MS = 500;

/**
 * Returns whether an error comes from a cluster outage, so that the same call may succeed later.
 *
 * @param {unknown} error
 * @returns {error is Error}
 */
const isOutage = (error) => error instanceof Error && "code" in error && OUTAGES.has(String(error.code));

class Bookkeeping {
  /** @param {() => boolean} isLeaving whether the node is leaving, which cuts writes short and removes their subjects */
  constructor(isLeaving) {
    this.isLeaving = isLeaving;
    /** The newest write for each subject, until it has ended. @type {Map<string, object>} */
    this.open = new Map();
    this.hasWarned = false;
  }

  /**
   * Resolves to the result of `write`. If that fails because of an outage, resolves to `meanwhile` instead, and calls
   * `again` after `AGAIN_MS` to retry.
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
        if (!this.hasWarned && !this.isLeaving())
          warn(
            "QUORATE_CLUSTER_UNAVAILABLE",
            `listings and counts are written when the cluster is back: ${error.message}`,
          );
        this.hasWarned = true;
        setTimeout(() => end() && again().catch(warnOfWrite), AGAIN_MS).unref();
        return meanwhile;
      },
    );
  }

  /**
   * Cancels the retries of all writes started so far.
   *
   * @param {string} [subject] if given, cancels only the retry for this subject
   */
  forget(subject) {
    if (subject === undefined) this.open.clear();
    else this.open.delete(subject);
  }
}

/** @param {any} error */
function warnOfWrite(error) {
  if ((error.cause ?? error).code !== "STOPPED")
    warn("QUORATE_LISTING_NOT_WRITTEN", `a listing or a count could not be written: ${error.message}`);
}

exports.Bookkeeping = Bookkeeping;
exports.isOutage = isOutage;
exports.warnOfWrite = warnOfWrite;
