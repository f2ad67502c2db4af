// With connection state recovery: the stream that carries the messages of all servers, and its recent packets.
// Owns: reading it without a gap, trimming it, and offsets. Does not own: whose packets they are (`sessions.cjs`).
// Invariant: a socket has been sent its packets up to the position that its last packet names, and none beyond.
//
// A server delivers its own packets at once, and those of the others in the order of the stream. So a position has two parts: an
// index in the stream, and the number of the last message of the server that held the socket.
"use strict";

const { MessageType } = require("socket.io-adapter");
const { QuorateError } = require("../error.cjs");
const { UID_LENGTH } = require("./channels.cjs");

const READ_MAX = 1024;
/** How long a read waits for entries, and how often the stream is trimmed. */
const TICK_MS = 1_000;
/** What an entry weighs beside its text. */
const OVERHEAD = 200;
/** The longest time for which anything is kept: 24 days, which timers can hold. */
const DURATION_MAX_MS = 2 ** 31 - 1;
/** Further than any reader can be ahead of another. */
const JUMP = 1e9;
const EVENT = 2;

/** @typedef {import("./fleet.cjs").Message} Message */
/** @typedef {{ index: number, uid: string, seq: number }} Position */
/** Who gets a packet that can be sent again. @typedef {{ nsp?: string, rooms: string[], except: string[] }} Audience */
/** `index` is infinite until the entry is read from the stream. @typedef {Position & { line: string, time: number, audience?: Audience }} Entry */

/** @param {Position} position */
const offsetOf = ({ index, uid, seq }) => `${index}.${uid}.${seq}`;

/** @param {string} offset from a client @returns {Position | undefined} */
function positionOf(offset) {
  const [, index, uid, seq] = /^(\d{1,15})\.([\w-]{12})\.(\d{1,15})$/.exec(offset) ?? [];
  return uid ? { index: Number(index), uid, seq: Number(seq) } : undefined;
}

/** @param {Position} entry @param {Position} position */
const isAfter = (entry, position) => entry.index > position.index && (entry.uid !== position.uid || entry.seq > position.seq);

/** Whether Socket.IO gives such a packet an offset. @param {any} packet @param {{ volatile?: boolean }} [flags] */
const isRecoverable = (packet, flags) => packet.type === EVENT && packet.id === undefined && flags?.volatile === undefined;

/** @param {Message} [message] @returns {Audience | undefined} */
function audienceOf(message) {
  if (message?.type !== MessageType.BROADCAST || message.isRequest) return undefined;
  const { packet, opts } = message.data;
  return isRecoverable(packet, opts.flags) ? { nsp: message.nsp, rooms: opts.rooms, except: opts.except } : undefined;
}

/** Entries have the ids 0-1, 0-2 and so on, so that a gap shows. @param {string} id */
const indexOf = (id) => Number(id.slice(2));

class Log {
  /** @param {import("./fleet.cjs").Fleet} fleet @param {any} options of the server */
  constructor(fleet, options) {
    this.fleet = fleet;
    this.key = `${fleet.key}:log`;
    this.durationMs = Math.min(Math.max(Math.ceil(options.connectionStateRecovery.maxDisconnectionDuration ?? 120_000), 1), DURATION_MAX_MS);
    // A client can be gone for this long before its server notices.
    this.keepMs = this.durationMs + (options.pingInterval ?? 25_000) + (options.pingTimeout ?? 20_000);
    /** The entries after `floor`, up to `cursor`, by their index. @type {Map<number, Entry>} */
    this.entries = new Map();
    this.floor = 0;
    this.cursor = 0;
    this.bytes = 0;
    /** Packets of this server that have not come back from the stream, by their number. @type {Map<number, Entry>} */
    this.unread = new Map();
    /** @type {Set<{ index: number, resolve: (value?: unknown) => void }>} */
    this.waiters = new Set();
    /** Entries up to this one were written before this server began. It keeps them, and does not act on them. */
    this.history = Infinity;
    this.first = this.append(fleet.line({ type: "start", data: {} })).catch(() => undefined);
  }

  async start() {
    const { fleet } = this;
    this.history = (await this.first) ?? (await fleet.patiently(() => this.append(fleet.line({ type: "start", data: {} }))));
    this.follow().catch((error) => fleet.fail(error));
    await this.reached(this.history);
  }

  /** What has been delivered here. @returns {Position} */
  get position() {
    return { index: this.cursor, uid: this.fleet.uid, seq: this.fleet.seq };
  }

