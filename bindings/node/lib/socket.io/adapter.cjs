// The Socket.IO adapter of one namespace.
//
// The base class, `ClusterAdapter`, handles messages from other servers. This class builds outgoing messages and
// chooses their pub/sub channels, and `fleet.cjs` sends them.
//
// The base class is not used for sending, because it waits for every server and delivers to the local sockets last. The
// price is that this package wraps internals of Socket.IO (`internals/socket.io/check.cjs`), so the tests run its
// oldest and its newest supported version.
//
// Invariants: every operation is applied to the local sockets before it returns. This server subscribes to the channel
// of every room that has a local member.
"use strict";

const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { Adapter, ClusterAdapter, MessageType } = require("socket.io-adapter");
const { checkSocket } = require("../internals/socket.io/check.cjs");
const {
  aroundMiddlewares,
  currentOutcome,
  forgetConnecting,
  letBroadcastsFail,
} = require("../internals/socket.io/server.cjs");
const { QuorateError } = require("../error.cjs");

if (!MessageType)
  throw new Error("quorate/socket.io needs socket.io-adapter 2.5.4 or later: run `npm update socket.io-adapter`");

const { exceptInOrder, holdBack } = require("../internals/socket.io/hold-packets.cjs");
const { isRecoverable, offsetOf } = require("./recovery/log.cjs");
const { Online } = require("./online.cjs");
const { Sessions } = require("./recovery/sessions.cjs");
const { decode, encode, nameOf, roomText } = require("./messaging/wire.cjs");

/** A message is sent once for each of its rooms. With more rooms than this, it goes to the whole namespace. */
const ROOMS_MAX = 16;
/** How long `socketsJoin` waits for confirmation from a process whose event loop is blocked. */
const JOIN_TIMEOUT_MS = 60_000;
/** How long `fetchSockets` waits for this server to reach a majority of the cluster again. */
const OUTAGE_MAX_MS = 45_000;
const OUTAGE_POLL_MS = 250;

/** The methods of the in-memory adapter, which affect only this server's sockets. */
const local = Adapter.prototype;

/** @typedef {import("socket.io-adapter").BroadcastOptions} Options */
/** @typedef {import("./fleet.cjs").Message} Message */

/** @param {Options} opts */
const plain = ({ rooms, except, flags }) => ({ rooms: [...rooms], except: [...(except ?? [])], flags });

/** Whether a room is the same after it has travelled as JSON. @param {unknown} room */
const isPlainName = (room) => typeof room === "string" || Number.isFinite(room);

/**
 * Returns rooms as the other servers get them. The Redis adapter applies a change of sockets to its own in that form too,
 * so that, for example, a database id joins the same room on all servers. Throws if a room cannot be encoded.
 *
 * @param {Iterable<any>} rooms
 * @param {Options} opts
 * @returns {string[]}
 */
function asSent(rooms, { flags }) {
  const all = [...rooms];
  return flags?.local || all.every(isPlainName) ? all : decode(encode(all));
}

/** @param {Options} opts @returns {Options} */
const optionsAsSent = (opts) => ({
  rooms: new Set(asSent(opts.rooms, opts)),
  except: new Set(asSent(opts.except ?? [], opts)),
  flags: opts.flags,
});

class QuorateAdapter extends ClusterAdapter {
  /** @param {import("socket.io").Namespace} nsp @param {import("./fleet.cjs").Fleet} fleet */
  constructor(nsp, fleet) {
    super(nsp);
    this.fleet = fleet;
    this.isClosed = false;
    /**
     * The number of unconfirmed `socketsJoin` requests for each room. Other servers may not have subscribed to such a
     * room yet, so its broadcasts use the namespace's channel.
     *
     * @type {Map<string, number>}
     */
    this.joining = new Map();
    /** @type {Set<string>} */
    this.connected = new Set();
    /** @type {Sessions | undefined} */
    this.recovery = undefined;
    this.channel = this.channelOf(undefined);
    this.open(fleet);
    this.on("create-room", (room) => this.isClosed || this.fleet.channels.hold(this.channelOf(room)));
    this.on("delete-room", (room) => this.isClosed || this.fleet.channels.release(this.channelOf(room)));
    this.on("join-room", (room, id) => this.connected.has(id) && this.online?.set(id, roomText(room), true));
    this.on("leave-room", (room, id) => this.connected.has(id) && this.online?.set(id, roomText(room), false));
    letBroadcastsFail(nsp);
    aroundMiddlewares(nsp, (socket, run, done) => {
      if (nsp.adapter !== this) return run(done);
      const { id } = socket;
      run((error) => {
        // Socket.IO cleans up only under the last id that a middleware has given the socket.
        if (socket.id !== id && !nsp.sockets.has(id)) {
          forgetConnecting(nsp, id);
          this.delAll(id);
        }
        if (error) done(error);
        else this.admit(socket, done);
      });
    });
  }

