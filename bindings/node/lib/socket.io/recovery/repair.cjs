// Repairs the recovery log from the servers' memory after its stream was flushed, evicted or trimmed early.
//
// A server that finds the stream missing asks all servers for the highest index that they have read or written. It
// recreates the stream far above that index, with a `resume` entry that names it. A lagging reader fetches the entries
// that it lacks from the other servers.
//
// Invariant: no index is reused undetected, so a reader either gets every entry or sees a gap.
"use strict";

const { setImmediate: nextTurn } = require("node:timers/promises");
const { OVERHEAD, indexOf } = require("./log.cjs");

/** How many indexes a recreated stream skips. This is more than one reader can be ahead of another. */
const RESUME_JUMP = 1e7;
/** How many indexes are skipped to make every reader see a gap. */
const GAP_JUMP = 1e9;
/**
 * How long to wait for the other servers' highest indexes. If a late server knew a higher one, it reports the loss when
 * it reads the `resume` entry.
 */
const ANSWER_TIMEOUT_MS = 3_000;
/**
 * How long to wait for missing entries. This is long because a reader that gives up disconnects its clients, which adds
 * load.
 */
const FETCH_TIMEOUT_MS = 20_000;
const ANSWER_BYTES_MAX = 2 * 1024 * 1024;

/** @typedef {{ after?: number, isChosen?: boolean }} Question */
/** @typedef {{ uid: string, known: number, hasNext: boolean, isServing: boolean, entries: Array<[number, string]> }} Answer */

class Repair {
  /** @type {Promise<void> | undefined} */
  #resuming;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  /** The highest index that this server has read or written. @returns {number} */
  get known() {
    return Math.max(this.fleet.log?.cursor ?? 0, this.fleet.outbox.last);
  }

  /**
   * Asks other servers about their part of the log. Returns the answers so far once all have answered, one satisfies
   * `isEnough`, or the request fails or times out.
   *
   * @param {Question} data
   * @param {(answer: Answer) => boolean} [isEnough]
   * @returns {Promise<Answer[]>}
   */
  ask(data, isEnough, channel = this.fleet.everyone) {
    return new Promise((resolve) => {
      /** @type {Answer[]} */
      const answers = [];
      const take = (/** @type {import("../fleet.cjs").Message} */ { data: answer }) => {
        answers.push(answer);
        if (isEnough?.(answer)) resolve(answers);
        return true;
      };
      const end = () => resolve(answers);
      this.fleet.requests
        .ask(
          [channel],
          { type: "tail", data },
          data.after === undefined ? ANSWER_TIMEOUT_MS : FETCH_TIMEOUT_MS,
          take,
          true,
        )
        .then(end, end);
    });
  }

  /**
   * Answers `ask` with this server's highest index and its entries after `after`. It sends only entries that it wrote
   * itself, unless `isChosen` asks for all that it has read.
   *
   * @param {Question} question
   * @returns {Promise<Answer>}
   */
  async answer({ after = Infinity, isChosen }) {
    const { uid, log, outbox, writer, isStarted } = this.fleet;
    // Wait for appends in flight. They may have been applied before the stream was deleted, and then count towards
    // `known`.
    await writer.flush().catch(() => {});
    await nextTurn();
    /** @type {Answer["entries"]} */
    const entries = [];
    let bytes = 0;
    for (const [index, text] of isChosen && log ? log.textsAfter(after) : outbox.written) {
      if (index <= after) continue;
      entries.push([index, text]);
      if ((bytes += text.length + OVERHEAD) > ANSWER_BYTES_MAX) break;
    }
    return {
      uid,
      known: this.known,
      hasNext: log?.entries.has(log.next(after)) ?? false,
      isServing: isStarted && !!log,
      entries,
    };
  }

  /**
   * Fetches the next batch of entries after index `after` from the servers' memory, sorted by index.
   *
   * @param {number} after
   */
  async fetch(after) {
    const answers = await this.ask({ after }, ({ hasNext }) => hasNext);
    const chosen = answers.find(({ hasNext }) => hasNext);
    if (chosen) answers.push(...(await this.ask({ after, isChosen: true }, () => true, this.fleet.inbox(chosen.uid))));
    answers.push(await this.answer({ after }));
    return [...new Map(answers.flatMap(({ entries }) => entries))].sort(([a], [b]) => a - b);
  }

  /** Returns the index of the stream's last entry, or 0. */
  async top() {
    const [last] = await this.fleet.reader.command(["XREVRANGE", this.fleet.outbox.key, "+", "-", "COUNT", 1], 0);
    return last ? indexOf(last[0]) : 0;
  }

  /** Repairs the stream if it is missing, or was rolled back to before an index that this server has seen. */
  async check() {
    const { known } = this;
    const top = await this.top();
    if (top === 0) await this.resume();
    else if (top < known) await this.breakOff();
  }

  /** Creates the missing stream, unless another server does so first. */
  resume() {
    this.#resuming ??= (async () => {
      const answers = [...(await this.ask({})), await this.answer({})];
      if ((await this.top()) > 0) return;
      const after = Math.max(...answers.map(({ known }) => known));
      if (after === 0) await this.#place(1, "start", {});
      else await this.#place(after + RESUME_JUMP, "resume", { after });
    })().finally(() => (this.#resuming = undefined));
    return this.#resuming;
  }

  /** Appends an entry far above all known indexes, so that every reader sees a gap and treats it as a loss. */
  breakOff() {
    return this.#place(this.known + GAP_JUMP, "start", {});
  }

  /** @param {number} index @param {string} type @param {object} data */
  async #place(index, type, data) {
    const { fleet } = this;
    try {
      await fleet.writer.command(
        ["XADD", fleet.outbox.key, `0-${index}`, "m", fleet.uid + fleet.line({ type, data })],
        0,
      );
    } catch (/** @type {any} */ error) {
      // With this code, another server has already used the index.
      if (error.code !== "ERR") throw error;
    }
  }
}

exports.Repair = Repair;
