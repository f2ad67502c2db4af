// Connects one Socket.IO server to the others: it tracks which servers exist, and routes each message over pub/sub or
// through the recovery log (`log.cjs`). Rooms and sockets are in `adapter.cjs`.
//
// A closed server leaves the table and frees everything as soon as it has nothing left to send. Whatever it sends later
// goes through a temporary `Fleet`, which only sends and is closed from its start.
//
// The server table is a replicated hash with one row per server. Invariant: rows are bound state, which the cluster
// deletes when the writer's session ends, so a dead process leaves no row behind.
"use strict";

const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");
const { optionsOf } = require("../internals/socket.io/server.cjs");
const { Aside } = require("../hosting/store-hand-over.cjs");
const { QuorateError } = require("../error.cjs");
const { BOUND, Handle } = require("../handle.cjs");
const { keepWhileReachable, noteClosing, prepareExit } = require("./closed-servers.cjs");
const { StalledServers } = require("./stalled-servers.cjs");
const { PASSING, backOff } = require("./messaging/backoff.cjs");
const { CatchUp } = require("./messaging/catch-up.cjs");
const { Channels, Kind, newUid } = require("./messaging/channels.cjs");
const { Emitters } = require("./redis-emitter/emitters.cjs");
const { Log, audienceOf } = require("./recovery/log.cjs");
const { Outbox } = require("./recovery/outbox.cjs");
const { Repair } = require("./recovery/repair.cjs");
const { Requests } = require("./messaging/requests.cjs");
const { Shares } = require("./recovery/memory-budgets.cjs");
const { watchPort } = require("./traffic.cjs");
const { decodeMessage, encodeMessage } = require("./messaging/wire.cjs");
const { Writes } = require("./messaging/writes.cjs");
const { warn } = require("../warnings.cjs");

/** How long the other servers get to rewrite their rows after the server table was deleted. */
const REFILL_MS = 5_000;
/** With at least this many peers, a server waits a random time before it rereads the table after losing messages. */
const SMALL_FLEET_MAX = 32;
/** The maximum of that random delay, per peer. It keeps all servers from reading at once. */
const SPREAD_MS = 10;
/** How long `whenStarted`, and thus a connecting client, waits for this server to join the cluster. */
const START_MAX_MS = 10_000;
/** How long a close waits for requests and writes. */
const CLOSE_MAX_MS = 3_000;
/** How long the messages of a closed server wait for an unavailable cluster. They keep the process alive meanwhile. */
const SEND_MAX_MS = 30_000;
const POLL_MS = 5;
/** The minimum interval between two prints of the same warning. */
const WARNING_MS = 10_000;
/** Only quorate 0.8.0 reads this. It takes a server without it for one that can neither catch up nor drop duplicates. */
const REVISION = 2;

/** @typedef {{ key: string, online: boolean, requestTimeoutMs: number, recoveryBytesMax: number }} Settings */
/**
 * A row of the server table. `since` is the log index at which the server started.
 *
 * @typedef {{ hasLog: boolean, online: boolean, revision: number, since?: number, node?: string, sign?: import("../client/life-sign.cjs").Sign }} Peer
 */
/**
 * A message between servers. A numeric `type` is a Socket.IO `MessageType`, and a string is one of this adapter's own
 * types. `relayed` marks a Redis emitter's packet (see `relay.cjs`).
 *
 * @typedef {{ type: number | string, nsp?: string, isRequest?: boolean, relayed?: [term: number, holder: string, hash: string], data?: any }} Message
 */

/** @param {() => boolean} holds */
async function waitWhile(holds) {
  while (holds()) await sleep(POLL_MS);
}

class Fleet {
  /** @type {Map<string, import("./adapter.cjs").QuorateAdapter>} */
  adapters;
  /** @type {Map<string, number>} */
  warned;