  /** Begins to serve, at first or after a close. @param {import("./fleet.cjs").Fleet} fleet */
  open(fleet) {
    this.fleet = fleet;
    this.isClosed = false;
    this.recovery = fleet.log && new Sessions(this, fleet.log);
    this.online = fleet.settings.online ? new Online(fleet, this.nsp.name) : undefined;
    this.listening = fleet.channels.hold(this.channel);
    for (const room of this.rooms.keys()) fleet.channels.hold(this.channelOf(room));
    fleet.adapters.set(this.nsp.name, this);
  }

  /**
   * A room that is an object has no channel of its own, because no other server can name it, and its text may change.
   *
   * @param {unknown} room undefined for the whole namespace
   */
  channelOf(room) {
    return `${this.fleet.key}:to:${nameOf(this.nsp.name, Object(room) === room ? undefined : room)}`;
  }

  /** @param {Iterable<any>} [rooms] */
  channelsOf(rooms = []) {
    const all = Array.from(rooms, (room) => (typeof room?.toJSON === "function" ? room.toJSON() : room));
    const hasChannel = (/** @type {string} */ room) => isPlainName(room) && !this.joining.has(room);
    if (all.length === 0 || all.length > ROOMS_MAX || !all.every(hasChannel)) return [this.channel];
    return all.map((room) => this.channelOf(room));
  }

  /**
   * Resolves when the subscriptions for these rooms are active on all nodes, so that no later broadcast is missed.
   *
   * @param {Iterable<string>} rooms
   */
  inEffect(rooms) {
    return Promise.all([...rooms].map((room) => this.fleet.channels.held.get(this.channelOf(room))?.inEffect));
  }

  /**
   * Delays a socket that has passed all middlewares until the subscriptions for its namespace and rooms are active.
   * Otherwise it could miss broadcasts sent right after it connects.
   *
   * @param {import("socket.io").Socket} socket
   * @param {() => void} next
   */
  async admit(socket, next) {
    checkSocket(socket);
    const { fleet } = this;
    const isStarted = await fleet.whenStarted();
    if (isStarted) {
      const channel = this.channelOf(socket.id);
      await Promise.all([fleet.channels.hold(channel), this.listening, this.inEffect(socket.rooms)]);
      // By the next turn, the socket has been dropped, or has joined its own room, which then holds the channel.
      nextTurn().then(() => fleet.channels.release(channel));
    } else {
      fleet.report("a client was turned away", new QuorateError("TRYAGAIN", "the node has not joined its cluster"));
    }
    // Close the transport, which makes the client reconnect. After a middleware error it would not.
    if (!isStarted || fleet.isOver || this.isClosed) socket.conn.close();
    // Skip `next` for a closed dynamic namespace. Socket.IO would clean it up a second time, and so remove a new
    // namespace of the same name.
    if (this.isClosed) this.delAll(socket.id);
    else next();
  }

  /**
   * Adds a socket to rooms. Resolves once the socket is sure to receive later broadcasts to them. Never rejects.
   *
   * @param {string} id
   * @param {Set<string>} rooms
   */
  addAll(id, rooms) {
    const socket = this.nsp.sockets.get(id);
    // Start buffering the client's packets before the join, because `join-room` listeners may write to the client.
    const inEffect = Promise.resolve().then(() => this.inEffect(rooms));
    if (socket) holdBack(socket.conn, inEffect);
    local.addAll.call(this, id, rooms);
    if (socket && !this.connected.has(id)) {
      this.connected.add(id);
      // Delay the CONNECT packet until the `connection` listeners have run and the rooms that they joined are
      // subscribed to.
      holdBack(
        socket.conn,
        Promise.resolve().then(() => this.inEffect(socket.rooms)),
      );
      this.list(id, true);
      this.recovery?.connected(socket);
    }
    return this.settled(id, rooms, inEffect);
  }

