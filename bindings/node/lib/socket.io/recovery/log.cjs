// The log for connection state recovery: a Redis-style stream with the messages of all servers, and an in-memory copy
// of its recent entries. This file reads and trims it, `outbox.cjs` appends to it, and `sessions.cjs` replays it.
//
// A server delivers its own packets at once, and those of other servers in stream order. So a client's position has two
// parts: an index in the stream, and the id and last sequence number of the server that it was connected to. Socket.IO
// sends the position to the client as a packet's offset. Invariant: a socket has been sent all its packets up to the
// position in its last packet, and none beyond.
//
// Two entry types record that packets are missing from the log. After `unlogged`, no client is recovered from an
// earlier position. `lost` also disconnects the packet's recipients, or all clients if it names no namespace.
"use strict";

const { MessageType } = require("socket.io-adapter");
const { UID_LENGTH } = require("../messaging/channels.cjs");

const READ_MAX = 1024;
/** How long a read waits for entries, and how often the stream is trimmed. */
const TICK_MS = 1_000;
/**
 * Roughly how many servers trim or check the stream per tick. One is enough, so in a larger fleet each server does it
 * less often.
 */
const KEEPERS = 8;
const BLOCK_MAX_MS = 30_000;
/** The estimated memory overhead of an entry, in bytes, in addition to its text. */
const OVERHEAD = 200;
/** The maximum recovery duration: about 24 days, the longest delay that a timer supports. */
const DURATION_MAX_MS = 2 ** 31 - 1;
/**
 * The entry types that may bypass the sender's queue. Their sequence numbers can be out of order, so they are exempt
 * from duplicate detection.
 *
 * @type {Set<unknown>}
 */
const UNORDERED = new Set(["start", "resume", "takeover", "unlogged", "lost"]);
const EVENT = 2;

/** @typedef {import("../fleet.cjs").Message} Message */
/** @typedef {{ index: number, uid: string, seq: number }} Position */
/**
 * The recipients of a replayable packet. `isLost` means that the packet itself could not be logged.
 *
 * @typedef {{ nsp?: string, rooms: string[], except: string[], isLost?: boolean }} Audience
 */
/**
 * A log entry. For this server's own messages, `index` is `Infinity` until they are read back from the stream.
 *
 * @typedef {Position & { line: string, time: number, audience?: Audience }} Entry
 */

/** @param {Position} position */
const offsetOf = ({ index, uid, seq }) => `${index}.${uid}.${seq}`;

/** @param {string} offset from a client @returns {Position | undefined} */
function positionOf(offset) {
  const [, index, uid, seq] = /^(\d{1,15})\.([\w-]{12})\.(\d{1,15})$/.exec(offset) ?? [];
  return uid ? { index: Number(index), uid, seq: Number(seq) } : undefined;
}

/**
 * Returns whether an entry comes after `position`, so that a client at that position has not received it.
 *
 * @param {Position} entry
 * @param {Position} position
 */
const isAfter = (entry, position) =>
  entry.index > position.index && (entry.uid !== position.uid || entry.seq > position.seq);

/** Whether Socket.IO gives such a packet an offset. @param {any} packet @param {{ volatile?: boolean }} [flags] */
const isRecoverable = (packet, flags) =>
  packet.type === EVENT && packet.id === undefined && flags?.volatile === undefined;

/** @param {Message} [message] @returns {Audience | undefined} */
function audienceOf(message) {
  if (message?.type === "lost") return message.data.opts && { ...message.data.opts, isLost: true };
  if (message?.type !== MessageType.BROADCAST || message.isRequest) return undefined;
  const { packet, opts } = message.data;
  return isRecoverable(packet, opts.flags) ? { nsp: message.nsp, rooms: opts.rooms, except: opts.except } : undefined;
}

/**
 * Returns the index in a stream id. Ids are consecutive (0-1, 0-2, ...), so that readers can detect gaps.
 *
 * @param {string} id
 */
const indexOf = (id) => Number(id.slice(2));

/**
 * Returns the index of the preceding entry. That is `index - 1`, except for a `resume` entry, which names its
 * predecessor.
 *
 * @param {number} index
 * @param {string} text
 */
