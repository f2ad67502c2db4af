// Sends matchmaking requests back to the platform's proxy during a hand-over through the store (see `store-hand-over.cjs`).
"use strict";

const { interceptRequests } = require("../../internals/node/http.cjs");
const { until } = require("../wait.cjs");

/** The query parameter that counts the redirects of a matchmaking request. */
const REDIRECTS = "quorate-redirects";
/** `fetch` follows at most 20. */
const REDIRECTS_MAX = 18;
/** How long a request is held before each redirect. */
const HOLD_MS = 1_000;
const RETRY_MS = 100;

/**
 * Redirects matchmaking requests to their own address while this process is aside. The Colyseus client repeats no failed
 * request, but it follows a redirect, and by then the proxy may have switched to the successor.
 *
 * @param {import("node:http").Server} http
 * @param {import("../../hosting/store-hand-over.cjs").Aside} aside
 * @param {any} matchMaker
 * @param {{ noteVisitor: () => void }} serverState
 */
function redirectJoins(http, aside, matchMaker, serverState) {
  interceptRequests(http, (request, response, pass) => {
    const { method, url = "" } = request;
    if (method !== "POST" || !url.includes("/matchmake/")) return pass();
    serverState.noteVisitor();
    if (!aside.isAside) return pass();
    const redirect = () => {
      const { DEFAULT_CORS_HEADERS, getCorsHeaders } = matchMaker.controller;
      const cors = { ...DEFAULT_CORS_HEADERS, ...getCorsHeaders(new Headers(/** @type {any} */ (request.headers))) };
      // A proxy that keeps the connection would send the next request here again.
      const headers = { ...cors, connection: "close" };
      const query = new URLSearchParams(url.split("?")[1]);
      const count = Number(query.get(REDIRECTS));
      query.set(REDIRECTS, String(count + 1));
      request.resume();
      if (count < REDIRECTS_MAX) return response.writeHead(307, { ...headers, location: `?${query}` }).end();
      const refusal = JSON.stringify({ code: 503, error: "another instance has taken over" });
      return response.writeHead(503, { ...headers, "content-type": "application/json" }).end(refusal);
    };
    until(() => !aside.isAside, HOLD_MS, RETRY_MS)
      .then((isServing) => void (isServing ? pass() : redirect()))
      .catch(() => response.destroy());
  });
}

module.exports = { redirectJoins };
