// Connection state recovery for one namespace: stores sessions, and replays from `log.cjs` the packets that a
// reconnecting client has missed.
//
// A session is stored as a hash with one field per generation, and each recovery starts a new generation. Only the
// highest field counts, so a late write from the previous server has no effect. An empty value ends the session.
//
// A client knows only the offset of its last packet, which for an idle client may long be trimmed from the log. So a
// session also stores quiet spans. Each maps an offset to a later log position up to which the socket was sent nothing,
// and replay can start there.
//
// An offset names only the client's last server. An earlier server may not yet have logged all that it has sent to the
// client, so a session also stores how far the client got on each of those.
//
// Invariants: a session is written while its socket is connected, so it survives a crash. Missed packets are sent in
// the same event loop turn in which the socket starts to receive new ones.
"use strict";

const { closeAsBroken, recoverWithoutOffset } = require("../../internals/socket.io/server.cjs");
const { QuorateError } = require("../../error.cjs");
const { isAfter, offsetOf, positionOf } = require("./log.cjs");
const { decode, encode } = require("../messaging/wire.cjs");

/** How often sessions are checked for changes of `socket.data`. */
const TICK_MS = 1_000;
/** How long after a socket's last event its data is still checked, because the handler may be asynchronous. */
const WATCH_MS = 3_000;
/** The maximum number of quiet spans per session. */
const SPANS_MAX = 3;
/** The maximum number of former rooms that a session remembers in `past`. */
const PAST_MAX = 32;
/** The maximum number of earlier servers that a session remembers. */
const SERVERS_MAX = 8;
const OFFSET_MAX = 64;
/** The estimated overhead of a session in the replicated state, in bytes, in addition to its text. */
const OVERHEAD = 550;

/** @typedef {import("./log.cjs").Position} Position */
/**
 * The recovery state of one socket.
 *
 * @typedef {object} Session
 * @property {string} key
 * @property {number} generation
 * @property {Position} since when it first connected
 * @property {Map<string, Position>} rooms its current rooms, each with the log position of the join
 * @property {Array<[room: string, joined: Position, left: Position]>} past
 * @property {number} floor the lowest log index for which its room membership is known
 * @property {Array<{ offset: string, until: Position, ticks: number }>} spans
 * @property {Array<[uid: string, seq: number]>} [servers] its earlier servers, each with the last of that server's own
 *   messages that the client has
 * @property {string} [offset] the offset of the last packet sent to it
 * @property {boolean} [isQuiet] whether it was sent no packet since the last tick
 * @property {boolean} [hasMissed] whether it is being disconnected because it has missed a packet
 * @property {number} [bytes] its size in the replicated state
 * @property {Position} [from] for a recovered session, the position from which to replay
 * @property {any} [socket] once it is connected
 * @property {string} [data] `socket.data` as it was last written
 * @property {number} [savedAt]
 * @property {number} [touchedAt] the time of its last event
 * @property {boolean} [isSettled] whether this server has stopped updating it
 */
/** @typedef {Pick<Session, "key" | "generation" | "bytes">} Stored */

/**
 * Returns a session's earlier servers, with that of `position` as the latest.
 *
 * @param {Session["servers"]} servers
 * @param {Position} position
 */
function withServer(servers, { uid, seq }) {
  const all = new Map(servers);
  const known = all.get(uid) ?? 0;
  all.delete(uid);
  return [...all.set(uid, Math.max(known, seq))].slice(-SERVERS_MAX);
}