const previousOf = (index, text) =>
  Number(/^[\w-]+ \{"type":"resume","data":\{"after":(\d+)/.exec(text)?.[1] ?? index - 1);

/** @param {Entry} entry */
const weightOf = (entry) => Buffer.byteLength(entry.line) + OVERHEAD;

class Log {
  /** @param {import("../fleet.cjs").Fleet} fleet @param {any} options of the server */
  constructor(fleet, options) {
    this.fleet = fleet;
    this.key = `${fleet.key}:log`;
    this.durationMs = Math.min(
      Math.max(Math.ceil(options.connectionStateRecovery.maxDisconnectionDuration ?? 120_000), 1),
      DURATION_MAX_MS,
    );
    // How long entries are kept: the recovery duration, plus the time that a server may need to notice a dead
    // connection.
    this.keepMs = this.durationMs + (options.pingInterval ?? 25_000) + (options.pingTimeout ?? 20_000);
    /** The entries after `floor`, up to `cursor`, by their index. @type {Map<number, Entry>} */
    this.entries = new Map();
    this.floor = 0;
    this.cursor = 0;
    this.bytes = 0;
    /**
     * The jumps in the numbering where the stream was recreated, from the last old index to the first new one.
     *
     * @type {Map<number, number>}
     */
    this.jumps = new Map();
    /**
     * The retention state of the replicated stream, which may keep less than this server's memory. Entries after
     * `floor` are retained, and `excess` counts the bytes that wait to be trimmed.
     */
    this.stored = { floor: 0, floorBytes: 0, bytes: 0, excess: 0, trimAt: 0, isTrimming: false };
    /**
     * The lowest index from which a client can be recovered. A client at an earlier one may have missed unlogged
     * packets.
     */
    this.trusted = 0;
    /** The last entry of each sender. @type {Map<string, Entry>} */
    this.latest = new Map();
    /**
     * This server's packets that have not been read back from the stream yet, by sequence number.
     *
     * @type {Map<number, Entry>}
     */
    this.unread = new Map();
    /** @type {Set<{ index: number, resolve: (value?: unknown) => void }>} */
    this.waiters = new Set();
    /** The index of this server's `start` entry. Entries up to it are kept for replay, but not delivered. */
    this.history = Infinity;
  }

  async start() {
    const { fleet } = this;
    const begin = () => this.append({ type: "start", data: {} });
    // At the memory limit, space is reserved for the log only once the server table has a row. So on OOM, write the row
    // and retry.
    this.history = await fleet.patiently(() =>
      begin().catch((error) => (error.code === "OOM" ? fleet.writeRow().then(begin) : Promise.reject(error))),
    );
    this.follow().catch((error) => fleet.fail(error));
    await this.reached(this.history);
  }

  /** The position up to which this server has delivered. @returns {Position} */
  get position() {
    return { index: this.cursor, uid: this.fleet.uid, seq: this.fleet.seq };
  }

  /**
   * Appends a message whose type is in `UNORDERED`, bypassing the queue, and returns its index.
   *
   * @param {Message} message
   * @returns {Promise<number>}
   */
  append(message) {
    return this.fleet.outbox.append(this.fleet.uid + this.fleet.line(message));
  }

  /**
   * Records a local broadcast that is about to be appended, so that it can be replayed before it is read back.
   *
   * @param {string} line
   * @param {Message} [message]
   */
  expect(line, message) {
    const seq = parseInt(line, 10);
    const audience = audienceOf(message);
    if (audience) this.unread.set(seq, { index: Infinity, uid: this.fleet.uid, seq, line, time: 0, audience });
  }

  /** Disables recovery from all positions read so far, because a packet is missing from the log. */
  distrust() {
    this.trusted = this.cursor + 1;
  }

  /** @param {number} index */
  next(index) {
    return this.jumps.get(index) ?? index + 1;
  }

  /** Resolves when the entry has been read, or reading has ended. @param {number} index */
  async reached(index) {
    if (index > this.cursor && !this.fleet.isOver) await new Promise((resolve) => this.waiters.add({ index, resolve }));
  }

  async follow() {
    const { fleet } = this;
    const ask = (/** @type {unknown[]} */ ...words) => fleet.patiently(() => fleet.reader.command(words, 0));
    try {
      while (!fleet.isOver) {
        const spreadMs = Math.min(TICK_MS * Math.floor(fleet.readers / KEEPERS), BLOCK_MAX_MS);
        const blockMs = TICK_MS + Math.floor(Math.random() * spreadMs);
        const reply = await ask("XREAD", "COUNT", READ_MAX, "BLOCK", blockMs, "STREAMS", this.key, `0-${this.cursor}`);
        if (fleet.isOver) break;
        for (const [id, [, text]] of reply?.[0][1] ?? []) {
          const previous = previousOf(indexOf(id), text);
          if (previous > this.cursor && this.cursor >= this.history) await this.fill(previous);
          this.take(indexOf(id), text);
        }
        if (!reply) await fleet.patiently(() => fleet.repair.check());
        this.wake(this.cursor);
        this.forget();
      }
    } finally {
      this.wake(Infinity);
    }
  }

  /** @param {number} index */
  wake(index) {
    for (const waiter of this.waiters) if (waiter.index <= index && this.waiters.delete(waiter)) waiter.resolve();
  }

  /**
   * Fetches the entries up to `upTo`, which the stream no longer has, from other servers. Stops when none has the next
   * entry.
   *
   * @param {number} upTo
   */
  async fill(upTo) {
    for (let before = -1; before < this.cursor && this.cursor < upTo && !this.fleet.isOver; this.forget()) {
      before = this.cursor;
      for (const [index, text] of await this.fleet.repair.fetch(before)) {
        if (index <= upTo && previousOf(index, text) === this.cursor) this.take(index, text);
      }
    }
  }

  /**
   * Stores the next entry of the stream, and delivers it if it is a new message from another server.
   *
   * @param {number} index
   * @param {string} text
   */
  take(index, text) {
    const { fleet } = this;
    const previous = previousOf(index, text);
    if (previous !== this.cursor || index !== previous + 1) this.cross(previous, index);
    const uid = text.slice(0, UID_LENGTH);
    const line = text.slice(UID_LENGTH);
    const seq = parseInt(line, 10);
    const own = uid === fleet.uid ? this.unread.get(seq) : undefined;
    const message = own?.line === line ? undefined : fleet.read(line);
    if (own) this.unread.delete(seq);
    /** @type {Entry} */
    const entry = { index, uid, seq, line, time: performance.now() };
    const weight = weightOf(entry);
    this.entries.set(index, entry);
    this.bytes += weight;
    this.stored.bytes += weight;
    this.cursor = index;
    if (!UNORDERED.has(message?.type)) {
      if (seq <= (this.latest.get(uid)?.seq ?? 0)) return;
      this.latest.set(uid, entry);
    }
    if (message && !fleet.emitters.relay?.read(index, uid, message, index <= this.history)) return;
    entry.audience = message ? audienceOf(message) : own?.audience;
    if (message?.type === "unlogged" || (message?.type === "lost" && message.nsp === undefined)) this.trusted = index;
    if (message && uid !== fleet.uid && index > this.history && !fleet.isUnlisted) fleet.deliver(uid, seq, message);
  }

  /**
   * Handles a discontinuity before entry `index`: either the stream was recreated, or this server has missed entries.
   *
   * @param {number} previous
   * @param {number} index
   */
  cross(previous, index) {
    const { fleet } = this;
    // Detects an index that the jump skips, which the server that recreated the stream cannot have known. Other servers
    // may have missed that entry, so log a loss.
    const isLeftOut = (/** @type {number} */ known) => known > previous && known < index;
    if ([this.cursor, ...fleet.outbox.written.keys()].some(isLeftOut))
      fleet.outbox.push(fleet.uid + fleet.line({ type: "lost", data: {} }));
    if (previous === this.cursor) this.jumps.set(previous, index);
    else this.skipTo(index - 1);
    if (index > previous + 1 && index > this.history) fleet.saveAgain();
  }

  /**
   * Discards the in-memory log and continues after a gap. Unless the gap predates this server's start, its clients may
   * have missed packets, so they are disconnected without recovery.
   *
   * @param {number} index
   */
  skipTo(index) {
    const { fleet } = this;
    for (const table of [this.entries, this.jumps, this.latest]) table.clear();
    [this.floor, this.cursor, this.bytes] = [index, index, 0];
    Object.assign(this.stored, { floor: index, floorBytes: 0, bytes: 0 });
    if (index <= this.history) return;
    for (const seq of this.unread.keys()) if (seq <= fleet.outbox.doneSeq) this.unread.delete(seq);
    fleet.emitters.relay?.reset();
    fleet.lose("it fell behind by more than recoveryBytesMax, or the cluster has gone back to an older state");
    fleet.readTable();
  }

  /** Drops the oldest entries from the stream and from memory, once they exceed the age or size limit. */
  forget() {
    const { fleet, stored } = this;
    const oldest = performance.now() - this.keepMs;
    const share = fleet.shares.log;
    for (let entry; (entry = this.entries.get(this.next(stored.floor))); stored.floor = entry.index) {
      if (entry.time >= oldest && stored.bytes <= share) break;
      stored.floorBytes = weightOf(entry);
      stored.bytes -= stored.floorBytes;
      stored.excess += stored.floorBytes;
    }
    for (let entry; (entry = this.entries.get(this.next(this.floor))); this.floor = entry.index) {
      if (entry.time >= oldest && this.bytes <= fleet.settings.recoveryBytesMax) break;
      this.entries.delete(entry.index);
      this.jumps.delete(this.floor);
      if (this.latest.get(entry.uid) === entry) this.latest.delete(entry.uid);
      this.bytes -= weightOf(entry);
    }
    fleet.outbox.forget(this.cursor);
    // Trim ahead of schedule only if memory retains more than the stream, so that slower readers can still fetch the
    // entries from this server.
    const isUrgent = stored.excess > share / 4 && share < fleet.settings.recoveryBytesMax;
    if (!stored.isTrimming && (isUrgent || (stored.excess > 0 && performance.now() >= stored.trimAt))) this.trim();
  }

  async trim() {
    const { fleet, stored } = this;
    Object.assign(stored, { excess: 0, trimAt: performance.now() + TICK_MS });
    if (Math.random() * (fleet.readers + 1) >= KEEPERS) return;
    stored.isTrimming = true;
    // Keep the entry at the floor, so that the stream does not become empty. If it is large, replace it with a small
    // `start` entry.
    const isLarge = stored.floorBytes > Math.max(fleet.shares.log / 2, 2 * OVERHEAD);
    const words = ["XTRIM", this.key, "MINID", `0-${stored.floor + (isLarge ? 1 : 0)}`];
    try {
      if ((await fleet.patiently(() => fleet.writer.command(words, 0))) > 0 && isLarge)
        await this.append({ type: "start", data: {} });
    } catch (error) {
      fleet.report("the log was not trimmed", error);
    }
    stored.isTrimming = false;
  }

  /**
   * Returns whether this server has every packet after a position.
   *
   * @param {Position} position
   */
  covers({ index }) {
    return index >= this.trusted && (index === this.floor || this.entries.has(index));
  }

  /** @param {number} index */
  *entriesAfter(index) {
    for (let entry; (entry = this.entries.get(this.next(index))); index = entry.index) yield entry;
  }

  /** @param {number} index @returns {Iterable<[number, string]>} */
  *textsAfter(index) {
    for (const entry of this.entriesAfter(index)) yield [entry.index, entry.uid + entry.line];
  }

  /** Yields the entries that this server has delivered and that come after `position`. @param {Position} position */
  *after(position) {
    for (const entry of this.entriesAfter(position.index)) if (isAfter(entry, position)) yield entry;
    for (const entry of this.unread.values()) if (isAfter(entry, position)) yield entry;
  }
}

exports.Log = Log;
exports.OVERHEAD = OVERHEAD;
exports.audienceOf = audienceOf;
exports.indexOf = indexOf;
exports.isAfter = isAfter;
exports.isRecoverable = isRecoverable;
exports.offsetOf = offsetOf;
exports.positionOf = positionOf;