  /**
   * @param {Handle} handle
   * @param {any} server
   * @param {Settings} settings
   * @param {{ ownsNode: boolean, sendsFor?: Fleet }} role `ownsNode` is false if the program has passed its own node to
   *   the adapter. `sendsFor` is the `Fleet` of a closed server, for which this one only sends.
   */
  constructor(handle, server, settings, { ownsNode, sendsFor }) {
    this.server = server;
    this.settings = settings;
    this.ownsNode = ownsNode;
    this.isSendOnly = sendsFor !== undefined;
    this.hasRecovery = Boolean(optionsOf(server).connectionStateRecovery);
    this.key = settings.key;
    this.uid = newUid();
    /** The sequence number of this server's last message. */
    this.seq = 0;
    this.handle = handle;
    /** @type {import("../hosting/server-report.cjs").ServerState | undefined} */
    this.serverState = sendsFor ? undefined : handle.shared.servers.add();
    if (this.serverState) watchPort(server, this.serverState);
    // A handle runs its calls in order. Writes and reads get separate handles, so that pub/sub messages do not queue
    // behind calls that need a quorum.
    this.writer = new Handle(handle.shared);
    this.writer.isInternal = true;
    this.reader = new Handle(handle.shared);
    this.everyone = `${this.key}:everyone`;
    this.table = `${this.key}:servers`;
    /** The other servers. @type {Map<string, Peer>} */
    this.peers = new Map();
    /** Those of them that have announced their close. @type {Set<string>} */
    this.closedPeers = new Set();
    /** The number of other servers that read the recovery log. */
    this.readers = 0;
    /** Whether this server has called `noteUnlogged` since the last log reader left. Only set without recovery. */
    this.hasNotedUnlogged = false;
    /**
     * Set for `REFILL_MS` after the server table was lost. Meanwhile, a missing row does not mean that its server is
     * gone.
     *
     * @type {NodeJS.Timeout | undefined}
     */
    this.refilling = undefined;
    /** @type {import("./router.cjs").Router | undefined} */
    this.router = undefined;
    /** @type {import("./hosting.cjs").Hosting | undefined} */
    this.hosting = undefined;
    this.adapters = sendsFor?.adapters ?? new Map();
    this.warned = sendsFor?.warned ?? new Map();
    this.isStarted = false;
    /** Whether the adapter has stopped, because its node has stopped, it has failed, or the server has closed. */
    this.isOver = false;
    /** Whether this server has closed, and has begun to remove its row. Nobody waits for its answers any more. */
    this.isUnlisted = this.isSendOnly;
    /** When the program has last sent through this `Fleet` after its close, by `performance.now()`. */
    this.lastSentAt = 0;
    /** The latest `Fleet` that has sent for this one. @type {Fleet | undefined} */
    this.lateSender = undefined;
    /** Whether the node has no contact with a majority. */
    this.isHalted = false;
    /** When the node has last regained a majority, by `performance.now()`. */
    this.resumedAt = -Infinity;
    this.isTableStale = false;
    /** The servers whose rows have to be read again. @type {Set<string>} */
    this.staleRows = new Set();
    /**
     * The ids of nodes whose bound state was deleted. The rows of their servers must be read again.
     *
     * @type {Set<string>}
     */
    this.endedNodes = new Set();
    /** @type {NodeJS.Timeout | undefined} */
    this.lateRead = undefined;
    this.isEntering = false;
    /** @type {Promise<void> | undefined} */
    this.reading = undefined;
    /** @type {Promise<void> | undefined} */
    this.closed = undefined;
    /** @type {StalledServers} */
    this.stalledServers = new StalledServers(this);
    /** @type {CatchUp} */
    this.catchUp = new CatchUp(this);
    /** @type {Channels} */
    this.channels = new Channels(this);
    /** @type {Requests} */
    this.requests = new Requests(this);
    /** @type {Writes} */
    this.writes = new Writes(this);
    /** @type {Log | undefined} */
    this.log = this.hasRecovery && !sendsFor ? new Log(this, optionsOf(server)) : undefined;
    /** @type {Outbox} */
    this.outbox = new Outbox(this);
    /** @type {Repair} */
    this.repair = new Repair(this);
    /** @type {Shares} */
    this.shares = new Shares(this);
    /** @type {Emitters} */
    this.emitters = new Emitters(this);
    /** @type {Peer} */
    this.own = { hasLog: this.log !== undefined, online: settings.online, revision: REVISION };
    this.onEvent = this.onEvent.bind(this);
    handle.shared.events.on("event", this.onEvent);
    handle.onLost = /** @type {any} */ (this.onLost.bind(this));
    /** @type {Set<() => void>} */
    this.waiters = new Set();
    /** @type {Promise<void>} */
    this.started = this.start()
      .catch((error) => this.fail(error))
      .then(() => this.waiters.forEach((wake) => wake()));
    if (sendsFor) this.close();
  }

