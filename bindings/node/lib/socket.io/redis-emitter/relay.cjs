// Appends each packet from a Redis emitter to the recovery log once. Every server receives these packets, and they have
// no ids, so one server is elected to write them: the relay.
//
// A server becomes the relay by appending a `relay` entry, whose index is its term. Readers ignore later entries from
// older terms. The oldest server claims the role when there is no relay. The others claim it in order of age if packets
// fail to appear in the log.
//
// Invariant: a server keeps each received packet until it reads an entry with the same hash. So when it reads its own
// claim, the packets that it still has are exactly those missing from the log.
"use strict";

const { createHash } = require("node:crypto");
const { newUid } = require("../messaging/channels.cjs");
const { OVERHEAD, audienceOf } = require("../recovery/log.cjs");
const { encodeMessage } = require("../messaging/wire.cjs");

const CHECK_INTERVAL_MS = 250;
/**
 * How long a server waits for the relay to log a packet before it takes over. It waits this long again for each older
 * server.
 */
const PATIENCE_MS = 3_000;
/** How long to remember a log entry whose packet has not yet arrived over pub/sub. */
const EARLY_MS = 30_000;
const EARLY_MAX = 65_536;
const PENDING_BYTES_MAX = 64 * 1024 * 1024;

/** @typedef {import("../fleet.cjs").Message} Message */
/** @typedef {{ message: Message, hash: string, bytes: number, time: number }} Packet */

