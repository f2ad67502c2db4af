// Sends a request to many servers, and detects when all of them have answered.
//
// A receiver acknowledges each copy of a request at once: with `got` if it will answer, and with `pass` if not.
// Publishing returns the number of copies delivered, so the request is complete when all are acknowledged and answered.
//
// That count may never be reached: a receiver can die first, or an unrelated client can subscribe to the channel. So a
// slow request is followed by a roll call, a ping to all servers. Messages arrive in order, so a server that answers
// the ping has already acknowledged the request if it got it. The request then waits only for known servers that are
// alive. Slow requests share roll calls, so their rate does not grow with the load.
//
// Invariants: a request ends exactly once, either when every live receiver has answered or with an error. One that asks
// for acknowledgements fails if a server that may have received it is gone before its last answer.
"use strict";

const { MessageType } = require("socket.io-adapter");
const { QuorateError } = require("../../error.cjs");
const { Kind } = require("./channels.cjs");

/** The minimum age of a request before its roll call, and the base interval between roll calls. */
const ROLL_CALL_MS = 100;
/** How much each peer adds to the interval between roll calls. */
const PER_SERVER_MS = 5;

/** @typedef {import("../fleet.cjs").Fleet} Fleet */
/** @typedef {import("../fleet.cjs").Message} Message */
/**
 * The state of a pending request.
 *
 * @typedef {object} Request
 * @property {(response: Message, uid: string) => boolean} take takes a response, and tells whether it was that
 *   server's last
 * @property {(error?: Error) => void} end
 * @property {number} copies the number of copies delivered; `Infinity` unless publishing has counted them all
 * @property {number} confirmed
 * @property {Set<string>} heard the servers that have confirmed a copy or the roll call
 * @property {Set<string>} open the servers that have sent `got`, but not their last response
 * @property {boolean} needsAll whether it fails without the answer of a server that is gone. The others ask about
 *   sockets, which are gone with their server.
 * @property {boolean} isLogged whether it went through the log, in which case its roll call must too, to stay in order
 * @property {Set<Request>} [roll] the pending requests that share its roll call
 * @property {string[]} [called] the servers that the roll call waits for
 * @property {boolean} [hasLoss] responses may be lost, so a roll call proves nothing
 */