  /** Gives the index of the entry. @param {string} line @param {Message} [message] @param {number | "*"} [index] */
  async append(line, message, index = "*") {
    const { uid, writer } = this.fleet;
    const seq = parseInt(line, 10);
    const audience = audienceOf(message);
    if (audience) this.unread.set(seq, { index: Infinity, uid, seq, line, time: 0, audience });
    try {
      return indexOf(await writer.command(["XADD", this.key, `0-${index}`, "m", uid + line], 0));
    } catch (error) {
      this.unread.delete(seq);
      throw error;
    }
  }

  /** Resolves when the entry has been read, or reading has ended. @param {number} index */
  async reached(index) {
    if (index > this.cursor && !this.fleet.isOver) await new Promise((resolve) => this.waiters.add({ index, resolve }));
  }

  async follow() {
    const { fleet } = this;
    const ask = (/** @type {unknown[]} */ ...words) => fleet.patiently(() => fleet.reader.command(words, 0));
    let [trimmed, trimAt] = [0, 0];
    try {
      while (!fleet.isOver) {
        const reply = await ask("XREAD", "COUNT", READ_MAX, "BLOCK", TICK_MS, "STREAMS", this.key, `0-${this.cursor}`);
        if (fleet.isOver) break;
        for (const [id, [, text]] of reply?.[0][1] ?? []) this.take(indexOf(id), text);
        if (!reply) await this.repair();
        this.wake(this.cursor);
        this.forget();
        if (this.floor !== trimmed && performance.now() >= trimAt) {
          [trimmed, trimAt] = [this.floor, performance.now() + TICK_MS];
          fleet.writes.put(this.key, () => fleet.writer.command(["XTRIM", this.key, "MINID", `0-${this.floor}`], 0));
        }
      }
    } finally {
      this.wake(Infinity);
    }
  }

  /** @param {number} index */
  wake(index) {
    for (const waiter of this.waiters) if (waiter.index <= index && this.waiters.delete(waiter)) waiter.resolve();
  }

  /** @param {number} index @param {string} text */
  take(index, text) {
    const { fleet } = this;
    if (index !== this.cursor + 1) this.skipTo(index - 1);
    const [uid, line] = [text.slice(0, UID_LENGTH), text.slice(UID_LENGTH)];
    const seq = parseInt(line, 10);
    const own = uid === fleet.uid ? this.unread.get(seq) : undefined;
    const message = own ? undefined : fleet.read(line);
    const audience = own?.audience ?? audienceOf(message);
    if (own) this.unread.delete(seq);
    this.entries.set(index, { index, uid, seq, line, time: performance.now(), audience });
    this.bytes += Buffer.byteLength(line) + OVERHEAD;
    this.cursor = index;
    if (message && uid !== fleet.uid && index > this.history) fleet.deliver(uid, seq, message);
  }

  /** Goes on behind a gap. Clients must learn of a loss, so they reconnect and are not recovered. @param {number} index */
  skipTo(index) {
    this.entries.clear();
    [this.floor, this.cursor, this.bytes] = [index, index, 0];
    if (index <= this.history) return;
    this.unread.clear();
    this.fleet.requests.lost();
    const why = "it fell behind by more than recoveryBytesMax, or the stream was deleted";
    this.fleet.report("packets are missing, so the clients of this process are disconnected", new QuorateError("LOST", why));
    this.fleet.dropClients();
    this.fleet.readTable();
  }

  /** A stream that was deleted, or has gone back to an older state, would use its indexes again. This makes it a gap for every reader. */
  async repair() {
    const { fleet } = this;
    const [last] = await fleet.patiently(() => fleet.reader.command(["XREVRANGE", this.key, "+", "-", "COUNT", 1], 0));
    if (last && indexOf(last[0]) >= this.cursor) return;
    // It fails if another server was first. After any other failure, the next idle read comes here again.
    await this.append(fleet.line({ type: "start", data: {} }), undefined, this.cursor + JUMP).catch(() => {});
  }

  /** Drops the entries that are too old or too many. */
  forget() {
    const oldest = performance.now() - this.keepMs;
    for (let entry; (entry = this.entries.get(this.floor + 1)); this.floor += 1) {
      if (entry.time >= oldest && this.bytes <= this.fleet.settings.recoveryBytesMax) break;
      this.entries.delete(entry.index);
      this.bytes -= Buffer.byteLength(entry.line) + OVERHEAD;
    }
  }

  /** Whether all that follows a position is here. @param {Position} position */
  covers(position) {
    return position.index >= this.floor && position.index <= this.cursor;
  }

  /** Gives the entries after a position that this server has delivered. @param {Position} position */
  *after(position) {
    for (let index = position.index + 1; index <= this.cursor; index += 1) {
      const entry = /** @type {Entry} */ (this.entries.get(index));
      if (isAfter(entry, position)) yield entry;
    }
    for (const entry of this.unread.values()) if (isAfter(entry, position)) yield entry;
  }
}

module.exports = { Log, isAfter, isRecoverable, offsetOf, positionOf };