  /** Returns the `Fleet` that takes this server's next message. It is over only if nothing can be sent. @returns {Fleet} */
  sender() {
    if (!this.closed) return this;
    const { shared } = this.handle;
    let sender = this.lateSender ?? this;
    if (sender.isOver && !shared.left && !Aside.of(shared).isPrepared) {
      sender = new Fleet(new Handle(shared), this.server, this.settings, { ownsNode: this.ownsNode, sendsFor: this });
      this.lateSender = sender;
    }
    sender.lastSentAt = performance.now();
    return sender;
  }

  /**
   * Waits for this server to start, and returns whether it has. The wait is bounded, so that clients do not pile up
   * during a cluster outage.
   */
  async whenStarted() {
    if (this.isStarted || this.isOver) return this.isStarted;
    this.handle.shared.servers.noteCall();
    await new Promise((resolve) => {
      const wake = () => {
        clearTimeout(timer);
        resolve(this.waiters.delete(wake));
      };
      const timer = setTimeout(wake, START_MAX_MS).unref();
      this.waiters.add(wake);
    });
    return this.isStarted;
  }

  /**
   * Whether messages go through the recovery log. True during startup, when it is not yet known whether any server
   * reads it.
   */
  get isLogged() {
    return this.hasRecovery || this.readers > 0 || !this.isStarted;
  }

  /** @param {Map<string, Peer>} peers */
  setPeers(peers) {
    const before = this.peers;
    this.peers = peers;
    this.stalledServers.notePeers();
    this.readers = [...peers.values()].filter(({ hasLog }) => hasLog).length;
    if (this.readers > 0) this.hasNotedUnlogged = false;
    const gone = [...before.keys()].filter((uid) => !peers.has(uid));
    const lost = gone.filter((uid) => !this.closedPeers.delete(uid));
    if (gone.length > 0) this.requests.gone(gone, lost);
  }

  /**
   * Appends an `unlogged` entry to the recovery log, if it exists, to record that packets have bypassed it. Readers
   * then refuse to recover clients from earlier positions. Without the entry, a client could be recovered with packets
   * silently missing.
   */
  noteUnlogged() {
    const { log, writer, outbox } = this;
    if (this.hasNotedUnlogged) return;
    this.hasNotedUnlogged = !log;
    log?.distrust();
    const message = { type: "unlogged", data: {} };
    this.writes.put(outbox.key, async () => {
      if (log || (await writer.command(["EXISTS", outbox.key], 0))) await outbox.append(this.uid + this.line(message));
    });
  }

  /** Rewrites the sessions and other recovery data after the database was flushed. */
  saveAgain() {
    for (const adapter of this.adapters.values()) adapter.recovery?.saveAgain();
    this.emitters.relay?.save();
    this.readTable();
  }

  /** @param {string} uid */
  inbox(uid) {
    return `${this.key}:server:${uid}`;
  }

  async start() {
    await Promise.all([this.channels.hold(this.inbox(this.uid)), this.channels.hold(this.everyone)]);
    if (!this.isSendOnly) await this.join();
    if (!this.isOver) await this.readTable();
    this.isStarted = !this.isOver;
  }

