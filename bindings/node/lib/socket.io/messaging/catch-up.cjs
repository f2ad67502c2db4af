// Fetches the messages that a broken link between two nodes has lost. A link breaks when a process is stopped or cut off
// for more than a moment, whereas a connection to Redis would deliver the messages late.
//
// Each server keeps the payloads that it has published last. A server that learns of a loss holds back whatever else
// comes from that sender, and asks it for all payloads since the last one that it has handled.
//
// Invariant: the messages of a sender keep their order, and a loss that cannot be made up for is reported.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");

/** How many characters of payloads a server keeps for the others, and holds back from one of them. */
const LENGTH_MAX = 4 * 1024 * 1024;
/** Added to the length of each payload, so that the limit also bounds their number. */
const OVERHEAD = 100;
const ASK_EVERY_MS = 500;

/** @typedef {{ channel: string, text: string, lastSeq: number, at: number }} Sent */
/**
 * The wait for one sender's answer.
 *
 * @typedef {object} Gap
 * @property {number} id names the question, because an answer to an earlier one may not cover a later loss
 * @property {string[]} held
 * @property {number} length of `held`
 * @property {number | null} count how many messages are lost, if that is known
 */

class CatchUp {
  /** The latest payloads, from the index `#first` on. @type {Array<Sent | undefined>} */
  #sent = [];
  #first = 0;
  #length = 0;
  /** The sequence number of the last message that is no longer kept. */
  #droppedSeq = 0;
  /** @type {Map<string, Gap>} */
  #gaps = new Map();
  #lastId = 0;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  /** Keeps a payload that this server publishes. @param {string} channel @param {string} text @param {number} lastSeq */
  keep(channel, text, lastSeq) {
    if (this.fleet.peers.size === 0 && this.fleet.isStarted) return void (this.#droppedSeq = lastSeq);
    this.#sent.push({ channel, text, lastSeq, at: performance.now() });
    for (this.#length += text.length + OVERHEAD; this.#length > LENGTH_MAX; this.#sent[this.#first++] = undefined) {
      const oldest = /** @type {Sent} */ (this.#sent[this.#first]);
      this.#length -= oldest.text.length + OVERHEAD;
      this.#droppedSeq = Math.max(this.#droppedSeq, oldest.lastSeq);
    }
    if (this.#first > this.#sent.length / 2) [this.#sent, this.#first] = [this.#sent.slice(this.#first), 0];
  }

  /**
   * Begins to catch up with the servers of a node, or with all servers. Returns false if there is none to ask.
   *
   * @param {string | null | undefined} node
   * @param {number | null} count
   */
  begin(node, count) {
    const senders = [...this.fleet.peers].filter(([, peer]) => !node || !peer.node || peer.node === node);
    for (const [uid] of senders) {
      const known = this.#gaps.get(uid);
      const gap = Object.assign(known ?? { held: [], length: 0 }, { id: ++this.#lastId, count: known?.count ?? count });
      this.#gaps.set(uid, gap);
      if (!known) this.#ask(uid, gap);
    }
    return senders.length > 0;
  }

  /** @param {string} uid @param {Gap} gap */
  async #ask(uid, gap) {
    const { fleet } = this;
    const { channels } = fleet;
    while (this.#gaps.get(uid) === gap && !fleet.isOver) {
      if (!fleet.peers.has(uid)) return this.#giveUp(uid, gap);
      const after = channels.last.get(uid) ?? 0;
      const question = { id: gap.id, after, channels: [...channels.held.keys()] };
      channels.sendUnnumbered(uid, JSON.stringify({ question }));
      await sleep(ASK_EVERY_MS, undefined, { ref: false });
    }
  }

  /** Returns whether a payload must wait until its sender has answered. @param {string} uid @param {string} payload */
  holds(uid, payload) {
    const gap = this.#gaps.get(uid);
    if (!gap) return false;
    gap.held.push(payload);
    gap.length += payload.length + OVERHEAD;
    if (gap.length > LENGTH_MAX) this.#giveUp(uid, gap);
    return true;
  }

  /** Handles a question or an answer. @param {string} uid @param {string} text */
  receive(uid, text) {
    try {
      const { question, answer } = JSON.parse(text);
      if (question) this.#answer(uid, question);
      else this.#finish(uid, answer);
    } catch (error) {
      this.fleet.report("a message is not from this adapter", error);
    }
  }

  /** @param {string} uid @param {{ id: number, after: number, channels: string[] }} question */
  #answer(uid, { id, after, channels }) {
    this.fleet.channels.flush();
    const wanted = new Set(channels);
    const now = performance.now();
    const kept = /** @type {Sent[]} */ (this.#sent.slice(this.#first));
    const missed = kept
      .filter(({ channel, lastSeq }) => lastSeq > after && wanted.has(channel))
      .map(({ channel, text, at }) => [channel, text, Math.floor(now - at)]);
    const answer = { id, droppedSeq: this.#droppedSeq, missed };
    this.fleet.channels.sendUnnumbered(uid, JSON.stringify({ answer }));
  }

  /**
   * @param {string} uid
   * @param {{ id: number, droppedSeq: number, missed: Array<[channel: string, text: string, ageMs: number]> }} answer
   */
  #finish(uid, { id, droppedSeq, missed }) {
    const { channels } = this.fleet;
    const gap = this.#gaps.get(uid);
    if (gap?.id !== id) return;
    this.#gaps.delete(uid);
    if (droppedSeq > (channels.last.get(uid) ?? 0)) this.fleet.noteLoss("link", gap.count);
    // A room's members must not get what was sent before they joined. A slow answer makes a payload seem younger, so it
    // loses none.
    const now = performance.now();
    const isWanted = (/** @type {string} */ channel, /** @type {number} */ ageMs) =>
      now - ageMs >= (channels.held.get(channel)?.since ?? Infinity);
    const payloads = missed.filter(([channel, , ageMs]) => isWanted(channel, ageMs)).map(([, text]) => text);
    // The answer repeats what was held back, as far as the sender still has it. Some of that is too old.
    const answered = new Set(missed.map(([, text]) => text));
    const all = [...gap.held.filter((payload) => !answered.has(payload)), ...payloads];
    for (const payload of all.sort((one, other) => channels.seqOf(one) - channels.seqOf(other)))
      channels.handlePayload(payload);
  }

  /** @param {string} uid @param {Gap} gap */
  #giveUp(uid, gap) {
    this.#gaps.delete(uid);
    this.fleet.noteLoss("link", gap.count);
    for (const payload of gap.held) this.fleet.channels.handlePayload(payload);
  }
}

exports.CatchUp = CatchUp;