class Sessions {
  /** @param {import("../adapter.cjs").QuorateAdapter} adapter @param {import("./log.cjs").Log} log */
  constructor(adapter, log) {
    this.adapter = adapter;
    this.fleet = log.fleet;
    this.log = log;
    /**
     * The sessions of this server's sockets, by socket id.
     *
     * @type {Map<string, Session>}
     */
    this.held = new Map();
    /** The keys of the sessions that are being restored. @type {Set<string>} */
    this.restoring = new Set();
    /**
     * For recovered sockets, the last sequence number that each received from its earlier servers, by server id and
     * socket id. A server delivers its own packets before it logs them, so they may still arrive through the log.
     * Without this record, the socket would get them twice.
     *
     * @type {Map<string, Map<string, number>>}
     */
    this.ahead = new Map();
    /** Sessions whose clients may come back, oldest first. @type {Map<string, { record: Stored, text: string, end: number }>} */
    this.away = new Map();
    recoverWithoutOffset(adapter.nsp);
    this.refreshMs = Math.max(log.durationMs / 2, TICK_MS);
    /**
     * The TTL of a connected socket's session. It includes the refresh interval, so that the full recovery duration
     * remains after a crash.
     */
    this.liveMs = Math.ceil(log.durationMs + this.refreshMs + TICK_MS);
    /** Runs while there are sessions. @type {NodeJS.Timeout | undefined} */
    this.timer = undefined;
  }

  /** @param {string} pid */
  keyOf(pid) {
    return `${this.fleet.key}:session:${pid}`;
  }

  /**
   * Starts tracking a connecting socket, and replays its missed packets if it was recovered. Runs before the CONNECT
   * packet is sent.
   *
   * @param {any} socket
   */
  connected(socket) {
    this.timer ??= setInterval(() => this.tick(), TICK_MS).unref();
    const since = this.log.position;
    /** @type {Session} */
    const session = this.held.get(socket.id) ?? {
      key: this.keyOf(socket.pid),
      generation: 0,
      since,
      rooms: new Map(),
      past: [],
      floor: 0,
      spans: [],
    };
    this.held.set(socket.id, session);
    this.restoring.delete(session.key);
    const rooms = new Map([...socket.rooms].map((room) => [room, session.rooms.get(room) ?? since]));
    Object.assign(session, { socket, rooms, touchedAt: performance.now() });
    socket.use((/** @type {unknown} */ _event, /** @type {() => void} */ next) => {
      session.touchedAt = performance.now();
      next();
    });
    // A client that was not recovered keeps the offset from its former session.
    const { offset = "" } = socket.handshake.auth;
    if (typeof offset === "string" && offset.length <= OFFSET_MAX) session.offset = offset;
    this.extend(session, session.from ?? since);
    if (session.from) {
      // Check again: during a slow middleware, the session may have been taken over or its packets trimmed.
      const missed = session.isSettled ? undefined : this.missed(session, session.from);
      session.hasMissed = !missed;
      if (!missed) return void socket.conn.close();
      this.replay(session, session.from, missed);
    }
    this.save(session, session.generation === 0);
  }

  /**
   * Records the offset of a packet sent to a socket. An undefined offset means that the socket has missed a packet.
   *
   * @param {string} id
   * @param {string | undefined} offset
   */
  sent(id, offset) {
    const session = this.held.get(id);
    if (!session) return;
    session.offset = offset;
    session.isQuiet = false;
    session.hasMissed ||= offset === undefined;
  }

  /**
   * Creates or extends the quiet span for the session's current offset: a client with that offset has all its packets
   * up to `until`.
   *
   * @param {Session} session
   * @param {Position} until
   */
  extend(session, until) {
    const { offset } = session;
    if (offset === undefined || session.hasMissed) return;
    const span = session.spans.find((each) => each.offset === offset);
    if (span) return void Object.assign(span, { until, ticks: span.ticks + 1 });
    // Later packets may have been written to a dead connection, so the client may return with an earlier offset. Keep
    // the longest earlier spans too.
    const earlier = session.spans
      .filter((each) => each.until.index >= this.log.floor)
      .sort((a, b) => b.ticks - a.ticks);
    session.spans = [{ offset, until, ticks: 0 }, ...earlier.slice(0, SPANS_MAX - 1)];
  }

  /** Notes that a socket has joined or left rooms. Resolves when that is written. @param {string} id */
  changed(id) {
    const session = this.held.get(id);
    if (!session?.socket) return undefined;
    const { rooms } = session.socket;
    for (const [room, joined] of session.rooms) {
      if (!rooms.has(room) && session.rooms.delete(room)) session.past.push([room, joined, this.log.position]);
    }
    for (const [, , left] of session.past.splice(0, session.past.length - PAST_MAX)) session.floor = left.index + 1;
    for (const room of rooms) if (!session.rooms.has(room)) session.rooms.set(room, this.log.position);
    return this.save(session);
  }