  /** Begins to receive, and makes this server known. Each step is left out if the server has stopped meanwhile. */
  async join() {
    if (!this.isOver) this.own.node = (await this.handle.status({ withMembers: false })).node.id;
    if (!this.isOver) this.own.sign = await this.stalledServers.open();
    if (!this.isOver) await this.log?.start();
    this.own.since = this.log?.history;
    if (!this.isOver) await Promise.all([this.emitters.start(), this.log && this.shares.refresh()]);
    await this.patiently(() => this.enter());
  }

  /** Adds this server to the server table, and announces it. Resolves when the announcement has been delivered. */
  async enter() {
    await this.writeRow();
    if (!this.closed) await new Promise((counted) => this.announce(this.own, counted));
  }

  /**
   * Writes this server's row. `hasLog` must be the first JSON field: the leader recognizes the adapter's keys by it,
   * and reserves memory for them.
   */
  async writeRow() {
    if (!this.closed) await this.writer.command(["HSET", this.table, this.uid, JSON.stringify(this.own)], BOUND);
  }

  /**
   * Retries a call with backoff until it succeeds, fails permanently, or this server stops.
   *
   * @param {() => Promise<any>} call
   */
  async patiently(call) {
    for (let failures = 0; ; failures += 1) {
      try {
        return await call();
      } catch (/** @type {any} */ error) {
        if (!PASSING.has(error.code) || this.isOver) throw error;
        this.report("the adapter waits for the cluster", error);
        await backOff(failures);
      }
    }
  }

  /** Notifies the other servers that the table has changed. @param {Peer} [own] @param {(count: Promise<number | null>) => void} [counted] */
  announce(own, counted) {
    this.channels.send(this.everyone, Kind.PLAIN, this.line({ type: "table", data: { own } }), counted);
  }

  readTable() {
    this.isTableStale = true;
    return this.refresh();
  }

  /** Rereads the stale parts of the server table, and repeats if more become stale meanwhile. Never rejects. */
  refresh() {
    this.reading ??= (async () => {
      try {
        do await this.readStale();
        while (this.isTableStale || this.staleRows.size + this.endedNodes.size > 0);
      } catch (/** @type {any} */ error) {
        this.isTableStale = true;
        this.report("the table of servers was not read", error);
      }
      this.reading = undefined;
    })();
    return this.reading;
  }

  /**
   * Updates `peers` from the server table. Every server does this whenever another starts or stops, so it reads only
   * the stale rows if it can. It also reads its own row, to detect that the table was lost.
   */
  async readStale() {
    const { staleRows, endedNodes } = this;
    if (endedNodes.size > 0)
      for (const [uid, { node }] of this.peers) if (!node || endedNodes.has(node)) staleRows.add(uid);
    const uids = this.isTableStale ? undefined : [this.uid, ...staleRows];
    this.isTableStale = false;
    staleRows.clear();
    endedNodes.clear();
    const rows = await this.patiently(() => this.readRows(uids));
    if (this.isTableStale) return;
    if (this.isStarted && !this.closed && !rows.get(this.uid)) this.enterAgain();
    const peers = new Map(this.peers);
    for (const uid of uids ?? new Set([...peers.keys(), ...rows.keys()])) {
      // An announcement that arrived during the read is newer than the row.
      if (uid === this.uid || staleRows.has(uid)) continue;
      if (rows.get(uid)) peers.set(uid, JSON.parse(rows.get(uid)));
      else if (!this.refilling && !this.stalledServers.keeps(uid)) peers.delete(uid);
    }
    this.setPeers(peers);
  }

  /** @param {string[]} [uids] omit it to read all rows @returns {Promise<Map<string, string | null>>} */
  async readRows(uids) {
    const list = await this.reader.command(uids ? ["HMGET", this.table, uids] : ["HGETALL", this.table], 0);
    if (uids) return new Map(uids.map((uid, at) => [uid, list[at]]));
    return new Map(Array.from({ length: list.length / 2 }, (_, at) => [list[2 * at], list[2 * at + 1]]));
  }

