// Describes a player's request for the process to which it is forwarded, and makes it look like a direct one there.
"use strict";

const { IncomingMessage } = require("node:http");

const OF_REQUEST = ["method", "url", "headers", "rawHeaders", "httpVersion", "httpVersionMajor", "httpVersionMinor"];
const OF_SOCKET = ["remoteAddress", "remotePort", "remoteFamily", "localAddress", "localPort", "localFamily", "encrypted", "authorized", "servername", "alpnProtocol", "bytesRead"];
/** These tune the player's own socket, which the forwarder has. */
const TUNING = ["setTimeout", "setNoDelay", "setKeepAlive", "ref", "unref"];

/** @param {any} object @param {string[]} names */
const pick = (object, names) => Object.fromEntries(names.filter((name) => object?.[name] !== undefined).map((name) => [name, object[name]]));

/** @param {IncomingMessage} request */
const describeRequest = (request) => Buffer.from(JSON.stringify([pick(request, OF_REQUEST), pick(request.socket, OF_SOCKET)]));

/** @param {any} stream @param {object} address */
function disguise(stream, address) {
  const { push, write } = stream;
  return Object.assign(stream, { bytesRead: 0, bytesWritten: 0, connecting: false, pending: false }, pick(address, OF_SOCKET), Object.fromEntries(TUNING.map((name) => [name, () => stream])), {
    address: () => ({ address: stream.localAddress, family: stream.localFamily, port: stream.localPort }),
    destroySoon: () => stream.end(() => stream.destroy()),
    resetAndDestroy: () => stream.destroy(),
    push(/** @type {Buffer | null} */ bytes) {
      stream.bytesRead += bytes?.length ?? 0;
      return push.call(stream, bytes);
    },
    write(/** @type {any[]} */ ...words) {
      stream.bytesWritten += Buffer.byteLength(words[0]);
      return write.apply(stream, words);
    },
  });
}

/** Returns the request, with the stream as its socket. @param {Buffer} description @param {import("node:stream").Duplex} stream @returns {IncomingMessage} */
function rebuildRequest(description, stream) {
  const [fields, address] = JSON.parse(description.toString());
  // A forwarder of release 0.3 sends no version.
  const defaults = { httpVersion: "1.1", httpVersionMajor: 1, httpVersionMinor: 1, complete: true, upgrade: true };
  const request = Object.assign(new IncomingMessage(disguise(stream, address)), defaults, pick(fields, OF_REQUEST));
  const headersDistinct = Object.create(null);
  for (let at = 0; at < request.rawHeaders.length; at += 2) (headersDistinct[request.rawHeaders[at].toLowerCase()] ??= []).push(request.rawHeaders[at + 1]);
  return Object.assign(request, { headersDistinct });
}

module.exports = { describeRequest, rebuildRequest };
