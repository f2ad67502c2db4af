// The ids that a room may have. Redis knows a listing by the text of its id, so JSON must not change that text.
"use strict";

const { inspect } = require("node:util");
const { QuorateError } = require("../error.cjs");
const { throwWithStatus } = require("../internals/colyseus/matchmaker.cjs");

/** Returns the field of a room in the hash of listings, as ioredis sends it. @param {unknown} roomId */
const fieldOf = (roomId) => String(roomId ?? "");

/** Returns the text of a room's id, or throws if the room cannot be listed with it. @param {unknown} roomId */
function checkRoomId(roomId) {
  if (typeof roomId === "string" || Number.isFinite(roomId)) return String(roomId);
  if (typeof roomId === "object" && JSON.stringify(roomId) === JSON.stringify(fieldOf(roomId))) return String(roomId);
  const text = `a roomId must be a string or a finite number, and not ${inspect(roomId)}`;
  return throwWithStatus(new QuorateError("ERR", text));
}

module.exports = { checkRoomId, fieldOf };
