// The patches of a game's HTTP server.
"use strict";

const { intercept } = require("../intercept.cjs");

/** @typedef {import("node:http").IncomingMessage} Request */
/** @typedef {import("node:http").ServerResponse} Response */

/**
 * Gives each request to `handle`, which either answers it or calls `pass`. This wraps `emit`, because Colyseus and
 * Engine.IO rearrange the listeners, and a listener cannot keep the others from answering too.
 *
 * @param {import("node:events").EventEmitter} http
 * @param {(request: Request, response: Response, pass: () => void) => unknown} handle
 */
function interceptRequests(http, handle) {
  intercept(http, "emit", (words, emit) => {
    if (words[0] !== "request") return emit(...words);
    handle(words[1], words[2], () => void emit(...words));
    return true;
  });
}

module.exports = { interceptRequests };
