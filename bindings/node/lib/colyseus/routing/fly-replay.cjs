// Asks Fly.io's proxy to connect a forwarded player directly to this Machine, which spares each later message the hop.
// The room's own process answers, through the forwarder, so a player is sent only to a process that runs and has the room.
//
// Invariant: a request is replayed at most once. If that fails, or the room has moved since, the player is forwarded.
"use strict";

/** The proxy adds one of these to a request that it has replayed, or has tried to. */
const REPLAYED = ["fly-replay-src", "fly-replay-failed", "fly-preferred-instance-unavailable"];
/** A Machine may get no traffic yet, as in a `bluegreen` deploy. The proxy then gives the request to another one. */
const FALLBACK = "timeout=1s;fallback=prefer_self";

/**
 * Returns the HTTP response that has a request replayed here, or undefined if it must be served as it has come.
 *
 * @param {import("node:http").IncomingMessage} request
 * @param {string} [machine]
 */
function replayHere({ headers }, machine = process.env.FLY_MACHINE_ID) {
  // Only the proxy's HTTP handler sets this header. A plain TCP service would pass the response on to the player.
  if (!machine || !headers["fly-forwarded-port"] || REPLAYED.some((name) => name in headers)) return undefined;
  const fields = [`fly-replay: prefer_instance=${machine};${FALLBACK}`, "content-length: 0", "connection: close"];
  return `HTTP/1.1 307 Temporary Redirect\r\n${fields.join("\r\n")}\r\n\r\n`;
}

module.exports = { replayHere };
