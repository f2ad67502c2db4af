// Byte streams between the Colyseus processes of a fleet, on which calls skip the gateways and the subscriptions that a
// published message needs. A process opens them when it begins to listen. A node that runs no Colyseus, or that has
// another protocol, refuses.
//
// Each frame is a line of JSON, and the first in each direction introduces its process. Invariant: the frames of a link
// arrive in order, and none is missing unless the link has closed.
"use strict";

const { randomUUID } = require("node:crypto");
const { performance } = require("node:perf_hooks");
const { StringDecoder } = require("node:string_decoder");
const { ask, follow } = require("../client/claim.cjs");

/** The prefix gives a stream a window of 4 MiB. A link closes if its peer falls behind by more. */
const SERVICE = "quorate:wide:colyseus-joins";
/** The links grow with the square of the fleet, so a larger fleet opens none. */
const NODES_MAX = 32;
/** The longest frame, in characters. */
const FRAME_MAX = 64 * 1024;
/** How long after dialling a process waits before it asks the nodes without a link again. */
const REDIAL_MS = 5_000;

/** @typedef {{ linkId: string, processId: string, checksSeats: boolean, sentAt: number }} Hello */
/** @typedef {{ onFrame: (link: Link, frame: any[]) => void, onClose: (link: Link) => void }} Listener */

class Link {
  isOpen = true;
  /** What both ends know the link by. The end that has dialled knows it from the start. @type {string | undefined} */
  id;
  /** The introduction of the other process. @type {Hello | undefined} */
  peer;
  /** How far this process' clock is ahead of the other's, plus the time that the introduction took to arrive. */
  clockOffsetMs = 0;
  #shared;
  #native;
  #stream;
  #reader;
  #listener;
  #decoder = new StringDecoder();
  #rest = "";

