// With connection state recovery: the sessions of one namespace, and the packets that a returning client has missed.
// Owns: when a session is written, and who holds it. Does not own: the packets (`log.cjs`). Invariants: a session is written while
// its socket lives, so it outlives a crash; missed packets are sent in the turn in which the socket begins to get new ones.
//
// A session is a hash with one field for each time that it was taken over. The highest field counts, so a former holder that writes
// late changes nothing. An empty field ends the session.
"use strict";

const { isAfter, offsetOf, positionOf } = require("./log.cjs");
const { decode, encode } = require("./wire.cjs");

/** How often changes of `socket.data` are looked for, and for how long after an event, whose handler may take a while. */
const [TICK_MS, WATCH_MS] = [1_000, 3_000];

/** @typedef {import("./log.cjs").Position} Position */
/**
 * @typedef {object} Session
 * @property {string} key
 * @property {number} generation
 * @property {Position} since when it first connected
 * @property {Map<string, Position>} rooms with when it joined each
 * @property {Position} [from] what a returning client had received
 * @property {any} [socket] once it is connected
 * @property {string} [data] `socket.data` as it was last written
 * @property {number} [savedAt]
 * @property {number} [touchedAt] the time of its last event
 * @property {boolean} [isSettled] whether it has had its last write here
 */

class Sessions {
  /** @param {import("./adapter.cjs").QuorateAdapter} adapter @param {import("./log.cjs").Log} log */
  constructor(adapter, log) {
    this.adapter = adapter;
    this.fleet = log.fleet;
    this.log = log;
    /** By the socket's id. @type {Map<string, Session>} */
    this.held = new Map();
    /** The keys of the sessions that are being restored. @type {Set<string>} */
    this.restoring = new Set();
    /** By a former holder: sockets that it has sent packets which may yet come through the log. @type {Map<string, Map<string, number>>} */
    this.ahead = new Map();
    this.refreshMs = Math.max(log.durationMs / 2, TICK_MS);
    /** After a crash a session must last for the whole duration, however long ago it was written. */
    this.liveMs = Math.ceil(log.durationMs + this.refreshMs + TICK_MS);
    this.timer = setInterval(() => this.tick(), TICK_MS).unref();
  }

  /** @param {string} pid */
  keyOf(pid) {
    return `${this.fleet.key}:session:${pid}`;
  }

  /** Notes a socket that connects, before it is told so. @param {any} socket */
  connected(socket) {
    const since = this.log.position;
    /** @type {Session} */
    const session = this.held.get(socket.id) ?? { key: this.keyOf(socket.pid), generation: 0, since, rooms: new Map() };
    this.held.set(socket.id, session);
    this.restoring.delete(session.key);
    const rooms = new Map([...socket.rooms].map((room) => [room, session.rooms.get(room) ?? since]));
    Object.assign(session, { socket, rooms, touchedAt: performance.now() });
    socket.use((/** @type {unknown} */ _event, /** @type {() => void} */ next) => {
      session.touchedAt = performance.now();
      next();
    });
    if (session.from) {
      // A middleware can take so long that the session has moved on, or its packets are gone.
      if (session.isSettled || !this.log.covers(session.from)) return void socket.conn.close();
      this.replay(session, session.from);
    }
    this.save(session, session.generation === 0);
  }

  /** Notes that a socket has joined or left rooms. Resolves when that is written. @param {string} id */
  changed(id) {
    const session = this.held.get(id);
    if (!session?.socket) return undefined;
    const { rooms } = session.socket;
    for (const room of session.rooms.keys()) if (!rooms.has(room)) session.rooms.delete(room);
    for (const room of rooms) if (!session.rooms.has(room)) session.rooms.set(room, this.log.position);
    return this.save(session);
  }

  /** @param {Session} session @param {boolean} [isNew] */
  save(session, isNew) {
    if (session.isSettled) return undefined;
    session.savedAt = performance.now();
    return this.fleet.writes.put(this.partOf(session), () => this.write(session, this.liveMs, this.textOf(session)), isNew);
  }

  /** @param {Session} session */
  partOf(session) {
    return `${session.key} ${session.generation}`;
  }

  /** @param {Session} session @param {number} ttlMs @param {string} text */
  write({ key, generation }, ttlMs, text) {
    return this.fleet.writer.command(["HSETEX", key, "PX", ttlMs, "FIELDS", 1, generation, text], 0);
  }

  /** Gives the empty text if the data cannot be encoded: old data must not be recovered. @param {Session} session */
  textOf(session) {
    const { since, rooms, socket } = session;
    session.data = this.dataOf(session);
    return session.data && encode({ nsp: this.adapter.nsp.name, sid: socket.id, since, rooms: [...rooms], data: session.data });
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
    for (const session of this.held.values()) {
      const { socket, savedAt = 0, touchedAt = 0 } = session;
      if (!socket) continue;
      if (now - savedAt >= this.refreshMs || (now - touchedAt < WATCH_MS && this.dataOf(session) !== session.data)) this.save(session);
    }
  }