  /**
   * Registers this server again after the table was deleted or the cluster rolled back. The row is written after the
   * `online` member sets, because its presence signals that they are complete.
   */
  enterAgain() {
    if (this.isEntering) return;
    this.isEntering = true;
    clearTimeout(this.refilling);
    this.refilling = setTimeout(() => {
      this.refilling = undefined;
      if (!this.isOver) this.readTable();
    }, REFILL_MS).unref();
    for (const adapter of this.adapters.values()) for (const id of adapter.connected) adapter.list(id, false);
    this.writes.put(this.table, () => this.enter().then(() => (this.isEntering = false)));
  }

  /** @param {string} name @param {string} [reason] @param {string} [node] */
  onEvent(name, reason, node) {
    if (name === "stopped") this.fail(new QuorateError("STOPPED", reason));
    if (name === "halted" || name === "resumed") this.isHalted = name === "halted";
    if (name === "resumed") this.resumedAt = performance.now();
    if (name === "halted") for (const uid of this.peers.keys()) this.stalledServers.checkDeath(uid);
    if (name === "sessionRenewed" && !this.closed) this.announce(this.own);
    if (name === "boundTaken") {
      this.endedNodes.add(String(node));
      this.refresh();
    }
    if (["sessionRenewed", "resumed", "missed", "notificationsLost"].includes(name)) this.readTable();
  }

  /**
   * @param {string} cause
   * @param {number | null} count the number of lost messages; null if unknown, as after a process dies
   * @param {string | null} [publisher] the id of the node whose link has broken, unless several have
   */
  onLost(cause, count, publisher) {
    if (cause === "keyspace") return;
    if (cause !== "link" || !this.catchUp.begin(publisher, count)) this.noteLoss(cause, count);
  }

  /** Reports messages that are lost for good. @param {string} cause @param {number | null} count */
  noteLoss(cause, count) {
    if (count !== null) this.requests.lost();
    const why = cause === "slow" ? "this process was too slow" : "the link to another process broke";
    this.report(count === null ? "messages may be missing" : "messages are missing", new QuorateError("LOST", why));
    if (this.peers.size < SMALL_FLEET_MAX) return void this.readTable();
    const read = () => {
      this.lateRead = undefined;
      if (!this.isOver) this.readTable();
    };
    this.lateRead ??= setTimeout(read, Math.random() * this.peers.size * SPREAD_MS).unref();
  }

  /** Numbers and encodes a message. Throws if it cannot be encoded. @param {Message} message */
  line(message) {
    const text = encodeMessage(message);
    this.seq += 1;
    return `${this.seq} ${text}`;
  }

  /** @param {string} line @returns {Message | undefined} */
  read(line) {
    try {
      const message = decodeMessage(line.slice(line.indexOf(" ") + 1));
      if (!(parseInt(line, 10) > 0) || !message?.type || !message.data)
        throw new Error("it has no number, type or data");
      return message;
    } catch (/** @type {any} */ error) {
      return void this.report("a message is not from this adapter", error);
    }
  }

  /** Sends a message to the other servers. Throws if it cannot be encoded. @param {string[]} channels @param {Message} message */
  send(channels, message) {
    const line = this.line(message);
    if (this.isOver) {
      this.warn("a message was not sent", new QuorateError("STOPPED", "the adapter has stopped"));
    } else if (this.isLogged && !message.data.opts?.flags?.volatile) {
      this.route(channels, line, message);
    } else {
      if (!this.hasNotedUnlogged && audienceOf(message)) this.noteUnlogged();
      for (const channel of channels) this.channels.send(channel, Kind.PLAIN, line);
    }
  }