  /** @param {Session} session @param {boolean} [isNew] */
  save(session, isNew) {
    if (session.isSettled) return undefined;
    session.savedAt = performance.now();
    return this.fleet.writes.put(
      this.partOf(session),
      async () => session.isSettled || this.write(session, this.liveMs, this.textOf(session)),
      isNew,
    );
  }

  /** Rewrites all sessions after the database was flushed. */
  saveAgain() {
    for (const session of this.held.values()) if (session.socket) this.save(session);
    for (const [id, { record }] of this.away) this.fleet.writes.put(this.partOf(record), () => this.writeAway(id));
  }

  /** @param {Stored} session */
  partOf(session) {
    return `${session.key} ${session.generation}`;
  }

  /**
   * Stores a session. If there is no space for it, deletes the stored version, so that a client cannot recover stale
   * data.
   *
   * @param {Stored} session
   * @param {number} ttlMs
   * @param {string} text
   */
  async write(session, ttlMs, text) {
    const { shares, writer } = this.fleet;
    this.charge(session, text ? Buffer.byteLength(text) + OVERHEAD : 0);
    if (text && shares.sessionBytes > shares.sessions) {
      const why = `the sessions of this process take ${shares.sessionBytes} bytes, and their share of cluster.state_max is ${shares.sessions}`;
      this.fleet.report("a session cannot be recovered", new QuorateError("OOM", why));
      if (!this.makeSpace(session)) return this.remove(session);
    }
    try {
      return await writer.command(["HSETEX", session.key, "PX", ttlMs, "FIELDS", 1, session.generation, text], 0);
    } catch (/** @type {any} */ error) {
      if (error.code !== "OOM") throw error;
      this.fleet.report("a session cannot be recovered", error);
      return this.remove(session);
    }
  }

  /**
   * Evicts the longest-disconnected sessions until this server is within its memory budget. Returns whether it is.
   *
   * @param {Stored} session
   */
  makeSpace(session) {
    const { shares, writes } = this.fleet;
    for (const [id, { record }] of this.away) {
      if (shares.sessionBytes <= shares.sessions || record === session || (session.bytes ?? 0) > shares.sessions) break;
      this.release(id);
      writes.put(this.partOf(record), () => this.remove(record));
    }
    return shares.sessionBytes <= shares.sessions;
  }

  /** @param {string} id */
  async writeAway(id) {
    const kept = this.away.get(id);
    if (!kept) return;
    await this.write(kept.record, Math.max(Math.ceil(kept.end - performance.now()), 1), kept.text);
    if (!kept.record.bytes && this.away.get(id) === kept) this.away.delete(id);
  }

  /** @param {Stored} session */
  remove(session) {
    this.charge(session, 0);
    return this.fleet.writer.command(["HDEL", session.key, session.generation], 0);
  }

  /** @param {Stored} session @param {number} bytes */
  charge(session, bytes) {
    this.fleet.shares.sessionBytes += bytes - (session.bytes ?? 0);
    session.bytes = bytes;
  }

  /**
   * Forgets a disconnected session, and stops counting it against the memory budget.
   *
   * @param {string} id
   */
  release(id) {
    const kept = this.away.get(id);
    if (kept && this.away.delete(id)) this.charge(kept.record, 0);
  }

  /**
   * Serializes a session. If `socket.data` cannot be encoded, returns "", which ends the session so that stale data is
   * not recovered.
   *
   * @param {Session} session
   */
  textOf(session) {
    // Forget rooms that were left before the log begins, and raise `floor`. Otherwise a server with a longer log could
    // replay from there and skip those rooms' packets.
    for (; session.past[0]?.[2].index < this.log.floor; session.past.shift())
      session.floor = session.past[0][2].index + 1;
    const { since, rooms, past, floor, spans, servers, socket } = session;
    session.data = this.dataOf(session);
    return (
      session.data &&
      encode({
        nsp: this.adapter.nsp.name,
        sid: socket.id,
        since,
        rooms: [...rooms],
        past,
        floor,
        spans,
        servers,
        data: session.data,
      })
    );
  }