class Requests {
  /** @param {Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    /** @type {Map<number, Request>} */
    this.pending = new Map();
    /**
     * The time until which this server ignores roll calls after losing messages. Answering one would wrongly imply that
     * it has seen all earlier requests.
     */
    this.silentUntil = 0;
    /** Requests that wait for a roll call, with the time at which each began. @type {Map<Request, number>} */
    this.uncalled = new Map();
    /** @type {Map<number, Set<Request>>} */
    this.rolls = new Map();
    /** @type {NodeJS.Timeout | undefined} */
    this.timer = undefined;
    /**
     * The requests of other servers that wait for a listener of this one, oldest first, with the time at which their
     * senders give up.
     *
     * @type {Map<string, number>}
     */
    this.owed = new Map();
  }

  /**
   * Sends a request, and passes each answer to `take`. Resolves when every live receiver has answered, and rejects
   * after `timeoutMs`, with the number of servers that are known to be `missing`. Throws if the message cannot be encoded.
   *
   * @param {string[]} channels @param {Message} message @param {number} timeoutMs @param {Request["take"]} take
   * @param {boolean} [isBare] whether to bypass the recovery log and skip the roll call, which needs the list of
   *   servers. `repair.cjs` sets it, because its requests must work while those are missing.
   * @returns {Promise<void>}
   */
  ask(channels, message, timeoutMs, take, isBare = false) {
    const { fleet } = this;
    if (fleet.isOver) return Promise.reject(new QuorateError("STOPPED", "the adapter has stopped"));
    fleet.handle.shared.servers.noteCall();
    const line = fleet.line({ ...message, isRequest: true });
    const id = fleet.seq;
    return new Promise((resolve, reject) => {
      const late = () => {
        const text = `timeout reached: not every process has answered within ${timeoutMs} ms`;
        const called = request.confirmed < request.copies ? (request.called ?? []) : [];
        const unheard = called.filter((uid) => !request.heard.has(uid) && fleet.peers.has(uid));
        return Object.assign(new QuorateError("TIMEOUT", text), { missing: request.open.size + unheard.length });
      };
      const timer = setTimeout(() => request.end(late()), timeoutMs);
      const end = (/** @type {Error | undefined} */ error) => {
        clearTimeout(timer);
        this.uncalled.delete(request);
        request.roll?.delete(request);
        this.pending.delete(id);
        if (error) reject(error);
        else resolve();
      };
      /** @type {Request} */
      const request = {
        take,
        end,
        needsAll: message.type === MessageType.BROADCAST || message.type === MessageType.SERVER_SIDE_EMIT,
        isLogged: !isBare && fleet.isLogged,
        copies: Infinity,
        confirmed: 0,
        heard: new Set(),
        open: new Set(),
      };
      this.pending.set(id, request);
      if (!isBare) this.uncalled.set(request, performance.now());
      this.planRoll();
      if (request.isLogged) {
        // A logged request reaches every server that reads the log, so wait for all known servers from the start.
        fleet.route(channels, line, undefined, end);
        return this.expectAll(request);
      }
      const counts = channels.map(
        (channel) => new Promise((counted) => fleet.channels.send(channel, Kind.REQUEST, line, counted)),
      );
      Promise.all(counts).then((all) => {
        // The count leaves out nodes that do not answer, or that have lost their session, although they may be alive.
        if (fleet.stalledServers.isEmpty) request.copies = all.reduce((sum, count) => sum + (count ?? Infinity), 0);
        this.check(request);
      }, end);
    });
  }

  planRoll() {
    if (this.timer || this.uncalled.size === 0) return;
    this.timer = setTimeout(
      () => {
        this.timer = undefined;
        for (const [id, roll] of this.rolls) if (roll.size === 0) this.rolls.delete(id);
        if (this.fleet.isStarted) for (const isLogged of [false, true]) this.callRoll(isLogged);
        this.planRoll();
      },
      ROLL_CALL_MS + PER_SERVER_MS * this.fleet.peers.size,
    ).unref();
  }

  /** @param {boolean} isLogged */
  callRoll(isLogged) {
    const { fleet } = this;
    /** @type {Set<Request>} */
    const roll = new Set();
    for (const [request, began] of this.uncalled) {
      if (request.isLogged !== isLogged || performance.now() - began < ROLL_CALL_MS) continue;
      this.uncalled.delete(request);
      if (request.confirmed < request.copies && !request.called?.every((uid) => request.heard.has(uid)))
        request.roll = roll.add(request);
    }
    if (roll.size === 0) return;
    const line = fleet.line({ type: "roll", data: { requestId: fleet.seq + 1 } });
    this.rolls.set(fleet.seq, roll);
    if (isLogged && fleet.isLogged) fleet.route([fleet.everyone], line);
    else fleet.channels.send(fleet.everyone, Kind.PLAIN, line);
    for (const request of roll) this.expectAll(request);
    // The cluster needs seconds to notice a death on another machine, and a halted one never does.
    const isSilent = (/** @type {string} */ uid) => [...roll].some((request) => !request.heard.has(uid));
    for (const uid of fleet.peers.keys()) if (fleet.isHalted || isSilent(uid)) fleet.stalledServers.checkDeath(uid);
  }

  /** @param {Request} request */
  expectAll(request) {
    if (!this.fleet.isStarted) return;
    request.called ??= [...this.fleet.peers.keys()];
    this.check(request);
  }

  /** @param {Request} request */
  check(request) {
    if (request.open.size > 0) return;
    const isAccountedFor = (/** @type {string} */ uid) => request.heard.has(uid) || !this.fleet.peers.has(uid);
    if (request.confirmed >= request.copies || (!request.hasLoss && request.called?.every(isAccountedFor)))
      request.end();
  }

  /**
   * Counts the copy of a request that this server's own subscription received as acknowledged.
   *
   * @param {number} id
   */
  echoed(id) {
    const request = this.pending.get(id);
    if (!request) return;
    request.confirmed += 1;
    this.check(request);
  }

  /** @param {string} uid @param {Message} response */
  answered(uid, response) {
    for (const called of this.rolls.get(response.data.requestId) ?? []) {
      called.heard.add(uid);
      this.check(called);
    }
    const request = this.pending.get(response.data.requestId);
    if (!request) return;
    request.heard.add(uid);
    if (response.type === "failed")
      return request.end(new QuorateError("ERR", `a process could not answer: ${response.data.reason}`));
    if (response.type === "got" || response.type === "pass") request.confirmed += 1;
    if (response.type === "got") request.open.add(uid);
    if ((typeof response.type === "number" || response.type === "answer") && request.take(response, uid))
      request.open.delete(uid);
    this.check(request);
  }

  /**
   * Stops waiting for servers that have left or died.
   *
   * @param {string[]} uids
   * @param {string[]} lost those of them that have not closed in order, and so may have died with a request
   */
  gone(uids, lost) {
    for (const request of [...this.pending.values()]) {
      const mayHaveCopy = (/** @type {string} */ uid) =>
        !request.heard.has(uid) && request.confirmed < request.copies && (request.called?.includes(uid) ?? true);
      if (request.needsAll && (uids.some((uid) => request.open.has(uid)) || lost.some(mayHaveCopy))) {
        request.end(new QuorateError("GONE", "a server has stopped or is cut off, so answers are missing"));
        continue;
      }
      for (const uid of uids) request.open.delete(uid);
      this.check(request);
    }
  }

  /**
   * Handles a loss of messages to this server. Roll calls can no longer complete the pending requests, so an affected
   * request times out and does not return partial results.
   */
  lost() {
    this.silentUntil = performance.now() + this.fleet.settings.requestTimeoutMs;
    for (const request of this.pending.values()) request.hasLoss = true;
  }

  /** Notes a request that a listener must answer. A closing server stays in the table for it. @param {string} uid @param {number} requestId */
  owe(uid, requestId) {
    this.#forgetExpired();
    this.owed.set(`${uid} ${requestId}`, performance.now() + this.fleet.settings.requestTimeoutMs);
  }

  /** @param {string} uid @param {number} requestId */
  settle(uid, requestId) {
    this.owed.delete(`${uid} ${requestId}`);
  }

  get owesAnswers() {
    this.#forgetExpired();
    return this.owed.size > 0;
  }

  #forgetExpired() {
    for (const [request, end] of this.owed) {
      if (end > performance.now()) break;
      this.owed.delete(request);
    }
  }

  close() {
    clearTimeout(this.timer);
    for (const request of [...this.pending.values()]) request.end(new QuorateError("STOPPED", "the node has stopped"));
  }

  /** Throws if the data cannot be encoded. @param {string} uid @param {Message["type"]} type @param {{ requestId: number } & Record<string, unknown>} data */
  respond(uid, type, data) {
    this.fleet.channels.send(this.fleet.inbox(uid), Kind.RESPONSE, this.fleet.line({ type, data }));
  }

  /** @param {string} uid @param {number} requestId */
  pass(uid, requestId) {
    this.respond(uid, "pass", { requestId });
  }

  /** @param {string} uid @param {number} requestId */
  answerRollCall(uid, requestId) {
    if (performance.now() >= this.silentUntil) this.respond(uid, "here", { requestId });
  }
}

exports.Requests = Requests;