  /**
   * Appends a message to the recovery log. Also publishes it on `channels` if some server may not read the log.
   *
   * @param {string[]} channels
   * @param {string} line
   * @param {Message} [message]
   * @param {(error: Error) => void} [refused]
   */
  route(channels, line, message, refused) {
    if (!this.isStarted || this.readers < this.peers.size) {
      for (const channel of channels) this.channels.send(channel, Kind.MIRROR, line);
    }
    this.log?.expect(line, message);
    this.outbox.push(this.uid + line, refused);
  }

  /** Acts on a message that has not come through the log. @param {string} uid @param {number} seq @param {Message} message */
  deliverDirect(uid, seq, message) {
    if (this.log && audienceOf(message)) {
      // A reconnecting client names its last packet by an offset, which includes the log index and `this.seq`. This
      // packet does not advance the index, so advance `this.seq`, or it would share the previous packet's offset.
      this.seq += 1;
      this.noteUnlogged();
    }
    this.deliver(uid, seq, message);
  }

  /**
   * Handles a message from another server. An exception from a listener is rethrown on the next tick, so that it does
   * not interrupt the delivery of later messages.
   *
   * @param {string} uid
   * @param {number} seq
   * @param {Message} message
   */
  deliver(uid, seq, message) {
    const { type, data } = message;
    const adapter = this.closed ? undefined : this.adapters.get(message.nsp ?? "");
    try {
      if (type === "table") {
        if (data.own) this.setPeers(new Map(this.peers).set(uid, data.own));
        else if (this.peers.has(uid)) this.closedPeers.add(uid);
        this.staleRows.add(uid);
        this.refresh();
      } else if (type === "tail") {
        this.requests.respond(uid, "got", { requestId: seq });
        this.repair.answer(data).then((answer) => this.requests.respond(uid, "answer", { ...answer, requestId: seq }));
      } else if (type === "lost" && message.nsp === undefined) {
        this.lose("a process could not write them to the log");
      } else if (type === "roll") {
        this.requests.answerRollCall(uid, data.requestId);
      } else {
        if (message.isRequest) {
          data.requestId = seq;
          this.requests.respond(uid, adapter ? "got" : "pass", { requestId: seq });
        }
        adapter?.receive(uid, seq, message);
      }
    } catch (error) {
      process.nextTick(() => {
        throw error;
      });
    }
  }

  /**
   * Like `warn`, but silent once this server has stopped, when failures are expected.
   *
   * @param {string} what
   * @param {any} cause
   */
  report(what, cause) {
    if (!this.isOver) this.warn(what, cause);
  }

  /** Emits `error` on the main adapter, or prints a warning if nobody listens. @param {string} what @param {any} cause */
  warn(what, cause) {
    const error = Object.assign(new QuorateError(cause.code ?? "ERR", `${what}: ${cause.message}`), { cause });
    const main = this.adapters.get("/");
    if (main?.listenerCount("error")) return void process.nextTick(() => main.emit("error", error));
    if (performance.now() < (this.warned.get(what) ?? 0)) return;
    this.warned.set(what, performance.now() + WARNING_MS);
    warn("QUORATE_SOCKET_IO_ERROR", `Socket.IO: ${error.message}`);
  }

  /**
   * Stops the adapter after a fatal error. Its clients would miss broadcasts, so they are disconnected and can
   * reconnect to another process.
   *
   * @param {Error} error
   */
  fail(error) {
    if (this.isOver) return;
    this.isOver = true;
    this.stalledServers.close();
    if (this.closed) return void (this.isSending && this.warn("messages were not sent", error));
    this.warn("the adapter has stopped, and this process takes no clients", error);
    this.dropClients();
  }

  /** @param {string} why */
  lose(why) {
    this.requests.lost();
    if (this.closed) return;
    this.report("packets are missing, so the clients of this process are disconnected", new QuorateError("LOST", why));
    this.dropClients();
  }

  dropClients() {
    for (const adapter of this.adapters.values()) adapter.drop({ rooms: [], except: [] });
  }