  /** @param {Session} session */
  dataOf(session) {
    try {
      return encode([session.socket.data]);
    } catch (error) {
      this.fleet.report("socket.data cannot be encoded, so its session cannot be recovered", error);
      return "";
    }
  }

  tick() {
    const now = performance.now();
    const { position } = this.log;
    for (const [id, { end }] of this.away) if (end <= now || this.fleet.isOver) this.release(id);
    if ((this.adapter.isClosed || this.held.size === 0) && this.away.size === 0) {
      clearInterval(this.timer);
      this.timer = undefined;
    }
    for (const session of this.held.values()) {
      const { socket, savedAt = 0, touchedAt = 0 } = session;
      if (!socket) continue;
      if (session.isQuiet) this.extend(session, this.reachOf(session, position));
      session.isQuiet = true;
      if (now - savedAt >= this.refreshMs || (now - touchedAt < WATCH_MS && this.dataOf(session) !== session.data))
        this.save(session);
    }
  }

  /**
   * Returns the position up to which an idle client has all its packets. Until a recovered client gets an offset from
   * this server, the position keeps the previous server's id and sequence number, because that server's packets may not
   * all be logged yet.
   *
   * @param {Session} session
   * @param {Position} position
   */
  reachOf({ from, offset }, position) {
    return from && positionOf(offset ?? "")?.uid !== position.uid ? { ...from, index: position.index } : position;
  }

  /** Keeps the session of a socket whose client may come back. @param {string} id */
  persist(id) {
    const session = this.held.get(id);
    if (!session?.socket || session.isSettled) return;
    session.isSettled = true;
    this.extend(session, this.reachOf(session, this.log.position));
    const record = { key: session.key, generation: session.generation, bytes: session.bytes };
    session.bytes = 0;
    this.release(id);
    this.away.set(id, { record, text: this.textOf(session), end: performance.now() + this.log.durationMs });
    if (!this.fleet.writes.end(this.partOf(session), () => this.writeAway(id))) this.release(id);
  }

  /**
   * Stops tracking a socket. Also ends its stored session, unless that is kept for recovery, was taken over, or never
   * finished connecting to this server.
   *
   * @param {string} id
   */
  left(id) {
    const session = this.held.get(id);
    if (!session) return;
    this.held.delete(id);
    this.charge(session, 0);
    if (!session.socket) this.restoring.delete(session.key);
    for (const [uid] of session.servers ?? [])
      if (this.ahead.get(uid)?.delete(id) && this.ahead.get(uid)?.size === 0) this.ahead.delete(uid);
    if (!session.socket || session.isSettled) return;
    session.isSettled = true;
    this.fleet.writes.end(this.partOf(session), () =>
      session.generation === 0 ? this.remove(session) : this.write(session, this.liveMs, ""),
    );
  }

  /** Closes a socket whose client has reconnected before its old connection was seen to end. @param {string} id @param {number} generation */
  takenOver(id, generation) {
    if ((this.away.get(id)?.record.generation ?? Infinity) < generation) this.release(id);
    const session = this.held.get(id);
    if (!session || session.generation >= generation) return;
    session.isSettled = true;
    if (session.socket) closeAsBroken(session.socket);
  }

  /**
   * Takes over a stored session for a reconnecting client. Returns null if it cannot be recovered. Both arguments are
   * untrusted client input.
   *
   * @param {string} pid
   * @param {string} offset
   */
  async restore(pid, offset) {
    const key = this.keyOf(pid);
    // Refuse concurrent restores of one session, because two sockets with the same id would share their rooms.
    if (!/^[\w-]{1,64}$/.test(pid) || this.restoring.has(key)) return null;
    this.restoring.add(key);
    const restored = await this.claim(key, offset).catch((error) =>
      this.fleet.report("a session was not recovered", error),
    );
    if (restored) return { ...restored, pid, missedPackets: [] };
    this.restoring.delete(key);
    return null;
  }

