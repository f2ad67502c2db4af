// The memory budgets for the recovery log and sessions. They are fractions of the replicated state's size limit, which
// can change at runtime.
"use strict";

const LOG_SHARE = 1 / 16;
const SESSIONS_SHARE = 1 / 8;
const REFRESH_INTERVAL_MS = 2_000;

class Shares {
  #limit = Infinity;
  #refreshAt = 0;
  /** Total size of the sessions that this server has written. */
  sessionBytes = 0;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  /** Reads the replicated state's size limit, at most once per `REFRESH_INTERVAL_MS`. Never rejects. */
  async refresh() {
    if (performance.now() < this.#refreshAt) return;
    this.#refreshAt = Infinity;
    const status = await this.fleet.handle.status({ withMembers: false }).catch(() => undefined);
    if (status) this.#limit = status.state_max_bytes ?? Infinity;
    this.#refreshAt = performance.now() + REFRESH_INTERVAL_MS;
  }

  /** The maximum size of the recovery log's stream, in bytes. */
  get log() {
    this.refresh();
    return Math.min(this.fleet.settings.recoveryBytesMax, this.#limit * LOG_SHARE);
  }

  /** The maximum total size of this server's sessions, in bytes. Servers with recovery get equal parts. */
  get sessions() {
    return Math.floor((this.#limit * SESSIONS_SHARE) / (this.fleet.readers + 1));
  }
}

exports.Shares = Shares;
