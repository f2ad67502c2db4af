// Warns when different games appear to share a cluster because they use the same cluster name.
//
// On one machine, the second game is refused at its start. In a fleet, the sign is that Colyseus asks a process for a
// room type that it does not define. Invariant: each process warns at most once.
"use strict";

const { warn } = require("../warnings.cjs");

/**
 * Matches Colyseus' error for an undefined room type. Source: `getHandler` in `MatchMaker.ts` of `@colyseus/core` 0.15
 * to 0.18.
 */
const NO_HANDLER = /provided room name \\?"(.{1,100}?)\\?" not defined/;

let hasWarned = false;

/**
 * Warns if a presence message is an IPC error reply about an undefined room type: two games may share a cluster.
 *
 * @param {unknown} topic
 * @param {unknown} data
 */
function checkReply(topic, data) {
  if (!Array.isArray(data) || data[0] !== 1 || typeof topic !== "string" || !topic.startsWith("ipc:")) return;
  const room = typeof data[1] === "string" && NO_HANDLER.exec(data[1])?.[1];
  if (!room || hasWarned) return;
  hasWarned = true;
  warn(
    "QUORATE_OTHER_PROJECT",
    `another project seems to share the cluster with this one: only some of its processes define the room "${room}". Give each game its own name, as in { cluster: "chess" }. If they belong together, define it in all of them`,
  );
}

module.exports = { checkReply };