  /** Whether the node can still do anything. After a hand-over through the store, it answers no call. */
  get canSend() {
    const { shared } = this.handle;
    return !this.isOver && !shared.left && !Aside.of(shared).isPrepared;
  }

  get isSending() {
    return this.channels.isSending || this.outbox.running !== undefined;
  }

  get isWriting() {
    return this.isStarted && this.writes.running !== undefined;
  }

  /**
   * Removes this server from the table. Waits a bounded time for its messages, requests and writes, including those
   * that were made after an earlier close. Afterwards, the process may exit.
   */
  async close() {
    this.closed ??= this.#close();
    await Promise.all([this.closed, this.lateSender?.closed]);
  }

  async #close() {
    const { shared } = this.handle;
    noteClosing(this.#handles);
    // Wait one event loop turn, so that Socket.IO can close the other namespaces first.
    await nextTurn();
    const began = performance.now();
    const stopped = this.#stopWhenIdle(began);
    // A listener may await the close before it answers another server, so the close must not wait for that answer.
    const isBusy = () => this.isSending || this.isWriting || !this.requests.owesAnswers;
    const limitMs = () => CLOSE_MAX_MS + (this.outbox.running ? START_MAX_MS : 0);
    await waitWhile(() => !this.isOver && isBusy() && performance.now() < began + limitMs());
    if (this.isOver) await stopped;
    else if (this.outbox.running || this.isWriting)
      this.report("the last changes are not written yet", new QuorateError("TIMEOUT", "the cluster takes too long"));
    this.router?.close();
    this.hosting?.close();
    this.serverState?.close();
    if (this.ownsNode && !this.isSendOnly) await prepareExit(shared, this.isStarted);
  }

  /** @param {number} began the time of the close */
  async #stopWhenIdle(began) {
    const { requests, outbox } = this;
    if (!this.isSendOnly) {
      // Drain the outbox before leaving the table, or another server could take over logging the Redis emitters' packets
      // while this one still writes them.
      const isDraining = () => outbox.running !== undefined && performance.now() < began + START_MAX_MS;
      await waitWhile(() => this.canSend && (requests.owesAnswers || isDraining()));
      this.isUnlisted = true;
      this.stalledServers.close();
      const remove = () => this.writer.command(["HDEL", this.table, this.uid], BOUND).then(() => this.announce());
      this.writes.put(this.table, remove);
    }
    const unlistedAt = performance.now();
    const isBusy = () =>
      requests.pending.size > 0 ||
      (this.isSending && performance.now() < Math.max(unlistedAt, this.lastSentAt) + SEND_MAX_MS) ||
      (this.isWriting && performance.now() < unlistedAt + CLOSE_MAX_MS);
    // The check and the stop share one turn, so that no message is accepted in between.
    while (this.canSend && isBusy()) await sleep(POLL_MS);
    await this.#stop();
  }

  /** Frees everything that this server has in its node. */
  async #stop() {
    const { shared } = this.handle;
    const isAside = Aside.of(shared).isPrepared;
    // The calls of a node that does not reach its cluster would keep the process alive, so such a node does not stay.
    const isUnreachable = !this.isStarted && this.isSending;
    if (this.outbox.running)
      this.warn("messages were not sent", new QuorateError("STOPPED", "the cluster is unavailable"));
    this.isOver = true;
    this.channels.flush();
    shared.events.off("event", this.onEvent);
    clearTimeout(this.refilling);
    clearTimeout(this.lateRead);
    this.requests.close();
    const unsubscribed = Promise.all([this.channels.close(), this.emitters.close()]);
    if (this.isStarted && !isAside) await unsubscribed;
    for (const handle of this.#handles) handle.release();
    if (this.ownsNode && !isAside && !isUnreachable) keepWhileReachable(shared, this);
    else await shared.leaveUnused();
  }

  get #handles() {
    return [this.handle, this.writer, this.reader, this.emitters.handle];
  }
}

exports.Fleet = Fleet;
