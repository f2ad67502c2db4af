// A TCP connection in memory, whose bytes arrive only when the test delivers them.
"use strict";

const { Duplex } = require("node:stream");

let writes = 0;

class End extends Duplex {
  remoteAddress = "127.0.0.1";
  /** What is on its way to the other end. `null` is the end of the stream. */
  sent = [];
  /** Orders the ends by their last write. */
  lastWrite = 0;

  _read() {}

  _writev(pieces, done) {
    this.sent.push(Buffer.concat(pieces.map(({ chunk }) => chunk)));
    this.lastWrite = ++writes;
    done();
  }

  _final(done) {
    this.sent.push(null);
    done();
  }

  _destroy(error, done) {
    this.sent.push(null);
    done(error);
  }
}

class Link {
  client = new End();
  server = new End();
  /** The WebSocket on the client's end. */
  socket;
  isStalled = false;

  /** Delivers one write, and returns whether there was any. */
  deliver() {
    const [from, to] = this.server.sent.length > 0 ? [this.server, this.client] : [this.client, this.server];
    if (this.isStalled || from.sent.length === 0) return false;
    const bytes = from.sent.shift();
    setImmediate(() => to.destroyed || to.push(bytes));
    return true;
  }

  /** Ends the connection, and loses what is under way. */
  break() {
    this.client.destroy();
    this.server.destroy();
  }
}

module.exports = { Link };