  /** Keeps the session of a socket whose client may come back. @param {string} id */
  persist(id) {
    const session = this.held.get(id);
    if (!session?.socket || session.isSettled) return;
    session.isSettled = true;
    const text = this.textOf(session);
    this.fleet.writes.end(this.partOf(session), () => this.write(session, this.log.durationMs, text));
  }

  /** Forgets a socket, and ends its session unless it is kept or was never connected here. @param {string} id */
  left(id) {
    const session = this.held.get(id);
    if (!session) return;
    this.held.delete(id);
    if (!session.socket) this.restoring.delete(session.key);
    const former = session.from?.uid ?? "";
    if (this.ahead.get(former)?.delete(id) && this.ahead.get(former)?.size === 0) this.ahead.delete(former);
    if (!session.socket || session.isSettled) return;
    session.isSettled = true;
    const remove = () => this.fleet.writer.command(["HDEL", session.key, 0], 0);
    this.fleet.writes.end(this.partOf(session), session.generation === 0 ? remove : () => this.write(session, this.liveMs, ""));
  }

  /** Closes a socket whose client has reconnected before its old connection was seen to end. @param {string} id @param {number} generation */
  takenOver(id, generation) {
    const session = this.held.get(id);
    if (!session || session.generation >= generation) return;
    session.isSettled = true;
    session.socket?._onclose("transport close");
  }

  /** Takes a session over, or gives null. @param {string} pid @param {string} offset both as the client has sent them */
  async restore(pid, offset) {
    const [key, from] = [this.keyOf(pid), positionOf(offset)];
    // Two sockets with one id would share their rooms.
    if (!from || !/^[\w-]{1,64}$/.test(pid) || this.restoring.has(key)) return null;
    this.restoring.add(key);
    const restored = await this.claim(key, from).catch((error) => this.fleet.report("a session was not recovered", error));
    if (restored) return { ...restored, pid, missedPackets: [] };
    this.restoring.delete(key);
    return null;
  }

  /** @param {string} key @param {Position} from */
  async claim(key, from) {
    const { fleet, log } = this;
    if (!(await fleet.whenStarted())) return undefined;
    /** @type {string[]} */
    const fields = await fleet.reader.command(["HGETALL", key], 0);
    const names = fields.filter((_, at) => at % 2 === 0);
    const last = Math.max(...names.map(Number));
    const text = fields[names.indexOf(String(last)) * 2 + 1];
    if (!text || this.adapter.isClosed) return undefined;
    const { nsp, sid, since, rooms, data } = decode(text);
    if (nsp !== this.adapter.nsp.name) return undefined;
    const generation = last + 1;
    if (!(await fleet.writer.command(["HSETEX", key, "FNX", "PX", this.liveMs, "FIELDS", 1, generation, text], 0))) return undefined;
    this.takenOver(sid, generation);
    const told = log.append(fleet.line({ type: "takeover", nsp, data: { sid, generation } }));
    const [index] = await Promise.all([told, fleet.writer.command(["HDEL", key, ...names], 0)]);
    // The former holder may have read further than this server.
    await log.reached(index);
    if (!log.covers(from) || fleet.isOver || this.adapter.isClosed) return undefined;
    this.held.set(sid, { key, generation, since, rooms: new Map(rooms), from });
    return { sid, rooms: rooms.map((/** @type {[string]} */ [room]) => room), data: decode(data)[0] };
  }

  /** @param {Session} session @param {Position} from */
  replay({ since, rooms, socket }, from) {
    const { log, adapter } = this;
    for (const entry of log.after(from)) {
      const { audience } = entry;
      if (!audience || audience.nsp !== adapter.nsp.name || audience.except.some((room) => rooms.has(room))) continue;
      const joined = audience.rooms.length === 0 ? [since] : audience.rooms.map((room) => rooms.get(room));
      if (!joined.some((position) => position && isAfter(entry, position))) continue;
      const { packet } = /** @type {import("./fleet.cjs").Message} */ (this.fleet.read(entry.line)).data;
      packet.data.push(offsetOf(entry.index <= log.cursor ? { ...from, index: entry.index } : { ...entry, index: log.cursor }));
      socket.packet(packet);
    }
    if (from.uid !== this.fleet.uid) this.ahead.set(from.uid, (this.ahead.get(from.uid) ?? new Map()).set(socket.id, from.seq));
  }

  /** Gives the sockets that had this message from its sender before they came here. @param {string} uid @param {number} seq */
  haveSeen(uid, seq) {
    const ahead = this.ahead.get(uid);
    if (!ahead) return [];
    for (const [id, last] of ahead) if (last < seq) ahead.delete(id);
    if (ahead.size === 0) this.ahead.delete(uid);
    return [...ahead.keys()];
  }

  close() {
    clearInterval(this.timer);
  }
}

module.exports = { Sessions };