  /**
   * With the `online` setting, adds a socket to the replicated member sets of its namespace and rooms.
   *
   * @param {string} id
   * @param {boolean} isNew
   */
  list(id, isNew) {
    if (this.online)
      for (const room of [undefined, ...[...(this.sids.get(id) ?? [])].map(roomText)])
        this.online.set(id, room, true, isNew);
  }

  /** Calls `visit` for each local socket that a broadcast reaches. @param {{ rooms: Iterable<string>, except?: Iterable<string> }} opts @param {(socket: any) => void} visit */
  each({ rooms, except }, visit) {
    /** @type {any} */ (this).apply({ rooms: new Set(rooms), except: new Set(except) }, visit);
  }

  /** Disconnects clients that have missed packets. They reconnect, and are not recovered. @param {{ rooms: string[], except: string[] }} opts */
  drop(opts) {
    this.each(opts, (socket) => {
      this.recovery?.sent(socket.id, undefined);
      socket.conn.close();
    });
  }

  /** @param {string} id @param {string} room */
  del(id, room) {
    local.del.call(this, id, room);
    return this.settled(id, [room]);
  }

  /** Waits for the writes that a change of a socket's rooms has caused. @param {string} id @param {Iterable<string>} rooms @param {Promise<unknown>} [more] */
  async settled(id, rooms, more) {
    await Promise.all([
      more,
      this.recovery?.changed(id),
      ...[...rooms].map((room) => this.online?.written(id, roomText(room))),
    ]);
  }

  /** @param {string} id */
  delAll(id) {
    local.delAll.call(this, id);
    if (this.connected.delete(id)) this.online?.set(id, undefined, false);
    this.recovery?.left(id);
  }

  /**
   * Sends a message to the other servers that have members in its rooms. Throws if the message cannot be encoded.
   *
   * @param {number} type
   * @param {any} data
   */
  tell(type, data) {
    if (!data.opts?.flags?.local)
      this.fleet.sender().send(this.channelsOf(data.opts?.rooms), { type, nsp: this.nsp.name, data });
  }

  /**
   * Sends a request to the other servers that have members in its rooms, and passes each response to `take`. Resolves
   * when all have answered.
   *
   * @param {Message["type"]} type
   * @param {any} data
   * @param {import("./messaging/requests.cjs").Request["take"]} take
   * @param {number} [timeoutMs]
   */
  ask(type, data, take, timeoutMs = data.opts?.flags?.timeout || this.fleet.settings.requestTimeoutMs) {
    if (data.opts?.flags?.local) return Promise.resolve();
    const sender = this.fleet.sender();
    // The last server may outlive its node, for example after a hand-over through the store. It has nobody to ask.
    if (sender.isOver && sender.closed && sender.isStarted && sender.peers.size === 0) return Promise.resolve();
    return sender.requests.ask(this.channelsOf(data.opts?.rooms), { type, nsp: this.nsp.name, data }, timeoutMs, take);
  }

  /**
   * Returns the adapter that makes a call in place of this one, if any. A listener may still use a dynamic namespace that
   * Socket.IO has removed and created again, and this server's messages do not come back to it.
   *
   * @param {Options} [opts]
   */
  successorFor(opts) {
    const current = this.isClosed && !opts?.flags?.local ? this.fleet.adapters.get(this.nsp.name) : undefined;
    return current?.fleet === this.fleet && !current.isClosed ? current : undefined;
  }

  /** @param {any} message */
  async doPublish(message) {
    this.tell(message.type, message.data);
    return "";
  }

  /** @param {string} uid @param {any} response */
  async doPublishResponse(uid, { type, data }) {
    if (type === MessageType.SERVER_SIDE_EMIT_RESPONSE) this.fleet.requests.settle(uid, data.requestId);
    try {
      this.fleet.requests.respond(uid, type, data);
    } catch (/** @type {any} */ error) {
      this.fleet.requests.respond(uid, "failed", { requestId: data.requestId, reason: error.message });
    }
  }

