// The parsers of the comparison, and clients that reach a server through an engine in memory.
//
// Such a client is cheap, and its connection can always be written to, so no volatile packet is lost by chance. The
// adapter sees the same calls as with a WebSocket. `features.mjs` has the checks with stock clients.
import { EventEmitter } from "node:events";
import { createRequire } from "node:module";
import jsonParser from "socket.io-json-parser";
import msgpackParser from "socket.io-msgpack-parser";
import { bytesOf } from "./values.mjs";

const require = createRequire(import.meta.url);
const defaultParser = createRequire(require.resolve("socket.io"))("socket.io-parser");

const [CONNECT, DISCONNECT, EVENT, ACK, CONNECT_ERROR] = [0, 1, 2, 3, 4];

/** The head of an event that asks for an acknowledgement, in the default parser, which refuses some names of events. */
const HAS_ACK_ID = /^(2|5\d+-)(\/[^,]*,)?\d/;

/** A parser as games write them: JSON that also keeps dates, big integers and the numbers that JSON lacks. */
const customParser = {
  Encoder: class {
    encode(packet) {
      function tag(key, value) {
        if (this[key] instanceof Date) return { $: "Date", text: String(this[key].getTime()) };
        if (typeof value === "bigint") return { $: "BigInt", text: String(value) };
        return typeof value === "number" && !Number.isFinite(value) ? { $: "Number", text: String(value) } : value;
      }
      return [JSON.stringify(packet, tag)];
    }
  },
  Decoder: class extends EventEmitter {
    add(text) {
      const makers = { Date: (time) => new Date(Number(time)), BigInt, Number };
      const untag = (_, value) => (value?.$ ? makers[value.$](value.text) : value);
      this.emit("decoded", JSON.parse(text, untag));
    }
    destroy() {}
  },
};

export const parsers = { default: defaultParser, msgpack: msgpackParser, json: jsonParser, custom: customParser };

/** What a transport delivers: UTF-8 text, or bytes. */
const transmitted = (data) => (typeof data === "string" ? Buffer.from(data).toString() : Buffer.from(bytesOf(data)));

/** The server's end of a connection, with the members of Engine.IO's socket that Socket.IO uses. */
class Connection extends EventEmitter {
  protocol = 4;
  readyState = "open";
  remoteAddress = "127.0.0.1";
  transport = { name: "websocket", writable: true };
  request = { headers: {}, connection: {}, url: "/socket.io/", _query: {} };

  constructor(receive) {
    super();
    this.receive = receive;
  }

  /** A function in place of data is a barrier, which is called when all earlier data has been written. */
  write(data) {
    if (typeof data === "function") data();
    else if (this.readyState === "open") this.receive(transmitted(data));
  }

  flush() {}

  close() {
    if (this.readyState !== "open") return;
    this.readyState = "closing";
    process.nextTick(() => this.end("forced close"));
  }

  end(reason) {
    if (this.readyState === "closed") return;
    this.readyState = "closed";
    this.emit("close", reason);
  }
}

export class Engine extends EventEmitter {
  /** @type {Connection[]} */
  connections = [];

  close() {
    for (const connection of this.connections) connection.close();
  }
}

/** Emits `connect`, `refused`, `disconnect`, `undecodable`, and `event` with the arguments and an optional callback. */
export class Client extends EventEmitter {
  /** @param {Engine} engine @param {any} parser @param {string} namespace @param {object} auth */
  constructor(engine, parser, namespace, auth) {
    super();
    Object.assign(this, { parser, namespace, encoder: new parser.Encoder(), decoder: undefined });
    this.connection = new Connection((data) => this.#decode(data));
    engine.connections.push(this.connection);
    engine.emit("connection", this.connection);
    this.#send({ type: CONNECT, data: auth });
  }

  #decode(data) {
    this.decoder ??= new this.parser.Decoder().on("decoded", (packet) => this.#receive(packet));
    try {
      this.decoder.add(data);
    } catch {
      this.decoder = undefined;
      this.emit("undecodable", HAS_ACK_ID.test(typeof data === "string" ? data : ""));
    }
  }

  #receive({ type, id, data }) {
    if (type === CONNECT) this.emit("connect");
    else if (type === CONNECT_ERROR) this.emit("refused", data);
    else if (type === DISCONNECT) this.emit("disconnect");
    else if (type === EVENT) this.emit("event", data, id === undefined ? undefined : (values) => this.#ack(id, values));
  }

  /** An answer without JSON is replaced by an empty one, because a `BigInt` would end a server with the Redis adapter. */
  #ack(id, values) {
    try {
      JSON.stringify(values);
      this.#send({ type: ACK, id, data: values });
    } catch {
      this.#send({ type: ACK, id, data: [] });
    }
  }

  #send(packet) {
    const parts = this.encoder.encode({ ...packet, nsp: this.namespace }).map(transmitted);
    process.nextTick(() => parts.forEach((part) => this.connection.emit("data", part)));
  }

  disconnect() {
    this.#send({ type: DISCONNECT });
  }

  /** Resolves when the client has all that its server has written so far. */
  drain() {
    return new Promise((resolve) => this.connection.write(resolve));
  }
}
