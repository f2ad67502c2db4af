// Appends this server's messages to the recovery log. A server without recovery does so too while any other server has
// it on.
//
// Invariant: messages reach the log in order, and a `lost` entry replaces a packet that cannot be written.
//
// Only one batch is in flight, so none overtakes a batch that must be retried. A batch with an unknown outcome is
// retried too, and readers drop the duplicates. Appends never create the stream, because indexes would be reused after
// a deletion. `repair.cjs` creates it instead.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { PASSING, backOff } = require("../messaging/backoff.cjs");
const { OVERHEAD, audienceOf, indexOf } = require("./log.cjs");
const { encode } = require("../messaging/wire.cjs");

const BATCH_BYTES_MAX = 1024 * 1024;
const QUEUE_BYTES_MAX = 64 * 1024 * 1024;
/** How many bytes of written entries stay in memory, so that readers can fetch them if the stream is deleted. */
const WRITTEN_BYTES_MAX = 4 * 1024 * 1024;
/** A larger message is given up if it keeps failing with OOM, so that it does not block smaller ones. */
const LARGE_BYTES = 4096;
/** The number of retries after which an OOM error splits a batch, or gives up a large message. */
const ATTEMPTS_MAX = 4;

/** @typedef {{ text: string, refused?: (error: Error) => void }} Item */

class Outbox {
  /** @type {Item[]} */
  #queue = [];
  #queuedBytes = 0;
  #writtenBytes = 0;
  /** The latest entries of this server, by their index. @type {Map<number, string>} */
  written = new Map();
  /** The highest index that this server has written. */
  last = 0;
  /** The sequence number of this server's last message that was written or given up. */
  doneSeq = 0;
  /**
   * The write loop while it runs. Resolves when the queue is empty.
   *
   * @type {Promise<void> | undefined}
   */
  running;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    this.key = `${fleet.key}:log`;
  }

  /**
   * Queues an entry.
   *
   * @param {string} text the sender's id, followed by the sequence number and the encoded message
   * @param {Item["refused"]} [refused]
   */
  push(text, refused) {
    this.#queue.push({ text, refused });
    this.#queuedBytes += text.length + OVERHEAD;
    if (this.#queuedBytes > QUEUE_BYTES_MAX) this.#overflow();
    this.running ??= this.#run();
  }

  #overflow() {
    const { fleet } = this;
    const error = new QuorateError(
      "LOST",
      `${this.#queuedBytes} bytes wait for the log, and the limit is ${QUEUE_BYTES_MAX}`,
    );
    fleet.report("messages did not reach the other processes", error);
    for (const { refused } of this.#queue.splice(0)) refused?.(error);
    this.#queuedBytes = 0;
    fleet.log?.unread.clear();
    fleet.log?.distrust();
    this.push(fleet.uid + fleet.line({ type: "lost", data: {} }));
  }

  async #run() {
    const { fleet } = this;
    await fleet.started;
    while (this.#queue.length > 0) {
      const max = Math.min(BATCH_BYTES_MAX, fleet.shares.log / 4);
      let count = 0;
      let bytes = 0;
      for (const { text } of this.#queue) {
        if (count > 0 && bytes + text.length > max) break;
        count += 1;
        bytes += text.length + OVERHEAD;
      }
      this.#queuedBytes -= bytes;
      const batch = this.#queue.splice(0, count);
      await this.#send(batch);
      const own = batch.reverse().find(({ text }) => text.startsWith(fleet.uid));
      if (own) this.doneSeq = parseInt(own.text.slice(fleet.uid.length), 10);
    }
    this.running = undefined;
  }

  /**
   * Writes a batch, retrying transient errors. If the batch cannot be written whole, its items are tried singly or
   * given up. Never rejects.
   *
   * @param {Item[]} batch
   */
  async #send(batch) {
    const { fleet } = this;
    for (let failures = 0; !fleet.isOver; failures += 1) {
      if (!fleet.isLogged) return fleet.noteUnlogged();
      try {
        const results = await this.#write(batch.map(({ text }) => text));
        for (const [at, result] of results.entries())
          if (result instanceof Error) await this.#giveUp(batch[at], result);
        return;
      } catch (/** @type {any} */ error) {
        const isTooLarge =
          error.code === "OOM" && failures >= ATTEMPTS_MAX && (batch.length > 1 || batch[0].text.length > LARGE_BYTES);
        if (isTooLarge || !PASSING.has(error.code)) {
          for (const item of batch) await (batch.length > 1 ? this.#send([item]) : this.#giveUp(item, error));
          return;
        }
        fleet.report("messages wait for the cluster", error);
        await backOff(failures);
      }
    }
  }

  /**
   * Handles a message that cannot be logged. A request fails through `refused`. A replayable packet is replaced by a
   * `lost` entry, so that its recipients are disconnected and do not miss it silently.
   *
   * @param {Item} item
   * @param {Error} error
   */
  async #giveUp({ text, refused }, error) {
    const { fleet } = this;
    if (refused) return refused(error);
    fleet.report("a message did not reach the other processes", error);
    const message = fleet.read(text.slice(fleet.uid.length));
    const audience = audienceOf(message);
    const lost = encode({ type: "lost", nsp: message?.nsp, relayed: message?.relayed, data: { opts: audience } });
    if (!audience && !message?.relayed) return;
    await fleet
      .patiently(() => this.append(text.slice(0, text.indexOf(" ") + 1) + lost))
      .catch((cause) => fleet.fail(cause));
  }

  /**
   * Appends one entry at once, bypassing the queue, and returns its index.
   *
   * @param {string} text
   */
  async append(text) {
    const [result] = await this.#write([text]);
    if (result instanceof Error) throw result;
    return result;
  }

  /** Returns the index of each entry, or why it was refused. @param {string[]} texts @returns {Promise<Array<number | Error>>} */
  async #write(texts) {
    const { writer, repair } = this.fleet;
    const commands = texts.map((text) => ["XADD", this.key, "NOMKSTREAM", "0-*", "m", text]);
    for (;;) {
      const { known } = repair;
      /** @type {any[]} */
      const replies =
        commands.length === 1 ? [await writer.command(commands[0], 0)] : await writer.transaction(commands, 0);
      if (replies.includes(null)) {
        await repair.resume();
      } else if (replies.some((id) => typeof id === "string" && indexOf(id) <= known)) {
        await repair.breakOff();
      } else {
        return replies.map((id, at) =>
          typeof id === "string" ? this.#keep(indexOf(id), texts[at]) : new QuorateError(id.code, id.message),
        );
      }
    }
  }

  /** @param {number} index @param {string} text */
  #keep(index, text) {
    if (this.#writtenBytes > WRITTEN_BYTES_MAX) this.forget(Infinity, WRITTEN_BYTES_MAX / 2);
    this.last = Math.max(this.last, index);
    this.written.set(index, text);
    this.#writtenBytes += text.length + OVERHEAD;
    return index;
  }

  /**
   * Drops entries from `written`, oldest first, up to index `upTo` or until at most `bytes` remain.
   *
   * @param {number} upTo
   * @param {number} [bytes]
   */
  forget(upTo, bytes = 0) {
    for (const [index, text] of this.written) {
      if (index > upTo || this.#writtenBytes <= bytes) break;
      this.written.delete(index);
      this.#writtenBytes -= text.length + OVERHEAD;
    }
  }
}

exports.Outbox = Outbox;