class Relay {
  /** Received packets that are not logged yet, in order. @type {Set<Packet>} */
  #pending = new Set();
  /** @type {Map<string, Packet[]>} */
  #byHash = new Map();
  #bytes = 0;
  /**
   * The log entries that were read before their packets arrived over pub/sub, counted by hash.
   *
   * @type {Map<string, { count: number, time: number }>}
   */
  #early = new Map();
  /**
   * The packets that were matched to an entry in `#early`. Each could instead be a new packet with the same content, so
   * this server logs it as lost if it becomes the relay.
   *
   * @type {Map<string, Packet>}
   */
  #unsure = new Map();
  #term = 0;
  /** The id of the server that is the relay in `#term`, or "" if there is none. */
  #holder = "";
  /** When the relay last wrote the oldest pending packet, or began its term. */
  #progressAt = 0;
  #isClaiming = false;
  /**
   * A separate sender id for relayed entries. A server does not deliver entries with its own id, but it must deliver
   * these.
   */
  #uid = newUid();
  #seq = 0;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    /** A marker key that exists once any emitter's packet has been received. */
    this.key = `${fleet.key}:emitter`;
  }

  /**
   * Marks the log as incomplete if emitters are in use and no other server with recovery is running. Packets that they
   * sent in the meantime were never logged.
   */
  async start() {
    const { fleet } = this;
    if (!(await fleet.patiently(() => fleet.reader.command(["EXISTS", this.key], 0)))) return;
    const isServing = (/** @type {import("../recovery/repair.cjs").Answer} */ answer) => answer.isServing;
    if (!(await fleet.repair.ask({}, isServing)).some(isServing)) fleet.noteUnlogged();
  }

  save() {
    const { writes, writer, uid } = this.fleet;
    if (this.#holder === uid) writes.put(this.key, () => writer.command(["SET", this.key, ""], 0));
  }

  /**
   * Keeps an emitter's packet until it appears in the log, and appends it if this server is the relay. Throws if it
   * cannot be encoded.
   *
   * @param {Message} message
   * @param {string} channel
   * @param {Buffer} payload
   */
  heard(message, channel, payload) {
    const hash = createHash("sha256").update(channel).update(payload).digest("base64").slice(0, 16);
    const packet = { message, hash, bytes: encodeMessage(message).length + OVERHEAD, time: performance.now() };
    const isRelay = this.#holder === this.fleet.uid;
    this.#timer ??= setInterval(() => this.#check(), CHECK_INTERVAL_MS).unref();
    const early = this.#early.get(hash);
    if (early && packet.time - early.time < EARLY_MS) {
      if ((early.count -= 1) === 0) this.#early.delete(hash);
      const lost = { type: "lost", nsp: message.nsp, data: { opts: audienceOf(message) } };
      if (isRelay) this.#write(lost);
      else this.#unsure.set(hash, { ...packet, message: lost });
      return;
    }
    if (this.#bytes > PENDING_BYTES_MAX) {
      this.fleet.report("packets of a Redis emitter are missing", {
        code: "LOST",
        message: `more than ${PENDING_BYTES_MAX} bytes wait for the log`,
      });
      this.#write({ type: "lost", data: {} });
      this.reset();
    }
    this.#pending.add(packet);
    this.#bytes += packet.bytes;
    if (!this.#byHash.get(hash)?.push(packet)) this.#byHash.set(hash, [packet]);
    if (isRelay) this.#write(message, hash);
    else if (this.#pending.size === 1) this.#check();
  }

  /**
   * Handles emitter packets that this server failed to receive. Logs a loss, unless another live server is the relay.
   */
  missed() {
    if (this.#holder === this.fleet.uid || !this.fleet.peers.has(this.#holder)) this.#write({ type: "lost", data: {} });
  }

  /** @param {Message} message @param {string} [hash] */
  #write(message, hash) {
    this.fleet.outbox.push(
      `${this.#uid}${(this.#seq += 1)} ${encodeMessage({ ...message, relayed: hash && [this.#term, this.fleet.uid, hash] })}`,
    );
  }

  #check() {
    const { fleet } = this;
    const now = performance.now();
    for (const [hash, { time }] of this.#unsure)
      if (now - time > EARLY_MS || this.#unsure.size > EARLY_MAX) this.#unsure.delete(hash);
    const [oldest] = this.#pending;
    if (!oldest && this.#unsure.size === 0) this.close();
    if (!oldest || this.#holder === fleet.uid || this.#isClaiming || !fleet.isStarted || fleet.isOver) return;
    const older = [...fleet.peers].filter(
      ([uid, { since = Infinity }]) => uid !== this.#holder && since < (fleet.own.since ?? 0),
    );
    const turns = older.length + (fleet.peers.has(this.#holder) ? 1 : 0);
    if (now - Math.max(oldest.time, this.#progressAt) < turns * PATIENCE_MS) return;
    this.#isClaiming = true;
    fleet.outbox.push(fleet.uid + fleet.line({ type: "relay", data: {} }));
  }

  /**
   * Updates the relay state from a log entry. Returns false if the entry is from an outdated term and must be ignored.
   *
   * @param {number} index
   * @param {string} uid
   * @param {Message} message
   * @param {boolean} isHistory
   */
  read(index, uid, { type, nsp, relayed }, isHistory) {
    if (type === "relay") this.#begin(index, uid);
    // This server's outbox may have overflowed and dropped its claim or packets. Resign, so that a new term rewrites
    // the pending packets.
    if (type === "lost" && nsp === undefined && uid === this.fleet.uid) this.#resign();
    if (!relayed) return true;
    const [term, holder, hash] = relayed;
    if (term < this.#term) return false;
    if (term > this.#term) [this.#term, this.#holder] = [term, holder];
    // Entries from before this server's start have no matching packet here, because it was not subscribed yet.
    if (!isHistory) this.#settle(hash, holder);
    return true;
  }

  /** @param {number} term @param {string} holder */
  #begin(term, holder) {
    [this.#term, this.#holder, this.#progressAt] = [term, holder, performance.now()];
    if (holder !== this.fleet.uid) return;
    this.#isClaiming = false;
    this.save();
    for (const { message } of this.#unsure.values()) this.#write(message);
    this.#unsure.clear();
    for (const { message, hash } of this.#pending) this.#write(message, hash);
  }

  #resign() {
    this.#isClaiming = false;
    if (this.#holder === this.fleet.uid) this.#holder = "";
  }

  /**
   * Removes the pending packet that a log entry matches, or records the entry in `#early` if there is none.
   *
   * @param {string} hash
   * @param {string} holder
   */
  #settle(hash, holder) {
    const time = performance.now();
    const packet = this.#byHash.get(hash)?.shift();
    if (!packet) {
      if (holder === this.fleet.uid) return;
      const before = this.#early.get(hash);
      this.#early.delete(hash);
      this.#early.set(hash, { count: before && time - before.time < EARLY_MS ? before.count + 1 : 1, time });
      if (this.#early.size > EARLY_MAX) this.#early = new Map([...this.#early].slice(EARLY_MAX / 2));
      return;
    }
    if (this.#byHash.get(hash)?.length === 0) this.#byHash.delete(hash);
    const [oldest] = this.#pending;
    if (packet === oldest) this.#progressAt = time;
    this.#pending.delete(packet);
    this.#bytes -= packet.bytes;
    // The relay writes in order, so any `#unsure` packet received before this one must already be in the log.
    for (const [other, unsure] of this.#unsure)
      if (other !== hash && unsure.time <= packet.time) this.#unsure.delete(other);
  }

  /** Drops all tracked packets and gives up the relay role. The caller must report the loss to clients. */
  reset() {
    for (const table of [this.#pending, this.#byHash, this.#early, this.#unsure]) table.clear();
    this.#bytes = 0;
    this.#resign();
  }

  /** Stops the timer until the next packet. */
  close() {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }
}

exports.Relay = Relay;