  /** Acts on a message of another server. @param {string} uid @param {number} seq @param {Message} message */
  receive(uid, seq, message) {
    const { type, data } = message;
    const { log } = this.fleet;
    if (type === "takeover") return this.recovery?.takenOver(data.sid, data.generation);
    if (type === "lost") return data.opts && this.drop(data.opts);
    if (type === "rooms")
      return void this.doPublishResponse(uid, {
        type: "answer",
        data: { requestId: seq, rooms: [...this.rooms.keys()] },
      });
    if (type === MessageType.SERVER_SIDE_EMIT && message.isRequest) this.fleet.requests.owe(uid, seq);
    const offset = log && offsetOf(log.position);
    if (this.recovery && type === MessageType.BROADCAST && !message.isRequest && !data.opts.flags?.volatile) {
      data.opts.except = data.opts.except.concat(this.recovery.haveSeen(uid, seq));
      if (isRecoverable(data.packet, data.opts.flags))
        this.each(data.opts, ({ id }) => this.recovery?.sent(id, offset));
    }
    const opts = type === MessageType.BROADCAST && { ...data.opts, except: exceptInOrder(data.opts.except) };
    try {
      this.onMessage(/** @type {any} */ ({ ...message, uid, data: opts ? { ...data, opts } : data }), offset);
    } catch (error) {
      // What a listener throws is uncaught, but a packet from another server must not end this process.
      if (!opts || this.canEncode(data.packet)) throw error;
      return this.fleet.report("the parser has refused a broadcast of another process", error);
    }
    if (type === MessageType.SOCKETS_JOIN && message.isRequest) {
      this.inEffect(data.rooms).then(() => this.fleet.requests.respond(uid, type, { requestId: seq }));
    } else if (type === MessageType.BROADCAST && message.isRequest) {
      this.expireAcks(data.packet.id, data.opts);
    }
  }

  /** Returns whether the server's parser takes a packet. @param {any} packet */
  canEncode(packet) {
    try {
      this.nsp.server.encoder.encode(packet);
      return true;
    } catch {
      return false;
    }
  }

  /** Forgets the callbacks for clients that do not acknowledge in time. @param {number} id @param {any} opts */
  expireAcks(id, { rooms, flags }) {
    /** @type {Array<Map<number, unknown>>} */
    const waiting = [];
    this.each({ rooms }, (socket) => waiting.push(socket.acks));
    if (waiting.length > 0) setTimeout(() => waiting.forEach((acks) => acks.delete(id)), flags?.timeout).unref();
  }

  /**
   * Broadcasts a packet to local and remote sockets. Not `async`, so that `emit` throws if the packet cannot be
   * encoded.
   *
   * @param {any} packet
   * @param {Options} opts
   * @returns {any}
   */
  broadcast(packet, opts) {
    const successor = this.successorFor(opts);
    if (successor) return successor.broadcast(packet, opts);
    const { log } = this.fleet;
    // With recovery, Socket.IO routes `socket.emit` through here too. A packet with an ack id is for one local socket,
    // so other servers do not need it.
    if (packet.id === undefined) this.tell(MessageType.BROADCAST, { packet, opts: plain(opts) });
    const offset = log && isRecoverable(packet, opts.flags) && offsetOf(log.position);
    if (offset) this.each(opts, ({ id }) => this.recovery?.sent(id, offset));
    // Copy the packet, because a parent namespace passes the same object to all its children.
    const copy = { ...packet, data: offset ? [...packet.data, offset] : packet.data };
    local.broadcast.call(this, copy, { ...opts, except: new Set(exceptInOrder(opts.except)) });
  }

