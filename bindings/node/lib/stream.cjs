// A byte stream to another node, as a Duplex of Node.js.
// Owns: its face. Does not own: its bytes and its back pressure (the addon). Invariant: bytes are taken from the addon only as fast
// as they are read here.
"use strict";

const { Duplex } = require("node:stream");
const { ask, data, follow } = require("./claim.cjs");

/** @typedef {(error?: Error | null) => void} Done */

class ByteStream extends Duplex {
  #shared;
  #number;

  /**
   * @param {any} shared
   * @param {number} number
   * @param {string} peer the id of the node at the other end
   */
  constructor(shared, number, peer) {
    super();
    this.#shared = shared;
    this.#number = number;
    this.peer = peer;
  }

  _read() {
    ask(this.#shared, "readStream", this.#number).then(
      (bytes) => this.destroyed || this.push(bytes),
      (error) => this.destroy(error),
    );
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
    this.#shared.native.closeStream(this.#number);
    done(error);
  }
}

/** Opens a stream to a service of a node. @param {any} shared @param {string} node @param {unknown} service */
async function connect(shared, node, service) {
  const [number, peer] = await ask(shared, "connect", node, data("a service", service));
  return new ByteStream(shared, number, peer);
}

/** Returns the function that ends the listening. @param {any} shared @param {unknown} service @param {(stream: ByteStream) => unknown} listener */
function listen(shared, service, listener) {
  return follow(shared, "listen", data("a service", service), (number, peer) =>
    listener(new ByteStream(shared, number, peer)),
  );
}

module.exports = { connect, listen };
