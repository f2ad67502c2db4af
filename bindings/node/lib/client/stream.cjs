// A byte stream to another node, as a Duplex of Node.js.
// Invariant: bytes are taken from the addon only as fast as they are read here.
"use strict";

const { Duplex } = require("node:stream");
const { plainHandle, stopReading } = require("../internals/node/sockets.cjs");
const { ask, data, follow } = require("./claim.cjs");
const { QuorateError } = require("../error.cjs");
const { isSign } = require("./life-sign.cjs");

/** @typedef {(error?: Error | null) => void} Done */

class ByteStream extends Duplex {
  #shared;
  #number;
  /** The id of the callback that the addon calls when the stream should be read again. */
  #listener;
  #isDue = true;
  #isWanted = false;
  /**
   * The id of a placeholder call that stays pending while the consumer wants data. It keeps the event loop alive, and
   * rejects if the node leaves its cluster.
   *
   * @type {number | undefined}
   */
  #call;

  /**
   * @param {any} shared
   * @param {number} number
   * @param {string} peer the id of the node at the other end
   */
  constructor(shared, number, peer) {
    super();
    this.#shared = shared;
    this.#number = number;
    this.#listener = shared.next();
    this.peer = peer;
    shared.responders.set(this.#listener, () => {
      this.#isDue = true;
      this.#pull();
    });
  }

  _read() {
    this.#isWanted = true;
    if (this.#call === undefined)
      this.#shared
        .ask((/** @type {number} */ call) => (this.#call = call))
        .catch((/** @type {Error} */ error) => this.destroy(error));
    if (this.#isDue) queueMicrotask(() => this.#pull());
  }

  #pull() {
    if (!this.#isDue || this.#call === undefined) return;
    this.#isDue = false;
    const bytes = this.#shared.native.tryReadStream(this.#number, this.#listener);
    if (bytes?.code) this.destroy(new QuorateError(bytes.code, bytes.message));
    else if (bytes?.length !== 0) {
      // A listener may ask for more during the push, even if the buffer is full.
      this.#isWanted = false;
      if (!this.push(bytes) && !this.#isWanted) this.#stopReading();
    }
  }

  #stopReading() {
    this.#shared.take(this.#call);
    this.#call = undefined;
  }

  /**
   * Makes the addon pipe a stream and a socket together, so that their bytes bypass JavaScript. The stream still ends
   * and closes as usual. Returns false if that is not possible, as with TLS, and the caller must pipe them itself.
   *
   * @param {Duplex} stream @param {Duplex} socket
   */
  static join(stream, socket) {
    const handle = plainHandle(socket);
    if (!handle || !(#shared in stream) || stream.readableLength > 0) return false;
    while (socket.readableLength > 0) stream.write(socket.read());
    if (stream.writableLength > 0) return false;
    const shared = stream.#shared;
    let isJoined = false;
    shared
      .ask((/** @type {number} */ call) => {
        isJoined = shared.native.joinStream(call, stream.#number, handle.fd);
        if (!isJoined) shared.take(call);
      })
      .then(
        () => stream.resume().push(null),
        (/** @type {Error} */ error) => stream.destroy(error),
      );
    if (!isJoined) return false;
    shared.responders.delete(stream.#listener);
    stream.#isDue = false;
    stopReading(handle);
    return true;
  }

  /**
   * Lets a stream outlast a stop of either process, if the other end calls this too. It still breaks as soon as the
   * other process turns out to be dead or cut off. Must come before `join`.
   *
   * @param {Duplex} stream
   * @param {import("./life-sign.cjs").Sign | undefined} sign that of the other process
   */
  static keep(stream, sign) {
    if (!(#shared in stream) || !isSign(sign) || typeof sign.limitMs !== "number") return;
    stream.#shared.native.keepStream(stream.#number, sign.host, sign.port, sign.limitMs);
  }

  /** Returns whether a stream waits for the end of a stop. @param {Duplex} stream */
  static isWaiting(stream) {
    return #shared in stream && stream.#shared.native.isStreamPaused(stream.#number);
  }

  /**
   * @param {Buffer} bytes
   * @param {string} _encoding
   * @param {Done} done
   */
  _write(bytes, _encoding, done) {
    const taken = this.#shared.native.tryWriteStream(this.#number, bytes);
    if (taken === bytes.length) done();
    else ask(this.#shared, "writeStream", this.#number, bytes.subarray(taken)).then(() => done(), done);
  }

  /**
   * @param {Array<{ chunk: Buffer }>} chunks
   * @param {Done} done
   */
  _writev(chunks, done) {
    this._write(Buffer.concat(chunks.map(({ chunk }) => chunk)), "buffer", done);
  }

  /** @param {Done} done */
  _final(done) {
    ask(this.#shared, "endStream", this.#number).then(() => done(), done);
  }

  /**
   * @param {Error | null} error
   * @param {Done} done
   */
  _destroy(error, done) {
    this.#stopReading();
    this.#shared.responders.delete(this.#listener);
    this.#shared.native.closeStream(this.#number);
    done(error);
  }
}

/** Opens a stream to a service of a node. @param {any} shared @param {string} node @param {unknown} service */
async function connect(shared, node, service) {
  const [number, peer] = await ask(shared, "connect", node, data("a service", service)).catch((error) => {
    // Programs know this as one of the refusals.
    throw error.code === "NOLISTENER" ? Object.assign(error, { code: "REFUSED", hasNoListener: true }) : error;
  });
  return new ByteStream(shared, number, peer);
}

/**
 * Calls `listener` with each stream that is opened to `service` on this node. Resolves to a function that stops
 * listening.
 *
 * @param {any} shared
 * @param {unknown} service
 * @param {(stream: ByteStream) => unknown} listener
 */
function listen(shared, service, listener) {
  return follow(shared, "listen", data("a service", service), (number, peer) =>
    listener(new ByteStream(shared, number, peer)),
  );
}

module.exports = {
  connect,
  isWaiting: ByteStream.isWaiting,
  join: ByteStream.join,
  keep: ByteStream.keep,
  listen,
};