  /** @param {any} packet @param {Options} opts @param {(count: number) => void} countClients @param {(response: unknown) => void} ack @returns {void} */
  broadcastWithAck(packet, opts, countClients, ack) {
    const successor = this.successorFor(opts);
    if (successor) return successor.broadcastWithAck(packet, opts, countClients, ack);
    // Socket.IO calls `serverCount` next, and expects that many calls of `countClients`. `finish` makes them all when
    // the request ends.
    const servers = this.fleet.peers.size + 1;
    const outcome = currentOutcome();
    /** How many acknowledgements each server still owes. @type {Map<string, number>} */
    const owed = new Map();
    let clients = 0;
    let answers = 0;
    const take = (/** @type {unknown} */ response) => {
      if (outcome?.error) return;
      answers += 1;
      ack(response);
    };
    const asked = this.ask(MessageType.BROADCAST, { packet, opts: plain(opts) }, ({ type, data }, uid) => {
      const isAck = type === MessageType.BROADCAST_ACK;
      const left = (owed.get(uid) ?? 0) + (isAck ? -1 : data.clientCount);
      owed.set(uid, left);
      if (isAck) {
        clients += 1;
        take(data.packet);
      }
      return left === 0;
    });
    const finish = () => Array.from({ length: servers }, (_, at) => countClients(at === 0 ? clients : 0));
    const fail = (/** @type {any} */ error) => {
      // Socket.IO reports the timeout itself.
      if (error.code === "TIMEOUT") return;
      if (error.code !== "GONE" || !outcome) return this.fleet.report("a broadcast will time out", error);
      // Socket.IO now takes the answers so far for complete, and its callback gets them with the error.
      [outcome.error, clients] = [error, answers];
      this.each({ rooms: opts.rooms }, (socket) => socket.acks.delete(packet.id));
      finish();
    };
    asked.then(finish, fail);
    // This comes last, because it throws if the server's parser refuses the packet.
    local.broadcastWithAck.call(this, packet, opts, (count) => (clients += count), take);
  }

  async serverCount() {
    return this.fleet.peers.size + 1;
  }

  /** @param {Options} given @param {string[]} names @returns {any} */
  addSockets(given, names) {
    const successor = this.successorFor(given);
    if (successor) return successor.addSockets(given, names);
    const [opts, rooms] = [optionsAsSent(given), asSent(names, given)];
    const asked = this.ask(MessageType.SOCKETS_JOIN, { opts: plain(opts), rooms }, () => true, JOIN_TIMEOUT_MS);
    const joined = opts.flags?.local ? [] : [...rooms];
    for (const room of joined) this.joining.set(room, (this.joining.get(room) ?? 0) + 1);
    asked
      .catch((error) => this.fleet.report("socketsJoin was not confirmed", error))
      .then(() => {
        for (const room of joined) {
          const left = (this.joining.get(room) ?? 0) - 1;
          if (left > 0) this.joining.set(room, left);
          else this.joining.delete(room);
        }
      });
    local.addSockets.call(this, opts, rooms);
  }

  /** @param {Options} given @param {string[]} names @returns {any} */
  delSockets(given, names) {
    const [opts, rooms] = [optionsAsSent(given), asSent(names, given)];
    this.tell(MessageType.SOCKETS_LEAVE, { opts: plain(opts), rooms });
    local.delSockets.call(this.successorFor(opts) ?? this, opts, rooms);
  }

  /** @param {Options} given @param {boolean} close @returns {any} */
  disconnectSockets(given, close) {
    const opts = optionsAsSent(given);
    this.tell(MessageType.DISCONNECT_SOCKETS, { opts: plain(opts), close });
    local.disconnectSockets.call(this.successorFor(opts) ?? this, opts, close);
  }

  /**
   * Asks again after an outage, unless the caller has given a timeout. The Redis adapter also waits for its connection
   * before its timeout begins.
   *
   * @param {Options} opts
   */
  async fetchSockets(opts) {
    const fleet = opts.flags?.local ? this.fleet : this.fleet.sender();
    const end = performance.now() + OUTAGE_MAX_MS;
    for (;;) {
      const began = performance.now();
      try {
        return await this.fetchSocketsOnce(opts);
      } catch (error) {
        const hasMetOutage = fleet.isHalted || fleet.resumedAt > began;
        if (/** @type {any} */ (error).code !== "TIMEOUT" || opts.flags?.timeout || !hasMetOutage) throw error;
        while (fleet.isHalted && !fleet.isOver && performance.now() < end) await sleep(OUTAGE_POLL_MS);
        if (performance.now() >= end) throw error;
      }
    }
  }

  /** @param {Options} opts */
  async fetchSocketsOnce(opts) {
    /** @type {any[][]} */
    const remote = [];
    const asked = this.ask(
      MessageType.FETCH_SOCKETS,
      { opts: plain(opts) },
      ({ data }) => remote.push(data.sockets) > 0,
    );
    const [own] = await Promise.all([local.fetchSockets.call(this.successorFor(opts) ?? this, opts), asked]);
    return own.concat(remote.flat());
  }

