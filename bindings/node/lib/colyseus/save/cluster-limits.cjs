// Knows how much the cluster stores, so that a room need not build a save to learn that it is too large.
"use strict";

const { outside } = require("../tasks/scopes.cjs");

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
const REFRESH_MS = 1_000;

/** Formats a size, rounded down. @param {number} bytes */
function showBytes(bytes) {
  const power = bytes < 2 ** 10 ? 0 : bytes < 2 ** 20 ? 1 : 2;
  return `${Math.floor((10 * bytes) / 1024 ** power) / 10} ${UNITS[power]}`;
}

class ClusterLimits {
  /** `cluster.value_max`, the limit of one save. */
  valueMax = 16 * 2 ** 20;
  /** `cluster.state_max`, the limit of all data. */
  stateMax = Infinity;
  /** Whether the node has been asked. Until then, the limits are the defaults. */
  areKnown = false;
  /** @type {Promise<void> | undefined} */
  #reading;
  #readAt = -Infinity;
  #handle;

  /** @param {import("../../handle.cjs").Handle} handle */
  constructor(handle) {
    this.#handle = handle;
  }

  /** Reads the limits again, unless that was just done. They can change while the cluster runs. */
  refresh() {
    if (performance.now() - this.#readAt >= REFRESH_MS) this.#reading ??= outside(() => this.#read());
    return this.#reading;
  }

  async #read() {
    // A node has no status once it has stopped.
    const status = await this.#handle.status({ withMembers: false }).catch(() => undefined);
    const [number, unit] = String(status?.cluster?.settings?.value_max).split(" ");
    if (UNITS.includes(unit)) this.valueMax = Math.ceil(Number(number) * 1024 ** UNITS.indexOf(unit));
    if (status) this.stateMax = status.state_max_bytes || Infinity;
    this.areKnown = true;
    this.#readAt = performance.now();
    this.#reading = undefined;
  }
}

exports.ClusterLimits = ClusterLimits;
exports.showBytes = showBytes;