  /** @param {any} shared @param {number} stream @param {string} nodeId @param {Listener} listener */
  constructor(shared, stream, nodeId, listener) {
    this.nodeId = nodeId;
    this.#shared = shared;
    this.#native = shared.native;
    this.#stream = stream;
    this.#listener = listener;
    this.#reader = shared.next();
    shared.responders.set(this.#reader, () => this.read());
  }

  /** Sends a frame of at most `FRAME_MAX` characters, or closes the link. @param {string} frame */
  send(frame) {
    const bytes = Buffer.from(`${frame}\n`);
    if (this.isOpen && this.#native.tryWriteStream(this.#stream, bytes) < bytes.length) this.close();
  }

  /** Handles the frames that have arrived. The addon calls this again when there are more. */
  read() {
    const bytes = this.#native.tryReadStream(this.#stream, this.#reader);
    if (!Buffer.isBuffer(bytes)) return this.close();
    const lines = (this.#rest + this.#decoder.write(bytes)).split("\n");
    this.#rest = lines.pop() ?? "";
    for (const line of lines) {
      const frame = parse(line);
      if (!frame) this.close();
      else if (this.isOpen) this.#listener.onFrame(this, frame);
    }
    if (this.#rest.length > FRAME_MAX) this.close();
  }

  close() {
    if (!this.isOpen) return;
    this.isOpen = false;
    this.#shared.responders.delete(this.#reader);
    this.#native.closeStream(this.#stream);
    this.#listener.onClose(this);
  }
}

/** @param {string} line @returns {any[] | undefined} */
function parse(line) {
  try {
    const frame = JSON.parse(line);
    return Array.isArray(frame) ? frame : undefined;
  } catch {
    return undefined;
  }
}

class Links {
  /** Two processes have two links if they have dialled each other at once. @type {Set<Link>} */
  all = new Set();
  /** The link on which this process calls each other one. @type {Map<string, Link>} */
  #byProcess = new Map();
  /** The ids of the nodes that are being dialled. @type {Set<string>} */
  #dialled = new Set();
  #dialledAt = Infinity;
  /** Stops accepting links. It is set while this process accepts them. @type {(() => void) | undefined} */
  #endListening;
  #isStopped = false;

  /** @param {any} handle @param {Omit<Hello, "linkId" | "sentAt">} self @param {Listener} listener */
  constructor(handle, self, listener) {
    this.handle = handle;
    this.self = self;
    this.listener = listener;
  }

  /** Accepts links, and opens one to each other node. Without links, calls are published, so this never rejects. */
  async start() {
    const accept = (/** @type {number} */ stream, /** @type {string} */ nodeId) => this.#add(stream, nodeId).read();
    this.#endListening = await follow(this.handle.shared, "listen", SERVICE, accept).catch(() => undefined);
    if (this.#isStopped) this.stop();
    await this.#dial();
  }

  /** Opens and accepts no more links. Those that are open stay. */
  stop() {
    this.#isStopped = true;
    this.#endListening?.();
    this.#endListening = undefined;
  }

  /** Returns the link to a process. If there is none, dials for the sake of later calls. @param {string} processId */
  to(processId) {
    if (this.#isStopped) return undefined;
    const link = this.#byProcess.get(processId);
    if (!link && processId !== this.self.processId && performance.now() - this.#dialledAt > REDIAL_MS) this.#dial();
    return link;
  }

  async #dial() {
    if (!this.#endListening) return;
    this.#dialledAt = performance.now();
    /** @type {string[]} */
    const nodeIds = await this.handle.drive("otherNodes").catch(() => []);
    if (nodeIds.length >= NODES_MAX) return;
    const busy = new Set([...this.#dialled, ...[...this.all].map((link) => link.nodeId)]);
    await Promise.all(nodeIds.filter((nodeId) => !busy.has(nodeId)).map((nodeId) => this.#connect(nodeId)));
  }

  /** @param {string} nodeId */
  async #connect(nodeId) {
    this.#dialled.add(nodeId);
    const [stream] = await ask(this.handle.shared, "connect", nodeId, SERVICE).catch(() => []);
    this.#dialled.delete(nodeId);
    if (stream === undefined) return;
    const link = this.#add(stream, nodeId, randomUUID());
    link.read();
  }

  /** @param {number} stream @param {string} nodeId @param {string} [linkId] given by the end that has dialled */
  #add(stream, nodeId, linkId) {
    const introduce = (/** @type {string} */ id) =>
      link.send(JSON.stringify([{ ...this.self, linkId: id, sentAt: Date.now() }]));
    const link = new Link(this.handle.shared, stream, nodeId, {
      onFrame: (_, frame) => {
        if (link.peer) return this.listener.onFrame(link, frame);
        const [peer] = frame;
        if (typeof peer?.processId !== "string" || typeof peer.linkId !== "string" || this.#isStopped)
          return link.close();
        link.peer = peer;
        link.id ??= peer.linkId;
        link.clockOffsetMs = Date.now() - peer.sentAt;
        if (!this.#byProcess.has(peer.processId)) this.#byProcess.set(peer.processId, link);
        if (!linkId) introduce(peer.linkId);
      },
      onClose: () => this.#remove(link),
    });
    link.id = linkId;
    this.all.add(link);
    if (linkId) introduce(linkId);
    return link;
  }

  /** @param {Link} link */
  #remove(link) {
    this.all.delete(link);
    // The other end may have called on a link whose introduction this end has never read.
    if (!link.peer) return void (link.id && this.listener.onClose(link));
    const { processId } = link.peer;
    if (this.#byProcess.get(processId) === link) {
      const other = [...this.all].find(({ peer }) => peer?.processId === processId);
      if (other) this.#byProcess.set(processId, other);
      else this.#byProcess.delete(processId);
    }
    this.#dialledAt = -Infinity;
    this.listener.onClose(link);
  }
}

exports.FRAME_MAX = FRAME_MAX;
exports.Link = Link;
exports.Links = Links;