  /** @param {any[]} packet @returns {any} */
  serverSideEmit(packet) {
    const ack = packet.at(-1);
    if (typeof ack !== "function") return this.tell(MessageType.SERVER_SIDE_EMIT, { packet });
    /** @type {unknown[]} */
    const responses = [];
    const asked = this.ask(
      MessageType.SERVER_SIDE_EMIT,
      { packet: packet.slice(0, -1) },
      ({ data }) => responses.push(data.packet) > 0,
    );
    // The text is that of the Redis adapter.
    const late = (/** @type {number} */ missing) =>
      `timeout reached: only ${responses.length} responses received out of ${responses.length + missing}`;
    return void asked.then(
      () => ack(null, responses),
      (error) => ack(error.missing > 0 ? new QuorateError("TIMEOUT", late(error.missing)) : error, responses),
    );
  }

  /**
   * Returns the ids of the sockets in these rooms across all servers. Socket.IO's `allSockets` calls this.
   *
   * @param {Set<string>} rooms
   */
  async sockets(rooms) {
    return new Set((await this.fetchSockets({ rooms, flags: {} })).map(({ id }) => id));
  }

  /** Returns the rooms of this namespace on all servers, including the room of each socket. @returns {Promise<Set<string>>} */
  async allRooms() {
    const { fleet } = this;
    if (!fleet.closed && !(await fleet.whenStarted()))
      throw new QuorateError("TRYAGAIN", "the adapter has not joined its cluster");
    /** @type {Array<{ rooms: Iterable<string> }>} */
    const answers = [{ rooms: [...(this.successorFor() ?? this).rooms.keys()] }];
    await this.ask("rooms", {}, ({ data }) => answers.push(data) > 0);
    return new Set(answers.flatMap(({ rooms }) => [...rooms]));
  }

  /**
   * Waits for this server's pending writes, and returns the replicated member sets. Returns undefined if they may be
   * incomplete: a server lacks the `online` setting or has lost its session, or the sets are being rebuilt. A closed server
   * cannot tell.
   */
  async completeSets() {
    if (this.fleet.closed) return undefined;
    if (!(await this.fleet.whenStarted())) throw new QuorateError("TRYAGAIN", "the adapter has not joined its cluster");
    if (!this.online || [...this.fleet.peers.values()].some((peer) => !peer.online)) return undefined;
    const { writes, reader, table, uid } = this.fleet;
    await writes.flush();
    // A database flush deletes both the server table and the sets, so a missing row means that the sets need
    // rebuilding.
    if (!(await reader.command(["HGET", table, uid], 0))) await this.fleet.readTable();
    return this.fleet.refilling || !this.fleet.stalledServers.isEmpty ? undefined : this.online;
  }

  /** @param {string} [room] */
  async members(room) {
    return (
      (await this.completeSets())?.members(room) ?? [...(await this.sockets(new Set(room === undefined ? [] : [room])))]
    );
  }

  /** @param {string} [room] */
  async size(room) {
    return (await this.completeSets())?.size(room) ?? (await this.members(room)).length;
  }

  /** @param {{ sid: string }} session */
  persistSession({ sid }) {
    this.recovery?.persist(sid);
  }

  /** @param {string} pid @param {string} offset @returns {Promise<any>} */
  async restoreSession(pid, offset) {
    return this.recovery?.restore(pid, offset) ?? null;
  }

  /**
   * Releases this namespace's subscriptions. The main namespace closes only with its server, so it also closes the
   * `Fleet` that all namespaces share. A closed adapter receives nothing, but can still send.
   */
  async close() {
    const { fleet } = this;
    if (!this.isClosed) {
      this.isClosed = true;
      for (const room of [undefined, ...this.rooms.keys()]) fleet.channels.release(this.channelOf(room));
      if (this.nsp.name !== "/" && fleet.adapters.get(this.nsp.name) === this) fleet.adapters.delete(this.nsp.name);
    }
    if (this.nsp.name === "/") await fleet.close();
  }
}

exports.QuorateAdapter = QuorateAdapter;