  /** @param {string} key @param {string} offset */
  async claim(key, offset) {
    const { fleet, log } = this;
    if (!(await fleet.whenStarted())) return undefined;
    /** @type {string[]} */
    const fields = await fleet.reader.command(["HGETALL", key], 0);
    const names = fields.filter((_, at) => at % 2 === 0);
    const last = Math.max(...names.map(Number));
    const text = fields[names.indexOf(String(last)) * 2 + 1];
    if (!text || this.adapter.isClosed) return undefined;
    const stored = decode(text);
    const { nsp, sid, since, rooms, past = [], floor = 0, spans = [], data } = stored;
    const from =
      spans.find((/** @type {{ offset: string }} */ span) => span.offset === offset)?.until ?? positionOf(offset);
    if (!from || nsp !== this.adapter.nsp.name) return undefined;
    const generation = last + 1;
    const servers = withServer(stored.servers, from);
    const next = encode({ ...stored, servers });
    if (!(await fleet.writer.command(["HSETEX", key, "FNX", "PX", this.liveMs, "FIELDS", 1, generation, next], 0)))
      return undefined;
    this.takenOver(sid, generation);
    const told = log.append({ type: "takeover", nsp, data: { sid, generation } });
    const [index] = await Promise.all([told, fleet.writer.command(["HDEL", key, ...names], 0)]);
    // Catch up with the log first, because the client's previous server may have read further than this one.
    await log.reached(index);
    /** @type {Session} */
    const session = { key, generation, since, rooms: new Map(rooms), past, floor, spans: [], servers, from };
    if (fleet.isOver || this.adapter.isClosed) return undefined;
    if (!this.missed(session, from))
      return void fleet.writes.put(this.partOf(session), () => this.write(session, this.liveMs, ""));
    this.held.set(sid, session);
    return { sid, rooms: rooms.map((/** @type {[string]} */ [room]) => room), data: decode(data)[0] };
  }

  /**
   * Returns the log entries that a client has missed since `from`, or undefined if any may be unavailable.
   *
   * @param {Session} session
   * @param {Position} from
   */
  missed({ since, rooms, past, floor, servers = [] }, from) {
    if (from.index < floor || !this.log.covers(from)) return undefined;
    const entries = [];
    for (const entry of this.log.after(from)) {
      const { audience } = entry;
      if (!audience || audience.nsp !== this.adapter.nsp.name || !isAfter(entry, since)) continue;
      if (!audience.isLost && servers.some(([uid, seq]) => uid === entry.uid && entry.seq <= seq)) continue;
      const wasIn = (/** @type {string} */ room) => {
        const joined = rooms.get(room);
        return (
          (joined && isAfter(entry, joined)) ||
          past.some(([name, came, left]) => name === room && isAfter(entry, came) && !isAfter(entry, left))
        );
      };
      if ((audience.rooms.length > 0 && !audience.rooms.some(wasIn)) || audience.except.some(wasIn)) continue;
      if (audience.isLost) return undefined;
      entries.push(entry);
    }
    return entries;
  }

  /** @param {Session} session @param {Position} from @param {import("./log.cjs").Entry[]} entries */
  replay(session, from, entries) {
    const { log } = this;
    const { socket } = session;
    for (const entry of entries) {
      const { packet } = /** @type {import("../fleet.cjs").Message} */ (this.fleet.read(entry.line)).data;
      session.offset = offsetOf(
        entry.index <= log.cursor ? { ...from, index: entry.index } : { ...entry, index: log.cursor },
      );
      packet.data.push(session.offset);
      socket.packet(packet);
    }
    for (const [uid, seq] of session.servers ?? [])
      if (uid !== this.fleet.uid) this.ahead.set(uid, (this.ahead.get(uid) ?? new Map()).set(socket.id, seq));
  }

  /**
   * Returns the ids of the recovered sockets that already received message `seq` while they were connected to server
   * `uid`.
   *
   * @param {string} uid
   * @param {number} seq
   */
  haveSeen(uid, seq) {
    const ahead = this.ahead.get(uid);
    if (!ahead) return [];
    for (const [id, last] of ahead) if (last < seq) ahead.delete(id);
    if (ahead.size === 0) this.ahead.delete(uid);
    return [...ahead.keys()];
  }
}

exports.Sessions = Sessions;
