// Receives what `@socket.io/redis-emitter` and its ports to other languages publish, and converts it to adapter
// messages.
//
// Invariant: every payload on these channels is delivered or reported as an error. With connection state recovery,
// non-volatile messages go through the recovery log first (see `relay.cjs`).
"use strict";

const { MessageType } = require("socket.io-adapter");
const { Handle } = require("../../handle.cjs");
const { unpack } = require("./msgpack.cjs");
const { Relay } = require("./relay.cjs");

const SENDER = "emitter";
const EVENT = 2;
const BINARY_EVENT = 5;
const JOIN = 2;
const LEAVE = 3;
const DISCONNECT = 4;
const SERVER_SIDE_EMIT = 6;

/** @typedef {import("../fleet.cjs").Message} Message */

/** @param {unknown} rooms */
function roomsOf(rooms) {
  const all = rooms ?? [];
  if (Array.isArray(all) && all.every((room) => typeof room === "string" || typeof room === "number")) return all;
  throw new TypeError("its rooms are not a list of names");
}

/** @param {any} opts */
const optionsOf = ({ rooms, except, flags }) => ({
  rooms: roomsOf(rooms),
  except: roomsOf(except),
  flags: { volatile: flags?.volatile ? true : undefined, compress: flags?.compress === false ? false : undefined },
});

/** @param {unknown} words */
function eventOf(words) {
  if (Array.isArray(words) && ["string", "number"].includes(typeof words[0])) return words;
  throw new TypeError("its event has no name");
}

/** @param {unknown} uid */
function checkSender(uid) {
  if (uid !== SENDER)
    throw new TypeError("it is from a server with the Redis adapter, which cannot share a key with this adapter");
}

/**
 * Decodes an emitter's broadcast, which is MessagePack or JSON.
 *
 * @param {Buffer} payload
 * @returns {Message}
 */
function broadcastOf(payload) {
  const [uid, { type, data, nsp = "/" }, opts] =
    payload[0] === "[".charCodeAt(0) ? JSON.parse(payload.toString()) : unpack(payload);
  checkSender(uid);
  if ((type !== EVENT && type !== BINARY_EVENT) || typeof nsp !== "string")
    throw new TypeError("it is no event of a namespace");
  return {
    type: MessageType.BROADCAST,
    nsp,
    data: { packet: { type: EVENT, data: eventOf(data) }, opts: optionsOf(opts) },
  };
}

/** @param {string} nsp @param {Buffer} payload @returns {Message} */
function requestOf(nsp, payload) {
  const { uid = SENDER, type, opts, rooms, close, data } = JSON.parse(payload.toString());
  checkSender(uid);
  if (type === JOIN)
    return { type: MessageType.SOCKETS_JOIN, nsp, data: { opts: optionsOf(opts), rooms: roomsOf(rooms) } };
  if (type === LEAVE)
    return { type: MessageType.SOCKETS_LEAVE, nsp, data: { opts: optionsOf(opts), rooms: roomsOf(rooms) } };
  if (type === DISCONNECT)
    return { type: MessageType.DISCONNECT_SOCKETS, nsp, data: { opts: optionsOf(opts), close: close === true } };
  if (type === SERVER_SIDE_EMIT) return { type: MessageType.SERVER_SIDE_EMIT, nsp, data: { packet: eventOf(data) } };
  throw new TypeError("its type of request is unknown");
}

class Emitters {
  #hasHeard = false;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    this.requests = `${fleet.key}-request#`;
    this.patterns = [`${fleet.key}#*`, `${this.requests}*`];
    this.relay = fleet.log && new Relay(fleet);
    this.handle = Object.assign(new Handle(fleet.handle.shared, true), {
      onMessage: this.#receive.bind(this),
      onLost: this.#lose.bind(this),
    });
  }

  async start() {
    const { fleet } = this;
    const subscribe = async (/** @type {string} */ pattern) => fleet.isOver || this.handle.subscribe(pattern, true);
    await Promise.all(this.patterns.map((pattern) => fleet.patiently(() => subscribe(pattern))));
    if (!fleet.isOver) await this.relay?.start();
  }

  /** @param {string} channel @param {Buffer} payload */
  #receive(channel, payload) {
    const { fleet, relay } = this;
    if (fleet.closed || fleet.isOver) return;
    this.#hasHeard = true;
    try {
      const message = channel.startsWith(this.requests)
        ? requestOf(channel.slice(this.requests.length, -1), payload)
        : broadcastOf(payload);
      if (relay && !message.data.opts?.flags.volatile) relay.heard(message, channel, payload);
      else fleet.deliver(SENDER, 0, message);
    } catch (error) {
      fleet.report("a packet of a Redis emitter was not delivered", error);
    }
  }

  /** @param {string} cause @param {number | null} count */
  #lose(cause, count) {
    if (cause === "keyspace" || count === null || (cause !== "slow" && !this.#hasHeard)) return;
    // `Fleet.onLost` already reports broken links.
    if (cause === "slow")
      this.fleet.report("packets of a Redis emitter are missing", {
        code: "LOST",
        message: "this process was too slow",
      });
    this.relay?.missed();
  }

  async close() {
    if (this.fleet.isSendOnly) return;
    this.relay?.close();
    await Promise.allSettled(this.patterns.map((pattern) => this.handle.unsubscribe(pattern, true)));
  }
}

exports.Emitters = Emitters;
