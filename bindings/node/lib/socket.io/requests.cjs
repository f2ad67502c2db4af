// Messages that all their receivers answer, and when such a request has ended.
// Owns: who is still waited for. Does not own: what the answers hold. Invariant: a request ends once: when every receiver that
// lives has answered, or with an error.
//
// A receiver confirms each copy at once, by `got` if it will answer and by `pass` if not. The node counts the copies that it has
// delivered, so a request is complete when all are confirmed and answered. A receiver can die before it confirms, and a stranger
// can listen to the channel. So a request that takes long sends a roll call behind itself, and is then also complete when every
// known server has been heard or has died.
"use strict";

const { QuorateError } = require("../error.cjs");
const { Kind } = require("./channels.cjs");

const ROLL_CALL_MS = 100;

/** @typedef {import("./fleet.cjs").Fleet} Fleet */
/** @typedef {import("./fleet.cjs").Message} Message */
/**
 * @typedef {object} Request
 * @property {(response: Message, uid: string) => boolean} take takes a response, and tells whether it was that server's last
 * @property {(error?: Error) => void} end
 * @property {number} copies how many the node has delivered; infinite until it has counted them
 * @property {number} confirmed
 * @property {Set<string>} heard the servers that have confirmed a copy or the roll call
 * @property {Set<string>} open those of them that have not finished
 * @property {string[]} [called] the servers that the roll call waits for
 * @property {boolean} [hasLoss] responses may be lost, so a roll call proves nothing
 */

class Requests {
  /** @param {Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    /** @type {Map<number, Request>} */
    this.pending = new Map();
    /** Until when this server answers no roll call, because it may have lost the request. */
    this.silentUntil = 0;
  }

  /**
   * Sends a request. Throws if it cannot be encoded.
   *
   * @param {string[]} channels @param {Message} message @param {number} timeoutMs @param {Request["take"]} take
   * @returns {Promise<void>}
   */
  ask(channels, message, timeoutMs, take) {
    const { fleet } = this;
    const line = fleet.line({ ...message, isRequest: true });
    const id = fleet.seq;
    return new Promise((resolve, reject) => {
      const late = () => new QuorateError("TIMEOUT", `timeout reached: not every process has answered within ${timeoutMs} ms`);
      const timers = [setTimeout(() => request.end(late()), timeoutMs), setTimeout(() => this.callRoll(id), ROLL_CALL_MS)];
      const end = (/** @type {Error | undefined} */ error) => {
        timers.forEach(clearTimeout);
        this.pending.delete(id);
        if (error) reject(error);
        else resolve();
      };
      /** @type {Request} */
      const request = { take, end, copies: Infinity, confirmed: 0, heard: new Set(), open: new Set() };
      this.pending.set(id, request);
      if (fleet.log) {
        // Every server reads the log, so the request is its own roll call.
        fleet.route(channels, line).catch(end);
        return this.expectAll(request);
      }
      const counts = channels.map((channel) => new Promise((counted) => fleet.channels.send(channel, Kind.REQUEST, line, counted)));
      Promise.all(counts).then((all) => {
        request.copies = all.reduce((sum, count) => sum + count, 0);
        this.check(request);
      }, end);
    });
  }

  /** @param {number} id */
  async callRoll(id) {
    const { fleet } = this;
    await fleet.whenStarted();
    const request = this.pending.get(id);
    if (!request || request.confirmed >= request.copies) return;
    if (request.called?.every((uid) => request.heard.has(uid))) return;
    fleet.send([fleet.everyone], { type: "roll", data: { requestId: id } });
    this.expectAll(request);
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
    if (request.confirmed >= request.copies || (!request.hasLoss && request.called?.every(isAccountedFor))) request.end();
  }

  /** Notes the copy that came back to this server. @param {number} id */
  echoed(id) {
    const request = this.pending.get(id);
    if (!request) return;
    request.confirmed += 1;
    this.check(request);
  }

  /** @param {string} uid @param {Message} response */
  answered(uid, response) {
    const request = this.pending.get(response.data.requestId);
    if (!request) return;
    request.heard.add(uid);
    if (response.type === "failed") return request.end(new QuorateError("ERR", `a process could not answer: ${response.data.reason}`));
    if (response.type === "got" || response.type === "pass") request.confirmed += 1;
    if (response.type === "got") request.open.add(uid);
    if (typeof response.type === "number" && request.take(response, uid)) request.open.delete(uid);
    this.check(request);
  }

  /** Waits no longer for these servers. @param {string[]} uids */
  gone(uids) {
    for (const request of [...this.pending.values()]) {
      for (const uid of uids) request.open.delete(uid);
      this.check(request);
    }
  }

  /** Messages to this server are lost: a request that they concern must fail, and not end with a part of its answers. */
  lost() {
    this.silentUntil = performance.now() + this.fleet.settings.requestTimeoutMs;
    for (const request of this.pending.values()) request.hasLoss = true;
  }

  /** Throws if the data cannot be encoded. @param {string} uid @param {Message["type"]} type @param {{ requestId: number, reason?: string }} data */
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

module.exports = { Requests };
